"""Gets the token with which somebody logs in to the dashboard.

`kybern dashboard` calls this. The dashboard accepts only tokens, so a caller with the shared key, which is any
certificate of `kubernetes-admin` as in a master's `admin.kubeconfig`, gets a token of `ADMIN_ACCOUNT`. Any other caller
gets a token of the caller's own service account.
"""

from __future__ import annotations

from datetime import timedelta

from cli.cluster.host.join_tokens import AdminClient
from cli.cluster.users.accounts import ignoring
from cli.cluster.users.tokens import claims_of, request_token
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS
from kybern.api.records.users import credentials
from kybern.errors import UserError

# The namespace of `ADMIN_ACCOUNT`. It is safe there: whoever can create tokens in kube-system is an administrator.
NAMESPACE = "kube-system"
# The service account that a holder of the shared key logs in as, since the dashboard accepts only tokens.
ADMIN_ACCOUNT = "dashboard-admin"


async def token_of_caller(client: AdminClient, own_token: str, lifetime: timedelta) -> str:
    """Return a dashboard token for the caller, which is revoked together with the caller's own credential.

    `own_token` is empty if the caller has the shared key. If the caller may request no new token, `own_token` is
    returned.

    Raises:
        StatusError: when the API refuses.
    """
    if not own_token:
        await _ensure_admin_account(client)
        try:
            return await request_token(client, NAMESPACE, ADMIN_ACCOUNT, lifetime)
        except StatusError as error:
            if credentials.REMOVED not in error.message:
                raise
        # The account was revoked with the shared key, and a restore of the store has brought it back. A new account
        # gets a new UID, which is not revoked.
        await client.delete(resources.SERVICE_ACCOUNTS, ADMIN_ACCOUNT, NAMESPACE)
        await _ensure_admin_account(client)
        return await request_token(client, NAMESPACE, ADMIN_ACCOUNT, lifetime)
    if (claims := claims_of(own_token)) is not None:
        with ignoring(Reason.FORBIDDEN):
            return await request_token(client, claims.namespace, claims.name, lifetime)
    return own_token


async def token_of_account(client: AdminClient, namespace: str, name: str, lifetime: timedelta) -> str:
    """Request a token of a service account.

    Raises:
        UserError: when there is no such account.
        StatusError: when the API refuses.
    """
    try:
        return await request_token(client, namespace, name, lifetime)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        raise UserError(
            f"there is no service account {namespace}/{name}",
            f"make it: kubectl create serviceaccount --namespace {namespace} {name}",
        ) from error


async def _ensure_admin_account(client: AdminClient) -> None:
    account = {"kind": "ServiceAccount", "namespace": NAMESPACE, "name": ADMIN_ACCOUNT}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
    metadata = {"metadata": {"name": ADMIN_ACCOUNT}}
    with ignoring(Reason.ALREADY_EXISTS):
        await client.create(resources.SERVICE_ACCOUNTS, metadata, NAMESPACE)
    with ignoring(Reason.ALREADY_EXISTS):
        await client.create(CLUSTER_ROLE_BINDINGS, {**metadata, "roleRef": role, "subjects": [account]})
