"""`kybern dashboard`: prints the dashboard's address and a short-lived login token."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kybern.admin.host.join_tokens import api_client
from kybern.admin.host.paths import CONFIG_DIR
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS
from kybern.bootstrap.bundles import read_cluster
from kybern.cli.commands.token import parse_ttl
from kybern.cli.util.console import run_with_spinner
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.client.grpc import GrpcClient
from kybern.duration import format_age
from kybern.errors import UserError

# Anyone who can create tokens for accounts in kube-system is already an administrator.
_NAMESPACE, _ADMIN_ACCOUNT = "kube-system", "dashboard-admin"


def dashboard(
    ttl: Annotated[str, typer.Option(metavar="TIME", help="How long the token is good for: 10m to 24h.")] = "1h",
    account: Annotated[
        str,
        typer.Option(
            "--service-account", metavar="NAMESPACE/NAME", help="Account to log in as. Default: an administrator."
        ),
    ] = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Print the address of the dashboard, and a token to log in with."""
    validity = parse_ttl(ttl)
    if not timedelta(minutes=10) <= validity <= timedelta(hours=24):
        raise UserError(f"--ttl {ttl}: must be from 10m to 24h")
    namespace, _, name = account.partition("/")
    if account and not (namespace and name):
        raise UserError(f"--service-account {account}: must be NAMESPACE/NAME, such as default/viewer")
    config_dir = folder.absolute()
    text = run_with_spinner("asking a master", _request_token(config_dir, namespace, name, validity))
    typer.echo(f"{read_cluster(config_dir).endpoint}/ui/\n")
    typer.echo(text)
    typer.echo(
        f"\nThe token is good for {format_age(validity.total_seconds())}. Browsers warn until they trust", err=True
    )
    typer.echo(f"the cluster's CA: {config_dir}/pki/ca.crt", err=True)


async def _request_token(folder: Path, namespace: str, name: str, validity: timedelta) -> str:
    async with api_client(folder) as client:
        if not name:
            namespace, name = _NAMESPACE, _ADMIN_ACCOUNT
            await _ensure_admin_account(client)
        request = {"spec": {"expirationSeconds": int(validity.total_seconds())}}
        try:
            response = await client.create(
                resources.SERVICE_ACCOUNTS, request, namespace, name=name, subresource="token"
            )
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            raise UserError(
                f"there is no service account {namespace}/{name}",
                f"make it: kubectl create serviceaccount --namespace {namespace} {name}",
            ) from error
    text: str = msgspec.json.decode(response)["status"]["token"]
    return text


async def _ensure_admin_account(client: GrpcClient) -> None:
    """Create the default dashboard account if it does not exist."""
    account = {"kind": "ServiceAccount", "namespace": _NAMESPACE, "name": _ADMIN_ACCOUNT}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
    metadata = {"metadata": {"name": _ADMIN_ACCOUNT}}
    for resource, document, namespace in (
        (resources.SERVICE_ACCOUNTS, metadata, _NAMESPACE),
        (CLUSTER_ROLE_BINDINGS, {**metadata, "roleRef": role, "subjects": [account]}, ""),
    ):
        try:
            await client.create(resource, document, namespace)
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise
