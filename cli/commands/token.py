"""`kybern token`: manages join tokens."""

from __future__ import annotations

from typing import Annotated

import msgspec
import typer

from cli.cluster.host.join_tokens import (
    api_client,
    invite,
    join_command,
    new_token,
    store_token,
)
from cli.cluster.host.paths import CONFIG_DIR
from cli.util.kubeconfig import ContextOption, KubeconfigOption, access_unless_on_master, call_api, rest_client
from cli.util.lifetimes import parse_ttl
from cli.util.options import ReadOnlyFolderOption
from cli.util.tables import OutputOption, render
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.bootstrap import tokens
from kybern.bootstrap.tokens import Token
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
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Create a token, and print the command to run on the machine that joins."""
    join_token = new_token(master=master, ttl=parse_ttl(ttl) if ttl else None)
    if access := access_unless_on_master(kubeconfig, context, folder):
        typer.echo(call_api(invite(rest_client(access), join_token)))
        return
    call_api(store_token(folder.absolute(), join_token))
    typer.echo(join_command(folder.absolute(), join_token))


@token.command("list")
def show(
    output: OutputOption = "table",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """List the valid tokens, without their secret part."""
    access = access_unless_on_master(kubeconfig, context, folder)

    async def valid_tokens() -> list[Token]:
        async with api_client(folder.absolute(), rest_client(access) if access else None) as client:
            kind = f"type={tokens.SECRET_TYPE}"
            secrets = await client.list(resources.SECRETS, tokens.NAMESPACE, fields=kind)
            decoded = (tokens.from_secret(msgspec.json.decode(item)) for item in secrets.items)
            return [candidate for candidate in decoded if candidate is not None and not candidate.expired(utc_now())]

    rows = [
        TokenRow(t.id, "masters and nodes" if t.masters else "nodes", t.expires.isoformat() if t.expires else "")
        for t in call_api(valid_tokens())
    ]
    if output == "json":
        typer.echo(msgspec.json.encode(rows).decode())
        return
    typer.echo(render([("ID", "LETS IN", "EXPIRES"), *((r.id, r.lets_in, r.expires or "never") for r in rows)]))


@token.command("delete")
def delete(
    identifier: Annotated[str, typer.Argument(metavar="ID", help="The token, or its first six characters.")],
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Delete a token; it stops working at once."""
    name = identifier.partition(".")[0]
    unknown = UserError(f"there is no token {name}", "`kybern token list` shows them")
    if not name.isalnum():
        raise unknown
    access = access_unless_on_master(kubeconfig, context, folder)

    async def delete_secret() -> None:
        try:
            async with api_client(folder.absolute(), rest_client(access) if access else None) as client:
                await client.delete(resources.SECRETS, tokens.PREFIX + name, tokens.NAMESPACE)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            raise unknown from error

    call_api(delete_secret())
    typer.echo(f"deleted the token {name}")
