"""Requests service account tokens, reads them, and puts one into a kubeconfig.

A user of `kybern user` is a service account, and the user's credential is its token, a JWT. The commands that issue or
renew a user's kubeconfig call this module, and so does `kybern dashboard`.
"""

from __future__ import annotations

import base64
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

import msgspec

from kybern.api import resources
from kybern.api.records.users.makers import MADE_BY, Makers, of_token
from kybern.client._failover import EXTENSION, known_cluster, restore_id_of
from kybern.client.kubeconfig import Access
from kybern.formats import manifest_yaml

if TYPE_CHECKING:
    from cli.cluster.host.join_tokens import AdminClient


@dataclass(frozen=True, slots=True)
class Claims:
    """The claims in a service account token. They are unverified, because only a master can check the signature."""

    namespace: str
    name: str
    uid: str
    expires: datetime
    # The id of the key that has signed the token.
    key_id: str
    # The users whose removal revokes the token, including its own user.
    makers: Makers = ()
    issued: datetime | None = None


def claims_of(token: str) -> Claims | None:
    """Decode a service account token's claims without verifying them. Return None for any other text."""
    try:
        # The token is decoded by hand: every command on a terminal calls this, and PyJWT takes 0.1 s to import.
        *parts, _signature = token.split(".")
        header, payload = (msgspec.json.decode(base64.urlsafe_b64decode(f"{part}==")) for part in parts)
        subject = payload["kubernetes.io"]
        account = subject["serviceaccount"]
        expires = datetime.fromtimestamp(payload["exp"], UTC)
        key_id = header["kid"]
        whose = subject["namespace"], account["name"], account["uid"]
        issued = datetime.fromtimestamp(payload["iat"], UTC) if "iat" in payload else None
        return Claims(*whose, expires, key_id, of_token(tuple(payload.get(MADE_BY, ())), *whose), issued)
    except (msgspec.DecodeError, LookupError, TypeError, ValueError, OverflowError):
        return None


async def request_token(client: AdminClient, namespace: str, name: str, lifetime: timedelta) -> str:
    """Request a new token of a service account.

    Raises:
        StatusError: when the API refuses.
    """
    request = {"spec": {"expirationSeconds": int(lifetime.total_seconds())}}
    response = await client.create(resources.SERVICE_ACCOUNTS, request, namespace, name=name, subresource="token")
    return str(msgspec.json.decode(response)["status"]["token"])


def kubeconfig_for(name: str, token: str, namespace: str, access: Access) -> str:
    """Return the YAML of a kubeconfig with a user's token, and with the masters and the CA of `access`."""
    known, restore_id = known_cluster(access), restore_id_of(access)
    cluster = (known.name or access.cluster).partition("/")[0]
    user = f"{name}@{cluster}"
    # kubectl tries only one server, so the default context gets the master that answered last.
    servers = {cluster: known.current, **{f"{cluster}/{master}": url for master, url in access.masters}}
    trust = {
        "certificate-authority-data": base64.b64encode(access.authority).decode(),
        "tls-server-name": access.server_name,
        "extensions": restore_id and [{"name": EXTENSION, "extension": {"restore": restore_id}}],
    }
    given = {field: value for field, value in trust.items() if value}
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": cluster,
        "clusters": [{"name": entry, "cluster": {"server": url, **given}} for entry, url in servers.items()],
        "contexts": [
            {"name": entry, "context": {"cluster": entry, "user": user, "namespace": namespace}} for entry in servers
        ],
        "users": [{"name": user, "user": {"token": token}}],
    }
    return manifest_yaml.dump([document])
