"""`kybern apply --compose` and `kybern delete --compose`: deploy and remove a Compose project."""

from __future__ import annotations

import os
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated, Literal

import typer

from kybern.admin.host.paths import CONFIG_DIR
from kybern.cli.util.kubeconfig import ContextOption, KubeconfigOption, load_access
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.cli.util.quick_import import import_aiohttp
from kybern.client.kubeconfig import default_files
from kybern.errors import UserError

ComposeOption = Annotated[
    list[Path] | None,
    typer.Option(
        "--compose", "-f", metavar="FILE", help="A Compose file, or its folder. Later files override earlier ones."
    ),
]
ProjectOption = Annotated[
    str, typer.Option("--project-name", "-p", help="Name of the project. Default: `name:`, or the file's folder.")
]
TargetNamespaceOption = Annotated[
    str, typer.Option("--namespace", "-n", help="Namespace of the project. Default: the project's name.")
]
ProfileOption = Annotated[
    list[str] | None, typer.Option("--profile", help="Also include the services of this profile.")
]
EnvFileOption = Annotated[
    list[Path] | None, typer.Option("--env-file", help="A file with variables. Default: .env beside the file.")
]


def apply(
    compose: ComposeOption = None,
    project_name: ProjectOption = "",
    namespace: TargetNamespaceOption = "",
    profile: ProfileOption = None,
    env_file: EnvFileOption = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Change nothing: as --diff on a terminal, and as -o yaml elsewhere.")
    ] = False,
    diff: Annotated[bool, typer.Option("--diff", help="Show what would change; change nothing.")] = False,
    output: Annotated[
        Literal["table", "yaml", "json"],
        typer.Option("--output", "-o", help="yaml and json print the manifests, and change nothing."),
    ] = "table",
    prune: Annotated[
        bool, typer.Option("--prune", "--remove-orphans", help="Remove services that are no longer in the file.")
    ] = False,
    strict: Annotated[
        bool, typer.Option("--strict", help="Change nothing unless everything can be converted.")
    ] = False,
    force_conflicts: Annotated[
        bool,
        typer.Option(
            "--force-conflicts",
            help="Overwrite fields that others have changed, and go on although a port or host is taken. It also "
            "gives up data: a mounted folder may leave its claim or node, and a container may be replaced although "
            "only it has the files. It lifts no other guard of a claim.",
        ),
    ] = False,
    rename: Annotated[
        list[str] | None,
        typer.Option(
            "--rename",
            metavar="OLD=NEW",
            help="A service, volume or folder has a new name. It keeps its data, and the old service stops first.",
        ),
    ] = None,
    leave_behind: Annotated[
        list[str] | None,
        typer.Option("--leave-behind", metavar="CLAIM", help="Let services go on without this claim, which stays."),
    ] = None,
    share: Annotated[
        list[str] | None,
        typer.Option("--share", metavar="CLAIM", help="Let a service write to this claim beside one outside the file."),
    ] = None,
    copy_again: Annotated[
        list[str] | None,
        typer.Option("--copy-again", metavar="CLAIM", help="Fill this claim although its source is out of date."),
    ] = None,
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait until every service runs and is healthy; fail with the cause if not.")
    ] = False,
    timeout: Annotated[float, typer.Option("--timeout", min=0, help="Seconds that each wait may take.")] = 300.0,
    rollback: Annotated[
        bool, typer.Option("--rollback", help="Return to the previous apply, with its images and files.")
    ] = False,
    all_notes: Annotated[bool, typer.Option("--all-notes", help="Show the notes that exceed one screen too.")] = False,
    mount: Annotated[
        list[str] | None,
        typer.Option(
            "--mount",
            metavar="PATH=WHAT",
            help="What a mounted path becomes: `data`, a volume; `follow`, a volume that gets your changes; "
            "`files`, a copy at each apply; or `NODE:/PATH`.",
        ),
    ] = None,
    https: Annotated[
        list[str] | None,
        typer.Option(
            "--https",
            metavar="SERVICE[:PORT]=HOST",
            help="Serve a service at this host name, with a certificate. It stays until you give SERVICE= alone.",
        ),
    ] = None,
    route_labels: Annotated[
        bool | None,
        typer.Option(
            "--route-labels/--no-route-labels",
            help="Serve the hosts in Traefik's labels and VIRTUAL_HOST. Default: as before, or yes for a new project.",
        ),
    ] = None,
    no_data: Annotated[bool, typer.Option("--no-data", help="Start new volumes without this computer's data.")] = False,
    folders_on: Annotated[
        str, typer.Option("--host-folders-on", metavar="NODE", help="The node that has the bind-mounted folders.")
    ] = "",
    skip_mount: Annotated[
        list[str] | None,
        typer.Option("--skip-mount", metavar="PATH", help="Run without this file or folder of the host."),
    ] = None,
    volume_size: Annotated[str, typer.Option("--volume-size", help="Default size of volumes.")] = "10Gi",
    no_build: Annotated[
        bool, typer.Option("--no-build", help="Build nothing: run what `image:` names, or what was pushed last.")
    ] = False,
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Run a Compose file on the cluster, with its data, and report what could not be converted.

    Services become Deployments, StatefulSets or Jobs, and keep their DNS names. Those with `build:` are built
    with the local Docker and pushed into the cluster. Data folders and Docker's volumes are copied once, so stop the
    project first. Applying a file again updates only what has changed.

    kybern apply --compose . --wait · kybern apply --compose . --rollback · kybern apply --compose . -o yaml
    """
    import_aiohttp()
    # Imported here because it takes half a second.
    from kybern.admin.compose import building, exporting  # noqa: PLC0415
    from kybern.admin.compose.apply import Applier, ApplyOptions  # noqa: PLC0415
    from kybern.admin.compose.applying import renames  # noqa: PLC0415
    from kybern.admin.compose.applying.claim_changes import Consent  # noqa: PLC0415
    from kybern.admin.compose.https_choices import parse_flags  # noqa: PLC0415
    from kybern.admin.compose.loader.short_syntax import absolute_path  # noqa: PLC0415
    from kybern.admin.compose.service.pod_builder import ConvertOptions  # noqa: PLC0415
    from kybern.cli.util import compose_project  # noqa: PLC0415

    if diff and output != "table":
        raise UserError("--diff shows a difference and -o prints manifests, so give only one of them")
    with compose_project.user_errors():
        pairs = renames.parse_flags(rename or ())
    consent = Consent(leave_behind or (), share or (), copy_again or ())
    options = ApplyOptions(prune, force_conflicts, timeout, strict, dry_run or diff, wait, not no_data, pairs, consent)
    terminal = compose_project.TerminalOutput(all_notes=all_notes)

    def run(name: str, work: Callable[[Applier], Awaitable[object]]) -> None:
        access = load_access(kubeconfig, context, folder)
        with compose_project.user_errors(all_notes=all_notes), closing(terminal):
            compose_project.run_with_client(access, name, namespace, lambda c: work(Applier(c, options, terminal)))

    if rollback:
        if output != "table" or mount or skip_mount or folders_on or https or route_labels is not None or pairs:
            raise UserError(
                "--rollback repeats an earlier apply, so it takes no -o and no options for mounts, hosts or names"
            )
        run(compose_project.project_name(compose, project_name, env_file), Applier.roll_back)
        return
    project = compose_project.load_project(compose, project_name, profile, env_file)
    with compose_project.user_errors():
        sites = parse_flags(https or (), route_labels, project.services)
    settings = ConvertOptions(
        https=sites,
        folders_on=folders_on,
        volume_size=volume_size,
        skipped=frozenset(absolute_path(path, project.folder) for path in skip_mount or ()),
        chosen=compose_project.mount_choices(mount or (), project.folder),
    )
    has_cluster = (
        kubeconfig or context or any(os.access(f, os.R_OK) for f in default_files(folder / "admin.kubeconfig"))
    )
    # Scripts pipe the manifests of --dry-run into kubectl.
    shows_difference = diff or (has_cluster and sys.stdout.isatty())
    if output != "table" or (dry_run and not shows_difference):
        if pairs:
            raise UserError("--rename needs what the cluster has, and manifests are printed without it", "use --diff")
        with compose_project.user_errors(all_notes=True):
            exported = exporting.export(project, settings, namespace, strict=strict, with_data=not no_data)
        typer.echo(compose_project.format_manifests(exported, "json" if output == "json" else "yaml"), nl=False)
        compose_project.TerminalOutput(all_notes=True).notes(exported.notes)
        return
    # A host without Docker can still apply a file that names every image.
    named = all(service.get("image") for service in project.services.values())
    settings = replace(settings, build=not no_build and (building.has_docker() or not named))
    run(project.name, lambda applier: applier.apply(project, settings, namespace))


def delete(
    compose: ComposeOption = None,
    project_name: ProjectOption = "",
    namespace: TargetNamespaceOption = "",
    volumes: Annotated[bool, typer.Option("--volumes", "-v", help="Remove the volumes too, with all data.")] = False,
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Remove what `kybern apply --compose` created, except for volumes.

    kybern delete --compose compose.yaml · kybern delete --project-name shop --volumes
    """
    from kybern.admin.compose.applying.deleting import delete_project  # noqa: PLC0415
    from kybern.cli.util import compose_project  # noqa: PLC0415 - as above

    project = None if project_name and not compose else compose_project.load_project(compose, project_name, ["*"], None)
    name = compose_project.project_name(None, project_name) if project is None else project.name
    access = load_access(kubeconfig, context, folder)
    remove = partial(delete_project, volumes=volumes, report=typer.echo, project=project)
    with compose_project.user_errors():
        compose_project.run_with_client(access, name, namespace, remove)
