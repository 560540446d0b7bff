"""The options that `kybern compose up`, `run` and `pull` share, and the ways to apply a project."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from cli.util.compose_selection import (
    Selection,
)
from kybern.api.wellknown import COMPOSE_VOLUME_SIZE, LABEL_COMPOSE_PROJECT
from kybern.errors import UserError

if TYPE_CHECKING:
    from cli.compose.cluster.objects import ProjectClient
    from cli.compose.convert.service.pod_builder import ConvertOptions
    from cli.compose.load.project import Project
    from cli.compose.verbs.up import ApplyOptions
    from cli.util.compose_project import TerminalOutput

# With the project's objects, an apply reads its pods, its namespace, the pushed images and the nodes.
_FURTHER_READS = 4

OutputOption = Annotated[
    Literal["table", "yaml", "json"],
    typer.Option("--output", "-o", help="yaml and json print the manifests, and change nothing."),
]
StrictOption = Annotated[bool, typer.Option("--strict", help="Change nothing unless everything can be converted.")]
ForceOption = Annotated[
    bool,
    typer.Option(
        "--force-conflicts",
        help="Overwrite fields that others have changed, and continue although a port or host is taken. It can also "
        "lose data: a mounted folder may leave its claim or node, and a container may be replaced although "
        "only it has the files. All other checks of volumes still apply.",
    ),
]
RenameOption = Annotated[
    list[str] | None,
    typer.Option(
        "--rename",
        metavar="OLD=NEW",
        help="A service, volume or folder has a new name. It keeps its data, and the old service stops first.",
    ),
]
LeaveBehindOption = Annotated[
    list[str] | None,
    typer.Option("--leave-behind", metavar="CLAIM", help="Let services continue without this claim, which stays."),
]
ShareOption = Annotated[
    list[str] | None,
    typer.Option("--share", metavar="CLAIM", help="Let a service write to this claim beside one outside the file."),
]
CopyAgainOption = Annotated[
    list[str] | None,
    typer.Option(
        "--copy-again",
        metavar="CLAIM",
        help="Fill this claim although its source is out of date, or another project has it.",
    ),
]
RollbackOption = Annotated[
    bool,
    typer.Option(
        "--rollback", help="Give the running services the images, variables and files from before the last deploy."
    ),
]
WithDataOption = Annotated[
    bool,
    typer.Option(
        "--with-data",
        help="With --rollback --to: also restore the data of that deploy. What was written since is lost.",
    ),
]
AtomicOption = Annotated[
    bool,
    typer.Option("--atomic", help="Wait, and roll back if the update fails, unless a new image may have changed data."),
]
NoBackupOption = Annotated[
    bool, typer.Option("--no-backup", help="Do not back volumes up before their services get other images.")
]
AllNotesOption = Annotated[
    bool, typer.Option("--all-notes", help="Also show earlier notes, and those beyond one screen.")
]
MountOption = Annotated[
    list[str] | None,
    typer.Option(
        "--mount",
        metavar="PATH=WHAT",
        help="What a mounted path becomes: `data`, a volume; `follow`, a volume that gets your changes; "
        "`files`, a copy at each apply; or `NODE:/PATH`, where the node `*` is each pod's own.",
    ),
]
HttpsOption = Annotated[
    list[str] | None,
    typer.Option(
        "--https",
        metavar="SERVICE[:PORT]=HOST",
        help="Serve a service at this host name, with a certificate. It stays until you give SERVICE= alone.",
    ),
]
RouteLabelsOption = Annotated[
    bool | None,
    typer.Option(
        "--route-labels/--no-route-labels",
        help="Serve the hosts in Traefik's labels and VIRTUAL_HOST. Default: as before, or yes for a new project.",
    ),
]
NoDataOption = Annotated[bool, typer.Option("--no-data", help="Start new volumes without this computer's data.")]
FoldersOnOption = Annotated[
    str, typer.Option("--host-folders-on", metavar="NODE", help="The node that has the bind-mounted folders.")
]
SkipMountOption = Annotated[
    list[str] | None, typer.Option("--skip-mount", metavar="PATH", help="Run without this file or folder of the host.")
]
VolumeSizeOption = Annotated[str, typer.Option("--volume-size", help="Default size of volumes.")]
NoBuildOption = Annotated[
    bool, typer.Option("--no-build", help="Build nothing: run what `image:` names, or what was pushed last.")
]
NoDepsOption = Annotated[bool, typer.Option("--no-deps", help="Leave the dependencies as they are.")]
OrphansOption = Annotated[
    bool,
    typer.Option(
        "--remove-orphans", envvar="COMPOSE_REMOVE_ORPHANS", help="Remove services that are no longer in the file."
    ),
]
PullOption = Annotated[
    Literal["policy", "always", "missing", "never"], typer.Option("--pull", help="Takes the place of `pull_policy`.")
]
RegistryAuthOption = Annotated[
    bool,
    typer.Option("--with-registry-auth", help="Store your `docker login` for the images' registries in the namespace."),
]
BuildOption = Annotated[bool, typer.Option("--build", help="Build even if the service's `image:` was pulled.")]
# These are about Docker's display.
NeedlessOption = Annotated[bool, typer.Option("--quiet-pull", "--quiet-build", hidden=True)]


@dataclass(frozen=True)
class Choices:
    """The options that say how the file is converted."""

    mount: Sequence[str] = ()
    skip_mount: Sequence[str] = ()
    folders_on: str = ""
    https: Sequence[str] = ()
    route_labels: bool | None = None
    volume_size: str = COMPOSE_VOLUME_SIZE
    no_build: bool = False
    build: bool = False
    # As `ConvertOptions.run_once`.
    run_once: Sequence[str] = ()

    def words(self) -> list[str]:
        """The options as they are typed."""
        values = {"--mount": self.mount, "--skip-mount": self.skip_mount, "--https": self.https}
        flags = {
            f"--host-folders-on={self.folders_on}": bool(self.folders_on),
            f"--volume-size={self.volume_size}": self.volume_size != Choices.volume_size,
            "--route-labels": self.route_labels is True,
            "--no-route-labels": self.route_labels is False,
            "--no-build": self.no_build,
            "--build": self.build and not self.no_build,
        }
        words = [f"{option}={value}" for option, given in values.items() for value in given]
        return words + [flag for flag, is_given in flags.items() if is_given]

    def settings(self, project: Project, *, builds: bool = True) -> ConvertOptions:
        """The converter's options. Raises UserError."""
        from cli.compose.convert.https_choices import parse_flags  # noqa: PLC0415
        from cli.compose.convert.service.pod_builder import ConvertOptions  # noqa: PLC0415
        from cli.compose.images import docker_builds  # noqa: PLC0415 - slow
        from cli.compose.load.short_syntax import absolute_path  # noqa: PLC0415
        from cli.util import compose_project  # noqa: PLC0415

        with compose_project.user_errors():
            sites = parse_flags(self.https, self.route_labels, project.services)
        # A host without Docker can still apply a file that names every image.
        named = all(service.get("image") for service in project.services.values())
        skipped = frozenset(absolute_path(path, project.folder) for path in self.skip_mount)
        chosen = compose_project.mount_choices(self.mount, project.folder)
        warn_of_cancelled("--skip-mount", bool(skipped), {f"--mount for {path}": path in skipped for path in chosen})
        warn_of_cancelled("--no-build", self.no_build, {"--build": self.build})
        return ConvertOptions(
            https=sites,
            folders_on=self.folders_on,
            volume_size=self.volume_size,
            skipped=skipped,
            chosen=chosen,
            build=builds and not self.no_build and (docker_builds.has_docker() or not named),
            prefers_pulled=not self.build,
            run_once=frozenset(self.run_once),
        )


