"""`kybern compose port`, `images`, `wait` and `attach`."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Annotated, Literal

import msgspec
import typer

from cli.util.compose_selection import IndexOption, ServiceArgument, ServicesArgument, selection_of
from cli.util.tables import render
from kybern.errors import UserError
from kybern.formatting import printable, several, size

if TYPE_CHECKING:
    from cli.compose.cluster.objects import ProjectClient

_SHORT_ID_LENGTH = 12


def port(
    ctx: typer.Context,
    service: ServiceArgument,
    number: Annotated[int, typer.Argument(metavar="PRIVATE_PORT", min=1, max=65535, help="The container's port.")],
    protocol: Annotated[Literal["tcp", "udp", "sctp"], typer.Option(help="The port's protocol.")] = "tcp",
    index: IndexOption = 0,
) -> None:
    """Print the address and the port on which a container's port is published.

    0.0.0.0 stands for every address of every server.
    """
    selection = selection_of(ctx)
    name, _ = selection.scope([service])
    from cli.compose import naming  # noqa: PLC0415 - slow
    from cli.compose.cluster.status import publishers_of  # noqa: PLC0415
    from cli.compose.verbs.ps_command import overview  # noqa: PLC0415

    seen = selection.act(name, lambda client, _: overview(client, explained=False))
    # `up -d` returns before the containers run, and their ports are known by then.
    own = [c for c in seen.containers if c.service == naming.label(service) and c.state != "exited" and not c.one_off]
    if len(own) < max(index, 1):
        raise UserError(f"the service {service} is not running" + (f" container {index}" if own else ""))
    published = publishers_of(own[0].spec, seen.documents)
    if not (found := [each for each in published if (each.target_port, each.protocol) == (number, protocol)]):
        others = several([f"{each.target_port}/{each.protocol}" for each in published])
        raise UserError(f"{service} does not publish {number}/{protocol}", others and f"it publishes {others}")
    typer.echo(printable(f"{found[0].url}:{found[0].published_port}"))


def images(
    ctx: typer.Context,
    services: ServicesArgument = None,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print only the digests.")] = False,
    form: Annotated[Literal["table", "json"], typer.Option("--format", help="Output format.")] = "table",
) -> None:
    """List the images of the project's containers."""
    selection = selection_of(ctx)
    name, _ = selection.scope(services)
    from cli.compose import naming  # noqa: PLC0415 - slow
    from cli.compose.verbs import images_command  # noqa: PLC0415

    labels = [naming.label(each) for each in services or ()]
    found = selection.act(name, lambda client, _: images_command.images(client, labels))
    if quiet:
        for digest in dict.fromkeys(each.id.removeprefix("sha256:") for each in found if each.id):
            typer.echo(printable(digest))
    elif form == "json":
        typer.echo(msgspec.json.encode(found).decode())
    else:
        rows = [["CONTAINER", "REPOSITORY", "TAG", "PLATFORM", "IMAGE ID", "SIZE"]]
        for each in found:
            short, amount = each.id.removeprefix("sha256:")[:_SHORT_ID_LENGTH], size(each.size) if each.size else ""
            rows.append([each.container_name, each.repository, each.tag, each.platform, short, amount])
        typer.echo(render([list(map(printable, row)) for row in rows]))


def wait(
    ctx: typer.Context,
    services: Annotated[list[str], typer.Argument(metavar="SERVICE...", help="The services to wait for.")],
    down_project: Annotated[bool, typer.Option("--down-project", help="Then run `down` for the project.")] = False,
) -> None:
    """Wait until the services' containers have exited, and exit with the highest of their codes.

    A task without `restart` is not restarted meanwhile, even if it fails.
    """
    selection = selection_of(ctx, changes=True)
    name, scope = selection.scope(services)
    from cli.compose.verbs.lifecycle import Lifecycle  # noqa: PLC0415 - slow
    from cli.compose.verbs.wait_command import wait_for_exits  # noqa: PLC0415

    codes = selection.act(name, lambda client, output: wait_for_exits(client, scope, output), to_stderr=True)
    for container, code in codes.items():
        typer.echo(f'container "{container}" exited with status code {code}')
    if down_project:
        whole = selection.scope(())[1]
        selection.act(name, lambda *on: Lifecycle(*on).down(whole, volumes=False, orphans=True), to_stderr=True)
    raise typer.Exit(max(codes.values()))


def attach(
    ctx: typer.Context,
    service: ServiceArgument,
    index: IndexOption = 0,
    no_stdin: Annotated[bool, typer.Option("--no-stdin", help="Send no input.")] = False,
    detach_keys: Annotated[
        str, typer.Option(metavar="KEYS", help="The keys that leave a container with a terminal running.")
    ] = "ctrl-p,ctrl-q",
    sig_proxy: Annotated[bool, typer.Option("--sig-proxy/--no-sig-proxy", hidden=True)] = False,
) -> None:
    """Join the main process of a service's container, and exit with its code.

    The process gets your input if the service has `stdin_open`, and a terminal if it has `tty`. Without a terminal,
    Ctrl-C ends only this command.
    """
    selection = selection_of(ctx, changes=True)
    name, _ = selection.scope([service])
    from cli.compose.verbs import attach_command, exec_command  # noqa: PLC0415 - slow
    from cli.util.local_streams import has_terminal, local_streams  # noqa: PLC0415

    keys = attach_command.parse_keys(detach_keys)
    if sig_proxy:
        typer.echo("warning: --sig-proxy has no effect: only a terminal can send the container signals", err=True)

    async def work(client: ProjectClient) -> int:
        target = await exec_command.chosen(client, service, index)
        is_interactive = bool(target.spec.get("stdin")) and not no_stdin
        terminal = is_interactive and bool(target.spec.get("tty")) and has_terminal()
        streams = local_streams(stack, interactive=is_interactive, terminal=terminal)
        return await attach_command.attach(client, target, streams, keys)

    with contextlib.ExitStack() as stack:
        code = selection.act(name, lambda client, _: work(client), to_stderr=True)
    raise typer.Exit(code)
