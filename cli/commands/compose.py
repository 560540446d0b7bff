"""`kybern compose`: the options before a verb, and the verbs that stop, start and remove services."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.util.compose_selection import (
    EnvFileOption,
    GraceOption,
    NamespaceOption,
    ProfileOption,
    ProjectOption,
    Selection,
    ServicesArgument,
    WaitOption,
    WaitTimeoutOption,
    selection_of,
)
from cli.util.kubeconfig import ContextOption, KubeconfigOption
from cli.util.options import ReadOnlyFolderOption
from kybern.errors import UserError
from kybern.version import version as kybern_version

if TYPE_CHECKING:
    from cli.compose.verbs.lifecycle import Lifecycle

compose = typer.Typer(invoke_without_command=True)


@compose.callback()
def select(
    ctx: typer.Context,
    file: Annotated[
        list[Path] | None,
        typer.Option(
            "--file",
            "-f",
            metavar="FILE",
            help="A Compose file, or its folder. Later files override earlier ones. Default: $COMPOSE_FILE, or the "
            "file in this folder or the nearest one above it.",
        ),
    ] = None,
    project_name: ProjectOption = "",
    profile: ProfileOption = None,
    env_file: EnvFileOption = None,
    project_directory: Annotated[
        Path | None,
        typer.Option(metavar="FOLDER", help="Where relative paths start. Default: the first file's folder."),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would change; change nothing.")] = False,
    verbose: Annotated[bool, typer.Option("--verbose", help="Report every Kubernetes object, with its kind.")] = False,
    namespace: NamespaceOption = "",
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
    # Docker's options for its own display and pace.
    _values: Annotated[list[str] | None, typer.Option("--ansi", "--progress", "--parallel", hidden=True)] = None,
    _flags: Annotated[bool, typer.Option("--no-ansi", "--compatibility", hidden=True)] = False,
) -> None:
    """Run a Compose project, with the verbs and options of `docker compose`.

    The options below come before the verb.
    """
    if ctx.invoked_subcommand is None:
        # Installers run it without a verb to see whether Compose is there, so this is no error.
        typer.echo(ctx.get_help())
        return
    if Path("-") in (file or ()):
        raise UserError("-f - cannot work: the file is read more than once", "save it, and name it with -f FILE")
    if project_directory is not None and not project_directory.is_dir():
        raise UserError(f"--project-directory: {project_directory} is not a folder")
    env_files = env_file or [Path(name) for name in os.environ.get("COMPOSE_ENV_FILES", "").split(",") if name]
    ctx.obj = Selection(
        file or (),
        project_name,
        profile or (),
        env_files,
        project_directory,
        namespace,
        context,
        kubeconfig,
        folder,
        dry_run,
        verbose,
    )


def down(
    ctx: typer.Context,
    services: ServicesArgument = None,
    volumes: Annotated[
        bool,
        typer.Option(
            "--volumes", "-v", help="Remove the services' named and anonymous volumes too. See `kybern volume trash`."
        ),
    ] = False,
    all_data: Annotated[
        bool,
        typer.Option(
            "--all-data", help="With --volumes: also remove mounted folders, and volumes that no active service mounts."
        ),
    ] = False,
    remove_orphans: Annotated[
        bool,
        typer.Option(
            "--remove-orphans", envvar="COMPOSE_REMOVE_ORPHANS", help="Also remove services that are not in the file."
        ),
    ] = False,
    timeout: GraceOption = None,
    rmi: Annotated[Literal["local", "all"] | None, typer.Option(hidden=True)] = None,
) -> None:
    """Stop and remove services, and keep their volumes.

    Each service stops before those that it depends on. A named service takes those with it that depend on it, but
    never their volumes.
    """
    if all_data and not volumes:
        raise UserError("--all-data is an option of --volumes")
    selection = selection_of(ctx)
    name, scope = selection.scope(services)
    _change(
        selection,
        name,
        lambda verbs: verbs.down(scope, volumes=volumes, orphans=remove_orphans, grace=timeout, all_data=all_data),
    )
    if rmi:
        typer.echo("warning: --rmi has no effect: nodes remove unused images; see also `kybern image remove`", err=True)


def rm(
    ctx: typer.Context,
    services: ServicesArgument = None,
    stops: Annotated[bool, typer.Option("--stop", "-s", help="Stop the services first.")] = False,
    volumes: Annotated[bool, typer.Option("--volumes", "-v", hidden=True)] = False,
    # No data is lost, so nothing is asked.
    _force: Annotated[bool, typer.Option("--force", "-f", hidden=True)] = False,
) -> None:
    """Remove services that are stopped or have ended, and keep their volumes."""
    selection = selection_of(ctx)
    name, scope = selection.scope(services)
    _change(selection, name, lambda verbs: verbs.remove(scope, stop=stops))
    if volumes:
        text = "warning: anonymous volumes stay too; `kybern compose up -d -V SERVICE` starts with empty ones"
        typer.echo(selection.with_options(text), err=True)


def stop(ctx: typer.Context, services: ServicesArgument = None, timeout: GraceOption = None) -> None:
    """Stop services until `start` or `up`.

    Each service stops before those that it depends on. Files outside of volumes do not survive a stop.
    """
    selection = selection_of(ctx)
    name, scope = selection.scope(services)
    _change(selection, name, lambda verbs: verbs.stop(scope, timeout))


def start(
    ctx: typer.Context, services: ServicesArgument = None, wait: WaitOption = False, timeout: WaitTimeoutOption = 300.0
) -> None:
    """Start stopped services, after those that they depend on.

    A task that has ended runs again if you name it.
    """
    selection = selection_of(ctx)
    name, scope = selection.scope(services)
    _change(selection, name, lambda verbs: verbs.start(scope, wait=wait), timeout or 300.0)


def restart(
    ctx: typer.Context,
    services: ServicesArgument = None,
    timeout: GraceOption = None,
    no_deps: Annotated[
        bool, typer.Option("--no-deps", help="Leave out the services that depend on these with `restart: true`.")
    ] = False,
) -> None:
    """Restart the containers of services, with their files.

    Edits of the Compose file and of mounted files take effect with `up`, not with a restart.
    """
    selection = selection_of(ctx)
    name, scope = selection.scope(services)
    _change(selection, name, lambda verbs: verbs.restart(scope, timeout, dependents=not no_deps))


def scale_services(
    ctx: typer.Context,
    numbers: Annotated[list[str], typer.Argument(metavar="SERVICE=REPLICAS...", help="A service and its new size.")],
    # No other service changes in any case.
    _no_deps: Annotated[bool, typer.Option("--no-deps", hidden=True)] = False,
) -> None:
    """Give services a number of containers, until the next `up`.

    It applies no edit, and replaces no container.
    """
    if wrong := [word for word in numbers if not word.partition("=")[2].isdecimal()]:
        raise UserError(f"name each service as SERVICE=REPLICAS, not as {wrong[0]!r}")
    wanted = {service: int(number) for service, _, number in (word.partition("=") for word in numbers)}
    selection = selection_of(ctx)
    name, scope = selection.scope(list(wanted))
    _change(selection, name, lambda verbs: verbs.scale(wanted, scope.project))


def _change(
    selection: Selection, name: str, verb: Callable[[Lifecycle], Awaitable[None]], timeout: float = 300.0
) -> None:
    """Run a verb of `Lifecycle`, with a connection for each kind of object that it reads. Raises UserError."""
    from cli.compose.cluster.objects import KINDS  # noqa: PLC0415
    from cli.compose.verbs.lifecycle import Lifecycle  # noqa: PLC0415 - slow

    selection.act(
        name,
        lambda client, output: verb(Lifecycle(client, output, timeout, dry_run=selection.dry_run)),
        # `restart` also reads the pods and their revisions.
        connections=len(KINDS) + 3,
    )


def move_out(
    ctx: typer.Context,
    set_aside: Annotated[
        bool, typer.Option("--set-aside", help="Rename the folders and Docker's volumes that exist, and keep them.")
    ] = False,
) -> None:
    """Stop the project, and copy its data back into its folders and Docker's volumes.

    `docker compose up` then runs it with that data. The cluster keeps its copy until `down --volumes --all-data`.
    """
    selection = replace(selection_of(ctx, changes=True), profiles=["*"])
    project = selection.project()
    from cli.compose.verbs import move_out_command  # noqa: PLC0415 - slow

    selection.act(
        project.name, lambda client, output: move_out_command.move_out(client, project, output, set_aside=set_aside)
    )


def version(short: Annotated[bool, typer.Option("--short", help="Print only the number.")] = False) -> None:
    """Print Kybern's version."""
    typer.echo(kybern_version() if short else f"kybern {kybern_version()}")
