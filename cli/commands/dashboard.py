"""`kybern dashboard`: prints the dashboard's address and a short-lived login token."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated

import typer

from cli.cluster.host.join_tokens import api_client
from cli.cluster.host.paths import CONFIG_DIR
from cli.cluster.users.dashboard import token_of_account, token_of_caller
from cli.util.kubeconfig import ContextOption, KubeconfigOption, access_unless_on_master, call_api, rest_client
from cli.util.lifetimes import parse_ttl
from cli.util.options import ReadOnlyFolderOption
from kybern.bootstrap.bundles import read_cluster
from kybern.duration import format_age
from kybern.errors import UserError


def dashboard(
    ttl: Annotated[str, typer.Option(metavar="TIME", help="How long the token is valid: 10m to 24h.")] = "1h",
    account: Annotated[
        str,
        typer.Option("--service-account", metavar="NAMESPACE/NAME", help="Account to log in as. Default: you."),
    ] = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Print the address of the dashboard, and a token to log in with."""
    validity = parse_ttl(ttl)
    if not timedelta(minutes=10) <= validity <= timedelta(hours=24):
        raise UserError(f"--ttl {ttl}: must be from 10m to 24h")
    namespace, _, name = account.partition("/")
    if account and not (namespace and name):
        raise UserError(f"--service-account {account}: must be NAMESPACE/NAME, such as default/viewer")
    access = access_unless_on_master(kubeconfig, context, folder)
    rest = rest_client(access) if access else None
    own_token = access.token if access else ""

    async def request() -> str:
        async with api_client(folder.absolute(), rest) as client:
            if account:
                return await token_of_account(client, namespace, name, validity)
            return await token_of_caller(client, own_token, validity)

    token = call_api(request())
    typer.echo(f"{rest.server if rest else read_cluster(folder.absolute()).endpoint}/ui/\n")
    typer.echo(token)
    lifetime = format_age(validity.total_seconds())
    if token == own_token:
        lifetime = "as long as your kubeconfig, since you may not request a shorter one"
    ca = "certificate-authority-data in your kubeconfig" if rest else f"{folder.absolute()}/pki/ca.crt"
    typer.echo(f"\nThe token is good for {lifetime}. Browsers warn until they trust\nthe cluster's CA: {ca}", err=True)
