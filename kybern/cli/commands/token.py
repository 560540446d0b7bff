"""`kybern token`: manages join tokens."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated

import msgspec
import typer

from kybern.admin.host.join_tokens import (
    api_client,
    join_command,
    new_token,
    store_token,
)
from kybern.admin.host.paths import CONFIG_DIR
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.bootstrap import tokens
from kybern.bootstrap.tokens import Token
from kybern.cli.util.console import run_with_spinner
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.cli.util.tables import OutputOption, render
from kybern.duration import parse_duration
from kybern.errors import UserError
from kybern.pki import utc_now

token = typer.Typer(help="Manage the tokens that machines join with.", no_args_is_help=True)


class TokenRow(msgspec.Struct, frozen=True):
    """A listed token, without its secret. `expires` is empty if it never expires."""

    id: str
    lets_in: str
    expires: str


@token.command("create")
def create(
    master: Annotated[bool, typer.Option("--master", help="For a master. Such a token gives full access.")] = False,
    ttl: Annotated[
        str, typer.Option(metavar="TIME", help="How long it is valid: 30m, 12h, 7d. Default: 24h; 2h for masters.")
    ] = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Create a token, and print the command to run on the machine that joins."""
    join_token = new_token(master=master, ttl=parse_ttl(ttl) if ttl else None)
    run_with_spinner("asking a master", store_token(folder.absolute(), join_token))
    typer.echo(join_command(folder.absolute(), join_token))


@token.command("list")
def show(output: OutputOption = "table", folder: ReadOnlyFolderOption = CONFIG_DIR) -> None:
    """List the valid tokens, without their secret part."""

    async def call_api() -> list[Token]:
        async with api_client(folder.absolute()) as client:
            kind = f"type={tokens.SECRET_TYPE}"
            secrets = await client.list(resources.SECRETS, tokens.NAMESPACE, fields=kind)
            decoded = (tokens.from_secret(msgspec.json.decode(item)) for item in secrets.items)
            return [candidate for candidate in decoded if candidate is not None and not candidate.expired(utc_now())]

    rows = [
        TokenRow(t.id, "masters and nodes" if t.masters else "nodes", t.expires.isoformat() if t.expires else "")
        for t in run_with_spinner("asking a master", call_api())
    ]
    if output == "json":
        typer.echo(msgspec.json.encode(rows).decode())
        return
    typer.echo(render([("ID", "LETS IN", "EXPIRES"), *((r.id, r.lets_in, r.expires or "never") for r in rows)]))


@token.command("delete")
def delete(
    identifier: Annotated[str, typer.Argument(metavar="ID", help="The token, or its first six characters.")],
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Delete a token; it stops working at once."""
    name = identifier.partition(".")[0]

    async def call_api() -> None:
        async with api_client(folder.absolute()) as client:
            await client.delete(resources.SECRETS, tokens.PREFIX + name, tokens.NAMESPACE)

    try:
        run_with_spinner("asking a master", call_api())
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        raise UserError(f"there is no token {name}", "`kybern token list` shows them") from error
    typer.echo(f"deleted the token {name}")


def parse_ttl(text: str) -> timedelta:
    """A time such as `12h`.

    Raises:
        UserError: when it is malformed, or more than a year.
    """
    try:
        seconds = parse_duration(text)
    except ValueError:
        raise UserError(f"--ttl {text}: must be a number with s, m, h or d, such as 12h or 1h30m") from None
    if not 1 <= seconds <= timedelta(days=365).total_seconds():
        raise UserError(f"--ttl {text}: a token is valid for a second at least and a year at most")
    return timedelta(seconds=seconds)
