"""`kybern token`: manages join tokens."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kybern import tokens
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.cli.cluster import Layout
from kybern.cli.entering import PORT, fingerprint
from kybern.cli.errors import CliError
from kybern.cli.files import read_cluster
from kybern.cli.hosts import own_master
from kybern.cli.options import ETC, LookedAtOption
from kybern.cli.status import credentials
from kybern.cli.tables import OutputOption, duration, render
from kybern.cli.talking import run
from kybern.client.grpc import GrpcClient
from kybern.pki import load_certificates, utc_now
from kybern.tokens import Token

token = typer.Typer(help="Manage the tokens that machines join with.", no_args_is_help=True)

# Seconds.
_PATIENCE = 20
_UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
# A token for masters opens the whole cluster to whoever has it.
NODE_TIME, MASTER_TIME = timedelta(hours=24), timedelta(hours=2)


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
    folder: LookedAtOption = ETC,
) -> None:
    """Create a token, and print the command to run on the machine that joins."""
    made = new_token(master=master, ttl=lifetime(ttl) if ttl else None)
    run("asking a master", keep(folder.absolute(), made))
    typer.echo(join_line(folder.absolute(), made))


@token.command("list")
def show(output: OutputOption = "table", folder: LookedAtOption = ETC) -> None:
    """List the valid tokens, without their secret part."""

    async def ask() -> list[Token]:
        async with api_client(folder.absolute()) as client:
            kind = f"type={tokens.SECRET_TYPE}"
            listed = await client.list(resources.SECRETS, tokens.NAMESPACE, fields=kind)
            found = (tokens.from_secret(msgspec.json.decode(item)) for item in listed.items)
            return [one for one in found if one is not None and not one.expired(utc_now())]

    rows = [
        TokenRow(t.id, "masters and nodes" if t.masters else "nodes", t.expires.isoformat() if t.expires else "")
        for t in run("asking a master", ask())
    ]
    if output == "json":
        typer.echo(msgspec.json.encode(rows).decode())
        return
    typer.echo(render([("ID", "LETS IN", "EXPIRES"), *((r.id, r.lets_in, r.expires or "never") for r in rows)]))


@token.command("delete")
def delete(
    identifier: Annotated[str, typer.Argument(metavar="ID", help="The token, or its first six characters.")],
    folder: LookedAtOption = ETC,
) -> None:
    """Delete a token; it stops working at once."""
    name = identifier.partition(".")[0]

    async def ask() -> None:
        async with api_client(folder.absolute()) as client:
            await client.delete(resources.SECRETS, tokens.PREFIX + name, tokens.NAMESPACE)

    try:
        run("asking a master", ask())
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        raise CliError(f"there is no token {name}", "`kybern token list` shows them") from error
    typer.echo(f"deleted the token {name}")


def new_token(*, master: bool = False, ttl: timedelta | None = None) -> Token:
    """A new token; `ttl` overrides the default lifetime."""
    return tokens.new(utc_now() + (ttl or (MASTER_TIME if master else NODE_TIME)), masters=master)


def lifetime(text: str) -> timedelta:
    """A time such as `12h`.

    Raises:
        CliError: when it is malformed, or more than a year.
    """
    match = re.fullmatch(r"([1-9][0-9]{0,7})([smhd])", text)
    if match is None:
        raise CliError(f"--ttl {text}: must be a number with s, m, h or d, such as 12h")
    found = timedelta(seconds=int(match[1]) * _UNITS[match[2]])
    if found > timedelta(days=365):
        raise CliError(f"--ttl {text}: a token is valid for a year at most")
    return found


async def keep(folder: Path, made: Token) -> None:
    """Store a token in the cluster.

    Raises:
        CliError: when no master answers.
    """
    async with api_client(folder) as client:
        for patience in range(_PATIENCE, -1, -1):
            try:
                await client.create(resources.SECRETS, tokens.to_secret(made), tokens.NAMESPACE)
            except StatusError as error:
                # A new cluster may not have created its namespaces yet.
                if error.reason != Reason.NOT_FOUND or not patience:
                    raise
                await asyncio.sleep(1)
            else:
                return


def join_line(folder: Path, made: Token) -> str:
    """The command to run on the joining host."""
    file = read_cluster(folder)
    address = file.members.get(own_master(folder)) or next(iter(file.members.values()))
    port = f":{file.ports.join}" if file.ports.join != PORT else ""
    ca = fingerprint(load_certificates(Layout(folder, folder).cert("ca"))[0])
    kind = "master" if made.masters else "node"
    return f"sudo kybern join {kind} --master {address}{port} --token {made.text} --ca {ca}"


def described(made: Token) -> str:
    """How long a token is valid."""
    assert made.expires is not None  # noqa: S101 - those that are made here end
    return f"valid for {duration((made.expires - utc_now()).total_seconds() + 1)}"


@contextlib.asynccontextmanager
async def api_client(folder: Path) -> AsyncIterator[GrpcClient]:
    """The API as the administrator; a refusal says what to do.

    Raises:
        CliError: when the API refuses or does not answer.
    """
    file = read_cluster(folder)
    layout = Layout(folder, folder)
    # The administrator's certificate, where there is one: a master's own may not touch Secrets.
    tls = layout.tls("admin", "ca") if layout.key("admin").exists() else credentials(folder)[0]
    client = GrpcClient([f"{address}:{file.ports.grpc}" for address in file.members.values()], tls)
    try:
        yield client
    except StatusError as error:
        if error.reason == Reason.NOT_FOUND:
            raise
        raise CliError(f"the API refuses: {error}", "run this on a master that serves: `kybern status`") from error
    finally:
        await client.close()
