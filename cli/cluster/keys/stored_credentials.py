"""Handles the API objects that matter in a CA replacement: those that yield new credentials, or hold old tokens.

`kybern cluster replace-ca` runs these functions on a master, through `cli.cluster.keys.on_master`. It deletes the join
tokens and pending CertificateSigningRequests after each stage in which the masters begin to refuse old credentials. At
its end it renews the token Secrets, and lists the pods and accounts that need the new CA. A join token is the secret
with which a new machine gets its certificates.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import msgspec

from cli.cluster.host.join_tokens import AdminClient
from cli.cluster.users import dashboard
from kybern.api import resources, wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.batch import CRON_JOBS
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS
from kybern.api.records.users.accounts import DEFAULT_ACCOUNT
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.api.resources import Resource
from kybern.bootstrap import tokens
from kybern.document import Document
from kybern.errors import UserError

_MAX_ROUNDS = 5


async def delete_join_tokens_and_csrs(client: AdminClient) -> None:
    """Delete all join tokens, and the pending CertificateSigningRequests that the new CA might sign.

    The holder of an old credential could have created either, and would get a certificate of the new CA through it.

    Raises:
        UserError: when some remain.
        StatusError: when the API fails.
    """
    for _ in range(_MAX_ROUNDS):
        join_tokens = await _list(client, resources.SECRETS, tokens.NAMESPACE, f"type={tokens.SECRET_TYPE}")
        requests = filter(_awaits_our_signature, await _list(client, CERTIFICATE_REQUESTS))
        remaining = [(resources.SECRETS, secret["metadata"]) for secret in join_tokens]
        remaining += [(CERTIFICATE_REQUESTS, request["metadata"]) for request in requests]
        if not remaining:
            return
        for resource, metadata in remaining:
            name, namespace = metadata["name"], metadata.get("namespace", "")
            with _unless_gone():
                if metadata.get("finalizers"):
                    await client.patch(resource, name, {"metadata": {"finalizers": None}}, namespace)
                await client.delete(resource, name, namespace)
    raise UserError(
        f"the {resource.kind} {name} does not stay deleted", "stop the webhook or the program that keeps it there"
    )


async def renew_token_secrets(client: AdminClient) -> list[str]:
    """Remove the token from each service account Secret, so that it gets a new one. Return a line for each failure."""
    failures = []
    for secret in await _list(client, resources.SECRETS, "", f"type={wellknown.SECRET_TYPE_SERVICE_ACCOUNT_TOKEN}"):
        name, namespace = secret["metadata"]["name"], secret["metadata"]["namespace"]
        try:
            with _unless_gone():
                await client.patch(resources.SECRETS, name, {"data": {"token": None}}, namespace)
        except StatusError as error:
            failures.append(f"The Secret {namespace}/{name} got no new token, so create it again: {error.message}")
    return failures


async def api_clients(client: AdminClient) -> list[str]:
    """Return the running pods that probably call the API, as NAMESPACE/NAME: those with a non-default account."""
    return [
        f"{pod['metadata']['namespace']}/{pod['metadata']['name']}"
        for pod in await _list(client, resources.PODS, "", "status.phase=Running")
        if pod["spec"].get("serviceAccountName", "default") != "default"
        and pod["spec"].get("automountServiceAccountToken", True)
    ]


async def outside_accounts(client: AdminClient) -> list[str]:
    """Return the accounts whose tokens people and CI jobs probably have, named as for `kybern user renew`.

    Those are the users, and then each service account that has a role although no workload runs as that account.
    """
    bindings = [*await _list(client, CLUSTER_ROLE_BINDINGS), *await _list(client, ROLE_BINDINGS)]
    bound = {
        (subject.get("namespace") or binding["metadata"].get("namespace"), subject["name"])
        for binding in bindings
        for subject in binding.get("subjects") or ()
        if subject["kind"] == "ServiceAccount"
    } - {(dashboard.NAMESPACE, dashboard.ADMIN_ACCOUNT)}
    specs = [(pod["metadata"], pod["spec"]) for pod in await _list(client, resources.PODS)]
    for cron in await _list(client, CRON_JOBS):
        specs.append((cron["metadata"], cron["spec"]["jobTemplate"]["spec"]["template"]["spec"]))
    bound -= {(metadata["namespace"], spec.get("serviceAccountName", DEFAULT_ACCOUNT)) for metadata, spec in specs}
    accounts = await _list(client, resources.SERVICE_ACCOUNTS)
    keys = sorted((account["metadata"]["namespace"], account["metadata"]["name"]) for account in accounts)
    users = [name for namespace, name in keys if namespace == USERS_NAMESPACE and name != DEFAULT_ACCOUNT]
    return users + ["/".join(key) for key in keys if key in bound and key[0] != USERS_NAMESPACE]


def _awaits_our_signature(request: Document) -> bool:
    """Return whether a CertificateSigningRequest is unsigned, and is for one of the built-in signers."""
    is_signed = bool(request.get("status", {}).get("certificate"))
    return not is_signed and str(request["spec"]["signerName"]).startswith("kubernetes.io/")


async def _list(client: AdminClient, resource: Resource, namespace: str = "", fields: str = "") -> list[Document]:
    return [msgspec.json.decode(item) for item in (await client.list(resource, namespace, fields=fields)).items]


@contextlib.contextmanager
def _unless_gone() -> Iterator[None]:
    try:
        yield
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
