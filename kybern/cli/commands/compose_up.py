"""`kybern compose up`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from kybern.cli.util.compose_selection import (
    GraceOption,
    Selection,
    ServicesArgument,
    WaitOption,
    WaitTimeoutOption,
    selection_of,
)
from kybern.cli.util.quick_import import import_aiohttp
from kybern.errors import UserError

if TYPE_CHECKING:
    from kybern.admin.compose.apply import ApplyOptions
    from kybern.admin.compose.project import Project
    from kybern.admin.compose.service.pod_builder import ConvertOptions

OutputOption = Annotated[
    Literal["table", "yaml", "json"],
    typer.Option("--output", "-o", help="yaml and json print the manifests, and change nothing."),
]
StrictOption = Annotated[bool, typer.Option("--strict", help="Change nothing unless everything can be converted.")]
ForceOption = Annotated[
    bool,
    typer.Option(
        "--force-conflicts",
        help="Overwrite fields that others have changed, and go on although a port or host is taken. It also "
        "gives up data: a mounted folder may leave its claim or node, and a container may be replaced although "
        "only it has the files. It lifts no other guard of a claim.",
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
    typer.Option("--leave-behind", metavar="CLAIM", help="Let services go on without this claim, which stays."),
]
ShareOption = Annotated[
    list[str] | None,
    typer.Option("--share", metavar="CLAIM", help="Let a service write to this claim beside one outside the file."),
]
CopyAgainOption = Annotated[
    list[str] | None,
    typer.Option("--copy-again", metavar="CLAIM", help="Fill this claim although its source is out of date."),
]
RollbackOption = Annotated[
    bool, typer.Option("--rollback", help="Return to the previous apply, with its images and files.")
]
AllNotesOption = Annotated[bool, typer.Option("--all-notes", help="Show the notes that exceed one screen too.")]
MountOption = Annotated[
    list[str] | None,
    typer.Option(
        "--mount",
        metavar="PATH=WHAT",
        help="What a mounted path becomes: `data`, a volume; `follow`, a volume that gets your changes; "
        "`files`, a copy at each apply; or `NODE:/PATH`.",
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
# Services with `build:` are built each time, nothing asks a question, and the others are about Docker's display.
NeedlessOption = Annotated[bool, typer.Option("--build", "--quiet-pull", "--quiet-build", "--yes", "-y", hidden=True)]


@dataclass(frozen=True)
class Choices:
    """The options that say how the file is converted."""

    mount: Sequence[str] = ()
    skip_mount: Sequence[str] = ()
    folders_on: str = ""
    https: Sequence[str] = ()
    route_labels: bool | None = None
    volume_size: str = "10Gi"
    no_build: bool = False

    def settings(self, project: Project, *, builds: bool = True) -> ConvertOptions:
        """The converter's options. Raises UserError."""
        from kybern.admin.compose import building  # noqa: PLC0415 - slow
        from kybern.admin.compose.https_choices import parse_flags  # noqa: PLC0415
        from kybern.admin.compose.loader.short_syntax import absolute_path  # noqa: PLC0415
        from kybern.admin.compose.service.pod_builder import ConvertOptions  # noqa: PLC0415
        from kybern.cli.util import compose_project  # noqa: PLC0415

        with compose_project.user_errors():
            sites = parse_flags(self.https, self.route_labels, project.services)
        # A host without Docker can still apply a file that names every image.
        named = all(service.get("image") for service in project.services.values())
        return ConvertOptions(
            https=sites,
            folders_on=self.folders_on,
            volume_size=self.volume_size,
            skipped=frozenset(absolute_path(path, project.folder) for path in self.skip_mount),
            chosen=compose_project.mount_choices(self.mount, project.folder),
            build=builds and not self.no_build and (building.has_docker() or not named),
        )


