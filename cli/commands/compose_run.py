"""`kybern compose exec`, `run` and `cp`: the verbs that reach into containers."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from cli.util.compose_applying import (
    BuildOption,
    Choices,
    FoldersOnOption,
    MountOption,
    NeedlessOption,
    NoBuildOption,
    NoDataOption,
    NoDepsOption,
    OrphansOption,
    PullOption,
    SkipMountOption,
)
from cli.util.compose_selection import IndexOption, ServiceArgument, selection_of
from kybern.errors import UserError

if TYPE_CHECKING:
    from cli.compose.cluster.objects import ProjectClient
    from cli.compose.ownership import Document
    from cli.util.compose_project import TerminalOutput

EnvOption = Annotated[
    list[str] | None,
    typer.Option("--env", "-e", metavar="NAME=VALUE", help="Set a variable; a name alone takes your shell's value."),
]
UserOption = Annotated[str, typer.Option("--user", "-u", metavar="USER[:GROUP]", help="Run as this name or number.")]
WorkdirOption = Annotated[str, typer.Option("--workdir", "-w", metavar="PATH", help="Run in this folder.")]
NoTtyOption = Annotated[
    bool,
    typer.Option("--no-tty", "--no-TTY", "-T", help="Use no terminal. Default: use one if input and output are yours."),
]
# Both are on by default. `--interactive=false` is rewritten as `--no-interactive`.
InteractiveOption = Annotated[bool, typer.Option("--interactive/--no-interactive", "-i", hidden=True)]
TtyOption = Annotated[bool, typer.Option("--tty", "-t", hidden=True)]


def exec_in_service(
    ctx: typer.Context,
    service: ServiceArgument,
    command: Annotated[list[str], typer.Argument(metavar="COMMAND...", help="The program and its arguments.")],
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Leave the command running, and return.")] = False,
    env: EnvOption = None,
    user: UserOption = "",
    workdir: WorkdirOption = "",
    index: IndexOption = 0,
    no_tty: NoTtyOption = False,
    interactive: InteractiveOption = True,
    _tty: TtyOption = False,
) -> None:
    """Run a command in a service's running container, and exit with its code.

    Options come before the service. Pod Security decides whether a container that does not run as root may get a
    command of another user.
    """
    selection = selection_of(ctx, changes=True)
    name, scope = selection.scope([service])
    from cli.compose.verbs import exec_command  # noqa: PLC0415 - slow
    from cli.util.local_streams import has_terminal, local_streams  # noqa: PLC0415

    if not (words := _command(command)):
        raise typer.BadParameter("name a command")
    asked = exec_command.Exec(service, words, user, workdir, _variables(env or (), os.environ), index, detach)

    async def work(client: ProjectClient, output: TerminalOutput) -> int:
        await exec_command.warn_of_edits(client, scope.project, service, output)
        return await exec_command.execute(client, asked, streams, output)

    with contextlib.ExitStack() as stack:
        terminal = has_terminal() and not (no_tty or detach)
        streams = local_streams(stack, interactive=interactive and not detach, terminal=terminal)
        code = selection.act(name, work, to_stderr=True)
    raise typer.Exit(code)


def run_service(
    ctx: typer.Context,
    service: ServiceArgument,
    command: Annotated[
        list[str] | None, typer.Argument(metavar="COMMAND...", help="Takes the place of the service's `command`.")
    ] = None,
    remove: Annotated[bool, typer.Option("--rm", help="Remove the pod when the command has ended.")] = False,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Print the pod's name, and return.")] = False,
    no_deps: NoDepsOption = False,
    entrypoint: Annotated[str | None, typer.Option(help="Takes the place of the entrypoint.")] = None,
    env: EnvOption = None,
    env_from_file: Annotated[list[Path] | None, typer.Option(metavar="FILE", help="Set a file's variables.")] = None,
    user: UserOption = "",
    workdir: WorkdirOption = "",
    volume: Annotated[
        list[str] | None,
        typer.Option(
            "--volume", "-v", metavar="SOURCE:PATH", help="Also mount a volume of the project, or a copy of a folder."
        ),
    ] = None,
    label: Annotated[
        list[str] | None, typer.Option("--label", "-l", metavar="NAME=VALUE", help="Give the pod an annotation.")
    ] = None,
    cap_add: Annotated[list[str] | None, typer.Option(metavar="NAME", help="Add a capability.")] = None,
    cap_drop: Annotated[list[str] | None, typer.Option(metavar="NAME", help="Drop a capability.")] = None,
    name: Annotated[str, typer.Option(help="The name of the pod.")] = "",
    serves: Annotated[
        bool,
        typer.Option(
            "--service-ports", "-P", "--use-aliases", help="Take the ports and names of a service that is not running."
        ),
    ] = False,
    no_tty: NoTtyOption = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Do not report the steps before the command.")] = False,
    remove_orphans: OrphansOption = False,
    pull: PullOption = "policy",
    build: BuildOption = False,
    no_build: NoBuildOption = False,
    mount: MountOption = None,
    skip_mount: SkipMountOption = None,
    folders_on: FoldersOnOption = "",
    no_data: NoDataOption = False,
    interactive: InteractiveOption = True,
    _tty: TtyOption = False,
    _needless: NeedlessOption = False,
) -> None:
    """Run a command once with a service's image, variables and volumes, and exit with its code.

    It first builds the image, creates the volumes and starts the dependencies, so it works before the first `up`. The
    service itself stays as it is. Options come before the service.
    """
    selection = selection_of(ctx, changes=True)
    project = selection.project([service])
    from cli.compose.load import shell_words  # noqa: PLC0415
    from cli.compose.load.interpolation import env_file  # noqa: PLC0415
    from cli.compose.verbs import run_command  # noqa: PLC0415
    from cli.compose.verbs.up import Applier, ApplyOptions  # noqa: PLC0415 - slow
    from cli.util.compose_project import user_errors  # noqa: PLC0415
    from cli.util.local_streams import has_terminal, local_streams  # noqa: PLC0415

    with user_errors():
        files = [env_file(path, project.variables) for path in env_from_file or ()]
    variables = {key: value for file in files for key, value in file.items() if value is not None}
    try:
        program = None if entrypoint is None else shell_words.split(entrypoint)[0]
    except ValueError as error:
        raise UserError(f"--entrypoint: {error}") from None
    run = run_command.Run(
        service,
        _command(command or ()),
        program,
        user,
        workdir,
        variables | _variables(env or (), project.variables),
        {key: value for key, _, value in (word.partition("=") for word in label or ())},
        cap_add or (),
        cap_drop or (),
        volume or (),
        name,
        serves,
        remove,
    )
    run_command.check(run)
    if detach and run.paths:
        raise UserError(
            "--volume with a path of this computer cannot be combined with --detach: nobody would copy it back"
        )
    options = ApplyOptions(
        prune=remove_orphans,
        with_data=not no_data,
        services=[service],
        idle=[service],
        publishes_idle=serves,
        with_dependencies=not no_deps,
        pull="" if pull == "policy" else pull,
    )
    settings = Choices(mount or (), skip_mount or (), folders_on, no_build=no_build, build=build).settings(project)

    async def work(client: ProjectClient, output: TerminalOutput) -> tuple[str, int]:
        # A script that is terminated takes its command with it, as Ctrl-C does.
        for number in (signal.SIGTERM, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, signal.raise_signal, signal.SIGINT)
        steps = run_command.Steps(output, quiet=quiet)
        applier = Applier(client, options, steps)
        converted = await applier.apply(project, settings, selection.namespace)
        return await run_command.run_once(client, converted, run, None if detach else streams, output)

    with contextlib.ExitStack() as stack:
        streams = local_streams(stack, interactive=interactive, terminal=has_terminal() and not no_tty)
        pod, code = selection.act(project.name, work, to_stderr=True)
    if detach:
        typer.echo(pod)
        if remove:
            text = f"warning: with --detach, {pod} stays until `kybern compose down`"
            typer.echo(selection.with_options(text), err=True)
    raise typer.Exit(code)


def cp(
    ctx: typer.Context,
    source: Annotated[str, typer.Argument(help="SERVICE:PATH, a path of this computer, or - for a tar archive.")],
    target: Annotated[str, typer.Argument(help="The other of the two.")],
    index: IndexOption = 0,
    follow_link: Annotated[
        bool, typer.Option("--follow-link", "-L", help="If the source is a link, copy what it leads to.")
    ] = False,
    archive: Annotated[bool, typer.Option("--archive", "-a", help="Keep the owners of the files.")] = False,
) -> None:
    """Copy files between a service and this computer.

    The image needs `sh` and `tar`. If a service is not running, only its volumes can be reached.
    """
    selection = selection_of(ctx, changes=True)
    from cli.compose.verbs import cp_command, run_command  # noqa: PLC0415
    from cli.compose.verbs.up import Applier, ApplyOptions  # noqa: PLC0415 - slow

    asked = replace(cp_command.Transfer.of(source, target), index=index, follow_link=follow_link, owners=archive)
    name, scope = selection.scope([asked.service])

    async def work(client: ProjectClient, output: TerminalOutput) -> None:
        async def prepare() -> Document:
            if scope.project is None or not await client.owned():
                problem = f"the namespace {client.namespace} has no container of {asked.service}"
                raise UserError(problem, "`kybern compose up --no-start` creates the volumes")
            options = ApplyOptions(services=scope.names, idle=scope.names, with_dependencies=False)
            applier = Applier(client, options, run_command.Steps(output, quiet=False))
            converted = await applier.apply(scope.project, Choices().settings(scope.project), selection.namespace)
            return run_command.workload_of(converted, asked.service)

        standard = sys.stdin.buffer if asked.to_service else sys.stdout.buffer
        await cp_command.transfer(client, asked, standard, prepare, output)

    selection.act(name, work, to_stderr=True)


def _command(words: Sequence[str]) -> Sequence[str]:
    return words[1:] if words and words[0] == "--" else words


def _variables(words: Sequence[str], known: Mapping[str, str]) -> dict[str, str]:
    variables = {}
    for name, has_value, value in (word.partition("=") for word in words):
        if not name:
            raise UserError("--env must be NAME=VALUE or NAME")
        if has_value or name in known:
            variables[name] = value if has_value else known[name]
    return variables
