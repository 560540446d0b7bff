"""`kybern compose stats` and `ls`."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Literal

import msgspec
import typer

from cli.util.compose_selection import ServicesArgument, selection_of
from cli.util.tables import render
from kybern.api.errors import StatusError
from kybern.errors import UserError
from kybern.formatting import printable

if TYPE_CHECKING:
    from cli.compose.cluster.objects import ProjectClient

_REFRESH_INTERVAL = 5.0
_CLEAR_SCREEN = "\x1b[H\x1b[J"

FormatOption = Annotated[Literal["table", "json"], typer.Option("--format", help="Output format.")]


def stats(
    ctx: typer.Context,
    services: ServicesArgument = None,
    no_stream: Annotated[bool, typer.Option("--no-stream", help="Print the figures once.")] = False,
    form: FormatOption = "table",
    _no_trunc: Annotated[bool, typer.Option("--no-trunc", hidden=True)] = False,
) -> None:
    """Show the CPU and memory that the running containers use, until Ctrl-C.

    100% is one core. A container that its node has not measured yet shows `--`.
    """
    selection = selection_of(ctx)
    name, _ = selection.scope(services)
    from cli.compose import naming  # noqa: PLC0415 - slow
    from cli.compose.verbs.usage import usage  # noqa: PLC0415

    async def show(client: ProjectClient) -> None:
        while True:
            rows = [row for row in await usage(client) if not services or row.service in map(naming.label, services)]
            if form == "json":
                typer.echo(msgspec.json.Encoder().encode_lines(rows).decode(), nl=False)
            else:
                start = _CLEAR_SCREEN if sys.stdout.isatty() and not no_stream else ""
                typer.echo(start + _table(("NAME", "SERVICE", "CPU %", "MEM USAGE / LIMIT", "MEM %"), rows))
            if no_stream:
                return
            await asyncio.sleep(_REFRESH_INTERVAL)

    selection.act(name, lambda client, _: show(client))


def ls(
    ctx: typer.Context,
    every: Annotated[bool, typer.Option("--all", "-a", help="Also show the projects that are stopped.")] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print only the names.")] = False,
    condition: Annotated[str, typer.Option("--filter", metavar="name=TEXT", help="Only names with this text.")] = "",
    form: FormatOption = "table",
) -> None:
    """List the projects in the cluster."""
    if condition and not condition.startswith("name="):
        raise UserError(f"--filter takes name=TEXT, not {condition!r}")
    selection = selection_of(ctx)
    from cli.compose.verbs.usage import projects  # noqa: PLC0415 - slow

    try:
        listed = selection.act("", lambda client, _: projects(client))
    except UserError as error:
        if isinstance(error.__cause__, StatusError) and error.__cause__.code == 403 and not selection.namespace:
            error.hint = selection.with_options("`kybern compose -n NAMESPACE ls` looks only into your namespace")
        raise
    rows = [row for row in listed if (every or not row.has_exited) and condition.removeprefix("name=") in row.name]
    if quiet:
        typer.echo("".join(f"{row.name}\n" for row in rows), nl=False)
    elif form == "json":
        typer.echo(msgspec.json.encode(rows).decode())
    else:
        typer.echo(_table(("NAME", "STATUS", "NAMESPACE"), rows))


def _table(titles: Sequence[str], rows: Sequence[msgspec.Struct]) -> str:
    return render([titles, *([printable(cell) for cell in msgspec.structs.astuple(row)] for row in rows)])