def up(
    ctx: typer.Context,
    services: ServicesArgument = None,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Return instead of showing the logs.")] = False,
    wait: WaitOption = False,
    wait_timeout: WaitTimeoutOption = 300.0,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would change; change nothing.")] = False,
    output: OutputOption = "table",
    remove_orphans: OrphansOption = False,
    no_deps: NoDepsOption = False,
    no_build: NoBuildOption = False,
    pull: PullOption = "policy",
    force_recreate: Annotated[bool, typer.Option("--force-recreate", help="Replace unchanged pods too.")] = False,
    recreate_deps: Annotated[
        bool, typer.Option("--always-recreate-deps", help="Replace the unchanged pods of the dependencies too.")
    ] = False,
    no_recreate: Annotated[bool, typer.Option("--no-recreate", help="Leave existing services as they are.")] = False,
    no_start: Annotated[
        bool, typer.Option("--no-start", help="Prepare images and volumes, and leave all services as they are.")
    ] = False,
    scale: Annotated[
        list[str] | None, typer.Option(metavar="SERVICE=NUMBER", help="Takes the place of the file's replicas.")
    ] = None,
    rollback: RollbackOption = False,
    strict: StrictOption = False,
    force_conflicts: ForceOption = False,
    rename: RenameOption = None,
    leave_behind: LeaveBehindOption = None,
    share: ShareOption = None,
    copy_again: CopyAgainOption = None,
    all_notes: AllNotesOption = False,
    mount: MountOption = None,
    https: HttpsOption = None,
    route_labels: RouteLabelsOption = None,
    no_data: NoDataOption = False,
    folders_on: FoldersOnOption = "",
    skip_mount: SkipMountOption = None,
    volume_size: VolumeSizeOption = "10Gi",
    attach: Annotated[list[str] | None, typer.Option(metavar="SERVICE", help="Show only these logs.")] = None,
    no_attach: Annotated[list[str] | None, typer.Option(metavar="SERVICE", help="Do not show these logs.")] = None,
    attach_dependencies: Annotated[
        bool, typer.Option("--attach-dependencies", help="Show the logs of the dependencies too.")
    ] = False,
    on_exit: Annotated[
        bool, typer.Option("--abort-on-container-exit", help="Stop the services when a container ends.")
    ] = False,
    on_failure: Annotated[
        bool, typer.Option("--abort-on-container-failure", help="Stop the services when a container fails.")
    ] = False,
    exit_code_from: Annotated[
        str, typer.Option(metavar="SERVICE", help="Stop when a container ends, and exit with this service's code.")
    ] = "",
    timeout: GraceOption = None,
    timestamps: Annotated[bool, typer.Option("--timestamps", help="Show when each line was written.")] = False,
    no_log_prefix: Annotated[bool, typer.Option("--no-log-prefix", help="Do not name the pod in each line.")] = False,
    no_color: Annotated[bool, typer.Option("--no-color", help="Use no colours.")] = False,
    _needless: NeedlessOption = False,
) -> None:
    """Create, update and start services, with their data, and report what could not be converted.

    Services become Deployments, StatefulSets or Jobs, and keep their DNS names. Those with `build:` are built
    with the local Docker and pushed into the cluster. Data folders and Docker's volumes are copied once, so stop the
    project in Docker first. Only what has changed is updated.

    Without -d or --wait it shows the logs, and Ctrl-C stops the services.
    """
    selection, names = selection_of(ctx), services or ()
    import_aiohttp()
    # Imported here because it takes half a second.
    from kybern.admin.compose.apply import ApplyOptions, Recreate  # noqa: PLC0415
    from kybern.admin.compose.applying import renames  # noqa: PLC0415
    from kybern.admin.compose.applying.claim_changes import Consent  # noqa: PLC0415
    from kybern.admin.compose.verbs import attached, selecting  # noqa: PLC0415
    from kybern.cli.util import compose_logs, compose_project  # noqa: PLC0415

    if no_recreate and (force_recreate or recreate_deps):
        raise UserError("--no-recreate contradicts --force-recreate and --always-recreate-deps")
    if (detach or wait) and (on_exit or on_failure or exit_code_from or attach or attach_dependencies):
        raise UserError("-d and --wait show no logs, so they take no --abort-on-..., --exit-code-from or --attach")
    if (detach or wait) and timeout is not None:
        typer.echo("warning: --timeout has no effect: replaced containers get their `stop_grace_period`", err=True)
    with compose_project.user_errors():
        pairs = renames.parse_flags(rename or ())
    options = ApplyOptions(
        prune=remove_orphans,
        force=force_conflicts,
        timeout=wait_timeout or 300.0,
        strict=strict,
        dry_run=dry_run or selection.dry_run,
        wait=wait,
        with_data=not no_data,
        renames=pairs,
        consent=Consent(leave_behind or (), share or (), copy_again or ()),
        services=names,
        with_dependencies=not no_deps,
        recreate=Recreate.ALWAYS if force_recreate else Recreate.NEVER if no_recreate else Recreate.CHANGED,
        pull="" if pull == "policy" else pull,
        like_up=True,
    )
    choices = Choices(mount or (), skip_mount or (), folders_on, https or (), route_labels, volume_size, no_build)
    if rollback:
        if names or scale or no_start:
            raise UserError("--rollback returns the whole project, so it takes no services, --scale or --no-start")
        roll_back(selection, options, choices, output, all_notes=all_notes)
        return
    with compose_project.user_errors():
        project = selecting.scaled(selection.project(names), scale or ())
    started = list(names) if no_deps and names else selecting.with_dependencies(project, names or project.services)
    for name in (*(attach or ()), *(no_attach or ()), *filter(None, [exit_code_from])):
        if name not in started:
            raise UserError(f"{name} is not among the services that this command starts")
    if recreate_deps:
        needed = [name for name in started if force_recreate or name not in names]
        if names and not force_recreate and needed and not options.dry_run and output == "table":
            first = replace(options, services=needed, recreate=Recreate.ALWAYS, wait=False)
            apply_project(selection, project, first, choices, all_notes=all_notes)
        elif force_recreate or not names:
            options = replace(options, services=started if names else (), recreate=Recreate.ALWAYS)
    if output != "table":
        if names:
            raise UserError("-o prints the manifests of the whole project, so it takes no services")
        print_manifests(selection, project, options, choices, output)
        return
    options = replace(options, idle=started if no_start else ())
    stays = not (detach or wait or no_start or options.dry_run)
    ending = attached.Ending(started, on_exit or bool(exit_code_from), on_failure, exit_code_from)
    if stays:
        ending = selection.act(project.name, lambda client, _: ending.from_now(client))
    apply_project(selection, project, options, choices, all_notes=all_notes)
    if stays:
        shown = attach or (started if attach_dependencies or not names else names)
        coloured = sys.stdout.isatty() and not no_color
        printer = compose_logs.ServicePrinter(timestamps=timestamps, coloured=coloured, prefix=not no_log_prefix)
        is_quiet = {name for name, each in project.services.items() if each.get("attach") is False and not attach}
        shown = [name for name in shown if name not in (*(no_attach or ()), *is_quiet)]
        code = selection.act(project.name, lambda *on: compose_logs.stay(*on, project, shown, ending, printer, timeout))
        raise typer.Exit(code)