def warn_of_cancelled(option: str, is_given: bool, others: Mapping[str, bool]) -> None:
    """Say which of the `others` that were given have no effect beside an option. Scripts may give both."""
    for other in (other for other, is_other_given in others.items() if is_given and is_other_given):
        typer.echo(f"warning: {other} has no effect together with {option}", err=True)


def apply_project(
    selection: Selection, project: Project, options: ApplyOptions, choices: Choices, *, all_notes: bool
) -> None:
    """Make the cluster run a project. Raises UserError."""
    from cli.compose.cluster.objects import KINDS  # noqa: PLC0415
    from cli.compose.verbs.up import Applier  # noqa: PLC0415 - slow

    settings = choices.settings(project)
    options = replace(options, all_notes=all_notes, choices=[*options.choices, *choices.words()])

    async def work(client: ProjectClient, output: TerminalOutput) -> None:
        await Applier(client, options, output).apply(project, settings, selection.namespace)
        await _print_closed_ports(client, options, output)

    selection.act(project.name, work, all_notes=all_notes, connections=len(KINDS) + _FURTHER_READS)


async def _print_closed_ports(client: ProjectClient, options: ApplyOptions, output: TerminalOutput) -> None:
    """Say which published ports a host's firewall closes or a program of a host keeps, and how to open them."""
    from cli.shared import published_ports  # noqa: PLC0415 - slow
    from cli.util.findings import finding_lines  # noqa: PLC0415

    if options.dry_run:
        return
    labels = f"{LABEL_COMPOSE_PROJECT}={client.project}"
    for finding in await published_ports.obstacles(client.api, client.namespace, labels):
        output.close()
        typer.echo("\n".join(finding_lines(finding, "Note:  ")), err=True)


