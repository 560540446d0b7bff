"""`kybern dashboard`: prints the dashboard's address and a short-lived login token."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS
from kybern.cli.errors import CliError
from kybern.cli.files import read_cluster
from kybern.cli.options import ETC, LookedAtOption
from kybern.cli.tables import duration
from kybern.cli.talking import run
from kybern.cli.tokens import api_client, lifetime
from kybern.client.grpc import GrpcClient

# Anyone who can create tokens for accounts in kube-system is already an administrator.
_NAMESPACE, _ADMINISTRATOR = "kube-system", "dashboard-admin"


def dashboard(
    ttl: Annotated[str, typer.Option(metavar="TIME", help="How long the token is good for: 10m to 24h.")] = "1h",
    account: Annotated[
        str,
        typer.Option(
            "--service-account", metavar="NAMESPACE/NAME", help="Account to log in as. Default: an administrator."
        ),
    ] = "",
    folder: LookedAtOption = ETC,
) -> None:
    """Print the address of the dashboard, and a token to log in with."""
    time = lifetime(ttl)
    if not timedelta(minutes=10) <= time <= timedelta(hours=24):
        raise CliError(f"--ttl {ttl}: must be from 10m to 24h")
    namespace, _, name = account.partition("/")
    if account and not (namespace and name):
        raise CliError(f"--service-account {account}: must be NAMESPACE/NAME, such as default/viewer")
    place = folder.absolute()
    text = run("asking a master", _token(place, namespace, name, time))
    typer.echo(f"{read_cluster(place).endpoint}/ui/\n")
    typer.echo(text)
    typer.echo(f"\nThe token is good for {duration(time.total_seconds())}. Browsers warn until they trust", err=True)
    typer.echo(f"the cluster's authority: {place}/pki/ca.crt", err=True)


async def _token(folder: Path, namespace: str, name: str, time: timedelta) -> str:
    async with api_client(folder) as client:
        if not name:
            namespace, name = _NAMESPACE, _ADMINISTRATOR
            await _make_administrator(client)
        asked = {"spec": {"expirationSeconds": int(time.total_seconds())}}
        try:
            made = await client.create(resources.SERVICE_ACCOUNTS, asked, namespace, name=name, subresource="token")
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            raise CliError(
                f"there is no service account {namespace}/{name}",
                f"make it: kubectl create serviceaccount --namespace {namespace} {name}",
            ) from error
    text: str = msgspec.json.decode(made)["status"]["token"]
    return text


async def _make_administrator(client: GrpcClient) -> None:
    """Create the default dashboard account if it does not exist."""
    account = {"kind": "ServiceAccount", "namespace": _NAMESPACE, "name": _ADMINISTRATOR}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
    metadata = {"metadata": {"name": _ADMINISTRATOR}}
    for resource, document, namespace in (
        (resources.SERVICE_ACCOUNTS, metadata, _NAMESPACE),
        (CLUSTER_ROLE_BINDINGS, {**metadata, "roleRef": role, "subjects": [account]}, ""),
    ):
        try:
            await client.create(resource, document, namespace)
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise
