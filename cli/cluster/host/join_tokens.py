"""Creates bootstrap tokens through the API, as the administrator, and builds the command that joins with one.

A bootstrap token, or join token, is stored as a Secret, and lets a host run `kybern join` until the token expires.
Tokens are created by `kybern token create`, by `kybern init`, and on behalf of `kybern cluster up`. `folder` is the
configuration folder of the master on which the command runs. Other commands use `api_client` too.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias

import msgspec
from cryptography import x509

from cli.cluster.host.calls import Invitation
from cli.cluster.host.cluster_status import credentials
from cli.cluster.host.discovery import JOIN_PORT, fingerprint
from cli.cluster.host.masters import grpc_addresses
from cli.shared.retrying import retried
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.records.routes.administration import JOINING_PATH, JoinTarget
from kybern.bootstrap import tokens
from kybern.bootstrap.bundles import read_cluster
from kybern.bootstrap.cluster_file import Layout
from kybern.bootstrap.membership import local_master_name
from kybern.bootstrap.tokens import Token
from kybern.client.grpc import GrpcClient
from kybern.duration import format_age
from kybern.errors import UserError
from kybern.pki import load_certificates, utc_now

if TYPE_CHECKING:
    from kybern.client.objects import ObjectsClient

# An administrator's API client: gRPC with a master's own keys, or REST with a kubeconfig.
AdminClient: TypeAlias = "GrpcClient | ObjectsClient"

_NAMESPACE_TIMEOUT = 20.0
_START_TIMEOUT = 180.0
# A token for masters expires sooner, because it gives its holder the keys of the whole cluster.
NODE_TOKEN_TTL = timedelta(hours=24)
MASTER_TOKEN_TTL = timedelta(hours=2)


def new_token(*, master: bool = False, ttl: timedelta | None = None) -> Token:
    """Generate a join token, without storing it. `ttl` overrides the default lifetime."""
    return tokens.new(utc_now() + (ttl or (MASTER_TOKEN_TTL if master else NODE_TOKEN_TTL)), masters=master)


async def wait_for_master(folder: Path) -> None:
    """Wait until a master that was just started serves. On a slow machine, systemd reports it started before that.

    Raises:
        UserError: when it refuses, or does not answer in time.
    """
    async with api_client(folder) as client:
        await retried(lambda: client.list(resources.NAMESPACES), patience=_START_TIMEOUT, every=1)


async def store_token(folder: Path, join_token: Token) -> None:
    """Store a token in the cluster.

    Raises:
        UserError: when no master answers.
    """
    async with api_client(folder) as client:
        await retried(
            lambda: client.create(resources.SECRETS, tokens.to_secret(join_token), tokens.NAMESPACE),
            patience=_NAMESPACE_TIMEOUT,
            # A new cluster may not have created its namespaces yet.
            when=lambda error: error.reason == Reason.NOT_FOUND,
            every=1,
        )


def join_command(folder: Path, join_token: Token) -> str:
    """Return the command to run on the joining host."""
    return _command(invitation(folder, join_token), join_token)


def invitation(folder: Path, join_token: Token) -> Invitation:
    """Return the master's address, the CA's fingerprint and the token, for joining through this master."""
    file = read_cluster(folder)
    address = file.members.get(local_master_name(folder)) or next(iter(file.members.values()))
    ca = load_certificates(Layout(folder, folder).cert("ca"))[0]
    return _invitation(f"{address}:{file.ports.join}", ca, join_token)


async def invite(api: ObjectsClient, join_token: Token) -> str:
    """Store a token with a kubeconfig's rights. Returns the command to run on the joining host.

    Raises:
        UserError: when the master that answers does not say where machines join.
        StatusError: when the API refuses.
    """
    target = msgspec.convert(await api.get(JOINING_PATH, {}), JoinTarget)
    if not target.address:
        raise UserError(f"no machine can join through the master at {api.server}", "--context chooses another master")
    await api.create(resources.SECRETS, tokens.to_secret(join_token), tokens.NAMESPACE)
    ca = x509.load_pem_x509_certificate(target.authority.encode())
    return _command(_invitation(target.address, ca, join_token), join_token)


def _invitation(address: str, ca: x509.Certificate, join_token: Token) -> Invitation:
    return Invitation(address.removesuffix(f":{JOIN_PORT}"), fingerprint(ca), join_token.text)


def _command(invited: Invitation, join_token: Token) -> str:
    kind = "master" if join_token.masters else "node"
    return f"sudo kybern join {kind} --master {invited.master} --token {invited.token} --ca {invited.ca}"


def describe_validity(join_token: Token) -> str:
    """Return a phrase that says for how long a token is valid, for a message."""
    assert join_token.expires is not None  # noqa: S101 - those that are made here end
    return f"valid for {format_age((join_token.expires - utc_now()).total_seconds() + 1)}"


@contextlib.asynccontextmanager
async def api_client(folder: Path, rest: ObjectsClient | None = None) -> AsyncIterator[AdminClient]:
    """Yield `rest` if it is given, or else a gRPC client with this master's administrator certificate.

    Raises:
        UserError: when the API refuses this master's keys or does not answer.
    """
    if rest is not None:
        yield rest
        return
    addresses, layout = grpc_addresses(folder), Layout(folder, folder)
    # The administrator's certificate is preferred, because a master's own may not access Secrets.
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