def with_way_back(
    options: ApplyOptions, *, rollback: bool, with_data: bool, atomic: bool, no_backup: bool
) -> ApplyOptions:
    """The options, with those for updates and their undoing. Raises UserError."""
    if with_data and not rollback:
        raise UserError("--with-data is an option of --rollback")
    if options.to is not None and not rollback:
        raise UserError("--to is an option of --rollback")
    if rollback and atomic:
        raise UserError("--rollback cannot be combined with --atomic")
    return replace(options, restore=with_data, atomic=atomic, backup=not no_backup)


def roll_back(selection: Selection, options: ApplyOptions, choices: Choices, output: str, *, all_notes: bool) -> None:
    """Return to an earlier deploy. Raises UserError."""
    from cli.compose.verbs.up import Applier  # noqa: PLC0415 - slow

    if (
        output != "table"
        or options.renames
        or replace(choices, volume_size="", no_build=False, build=False) != Choices(volume_size="")
    ):
        raise UserError(
            "--rollback repeats an earlier apply, so it takes no -o and no options for mounts, hosts or names"
        )
    name, _ = (replace(selection, files=()) if selection.name else selection).scope(())

    async def work(client: ProjectClient, terminal: TerminalOutput) -> None:
        await Applier(client, options, terminal).roll_back()
        await _print_closed_ports(client, options, terminal)

    selection.act(name, work, all_notes=all_notes)


def print_manifests(selection: Selection, project: Project, options: ApplyOptions, choices: Choices, form: str) -> None:
    """Print what the project becomes, without asking the cluster. Raises UserError."""
    from cli.compose.verbs import export  # noqa: PLC0415 - slow
    from cli.util import compose_project  # noqa: PLC0415

    settings = choices.settings(project, builds=False)
    if options.renames:
        raise UserError("--rename needs what the cluster has, and manifests are printed without it", "leave out -o")
    with compose_project.user_errors(all_notes=True):
        exported = export.export(
            project, settings, selection.namespace, strict=options.strict, with_data=options.with_data
        )
    typer.echo(compose_project.format_manifests(exported, "json" if form == "json" else "yaml"), nl=False)
    compose_project.TerminalOutput(all_notes=True).notes(exported.notes)
