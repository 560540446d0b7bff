"""Creates bootstrap tokens through the API, as the administrator, and the command that joins with one."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path

from kybern.admin.host.cluster_status import credentials
from kybern.admin.host.discovery import JOIN_PORT, fingerprint
from kybern.admin.host.masters import grpc_addresses
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.bootstrap import tokens
from kybern.bootstrap.bundles import read_cluster
from kybern.bootstrap.cluster_file import Layout
from kybern.bootstrap.membership import local_master_name
from kybern.bootstrap.tokens import Token
from kybern.client.grpc import GrpcClient
from kybern.duration import format_age
from kybern.errors import UserError
from kybern.pki import load_certificates, utc_now

# A second apart.
_MAX_RETRIES = 20
# A token for masters opens the whole cluster to whoever has it.
NODE_TOKEN_TTL, MASTER_TOKEN_TTL = timedelta(hours=24), timedelta(hours=2)


def new_token(*, master: bool = False, ttl: timedelta | None = None) -> Token:
    """A new token; `ttl` overrides the default lifetime."""
    return tokens.new(utc_now() + (ttl or (MASTER_TOKEN_TTL if master else NODE_TOKEN_TTL)), masters=master)


async def store_token(folder: Path, join_token: Token) -> None:
    """Store a token in the cluster.

    Raises:
        UserError: when no master answers.
    """
    async with api_client(folder) as client:
        for retries_left in range(_MAX_RETRIES, -1, -1):
            try:
                await client.create(resources.SECRETS, tokens.to_secret(join_token), tokens.NAMESPACE)
            except StatusError as error:
                # A new cluster may not have created its namespaces yet.
                if error.reason != Reason.NOT_FOUND or not retries_left:
                    raise
                await asyncio.sleep(1)
            else:
                return


def join_command(folder: Path, join_token: Token) -> str:
    """The command to run on the joining host."""
    file = read_cluster(folder)
    address = file.members.get(local_master_name(folder)) or next(iter(file.members.values()))
    port = f":{file.ports.join}" if file.ports.join != JOIN_PORT else ""
    ca = fingerprint(load_certificates(Layout(folder, folder).cert("ca"))[0])
    kind = "master" if join_token.masters else "node"
    return f"sudo kybern join {kind} --master {address}{port} --token {join_token.text} --ca {ca}"


def describe_validity(join_token: Token) -> str:
    """How long a token is valid."""
    assert join_token.expires is not None  # noqa: S101 - those that are made here end
    return f"valid for {format_age((join_token.expires - utc_now()).total_seconds() + 1)}"


@contextlib.asynccontextmanager
async def api_client(folder: Path) -> AsyncIterator[GrpcClient]:
    """The API as the administrator; a refusal says what to do.

    Raises:
        UserError: when the API refuses or does not answer.
    """
    addresses, layout = grpc_addresses(folder), Layout(folder, folder)
    # The administrator's certificate, where there is one: a master's own may not touch Secrets.
    tls = layout.tls("admin", "ca") if layout.key("admin").exists() else credentials(folder)[0]
    client = GrpcClient(addresses, tls)
    try:
        yield client
    except StatusError as error:
        if error.reason == Reason.NOT_FOUND:
            raise
        raise UserError(f"the API refuses: {error}", "run this on a master that serves: `kybern status`") from error
    finally:
        await client.close()