def apply_project(
    selection: Selection, project: Project, options: ApplyOptions, choices: Choices, *, all_notes: bool
) -> None:
    """Make the cluster run a project. Raises UserError."""
    from kybern.admin.compose.apply import Applier  # noqa: PLC0415 - slow

    settings = choices.settings(project)
    selection.act(
        project.name,
        lambda client, output: Applier(client, options, output).apply(project, settings, selection.namespace),
        all_notes=all_notes,
    )


def roll_back(selection: Selection, options: ApplyOptions, choices: Choices, output: str, *, all_notes: bool) -> None:
    """Return to the previous apply. Raises UserError."""
    from kybern.admin.compose.apply import Applier  # noqa: PLC0415 - slow

    if output != "table" or options.renames or replace(choices, volume_size="", no_build=False) != Choices(volume_size=""):
        raise UserError(
            "--rollback repeats an earlier apply, so it takes no -o and no options for mounts, hosts or names"
        )
    name, _ = (replace(selection, files=()) if selection.name else selection).scope(())
    selection.act(name, lambda client, output: Applier(client, options, output).roll_back(), all_notes=all_notes)


def print_manifests(selection: Selection, project: Project, options: ApplyOptions, choices: Choices, form: str) -> None:
    """Print what the project becomes, without asking the cluster. Raises UserError."""
    from kybern.admin.compose import exporting  # noqa: PLC0415 - slow
    from kybern.cli.util import compose_project  # noqa: PLC0415

    settings = choices.settings(project, builds=False)
    if options.renames:
        raise UserError("--rename needs what the cluster has, and manifests are printed without it", "leave out -o")
    with compose_project.user_errors(all_notes=True):
        exported = exporting.export(
            project, settings, selection.namespace, strict=options.strict, with_data=options.with_data
        )
    typer.echo(compose_project.format_manifests(exported, "json" if form == "json" else "yaml"), nl=False)
    compose_project.TerminalOutput(all_notes=True).notes(exported.notes)
