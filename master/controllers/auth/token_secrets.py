"""Fills Secrets of the type `kubernetes.io/service-account-token`, and deletes them with their account.

Users create such a Secret for a client outside the cluster. Its token is valid for as long as the Secret exists.
"""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Iterable

import msgspec

from kybern.api import wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.resources import SECRETS, SERVICE_ACCOUNTS
from kybern.api.types import Secret, ServiceAccount
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.informer import Informer
from kybern.key import Key

TYPE = wellknown.SECRET_TYPE_SERVICE_ACCOUNT_TOKEN
NAME = wellknown.ANNOTATION_SERVICE_ACCOUNT_NAME
UID = "kubernetes.io/service-account.uid"
# The longest life that a TokenRequest may ask for, in seconds.
_FOR_GOOD = 1 << 32


class TokenSecretController(Controller):
    """Reconciles one Secret per key."""

    name = "serviceaccount-token-controller"

    def __init__(self, context: ControllerContext, ca_pem: bytes) -> None:
        super().__init__(context)
        self._ca_pem = ca_pem
        # An informer of its own, so that other Secrets are not held in memory.
        self._secrets = Informer(context.client, kinds.SECRETS, fields=f"type={TYPE}")
        self._secrets.on_change(lambda _, new: self.queue.add(new.key) if new is not None else None)
        self._informers.append(self._secrets)
        self.watch(kinds.SERVICE_ACCOUNTS, self._secrets_of)

    def _secrets_of(self, account: ServiceAccount) -> Iterable[Key]:
        return [s.key for s in self._secrets.all() if _account_of(s) == account.key]

    async def run(self) -> None:
        """Run the controller and its private informer."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._secrets.run(), name="informer-token-secrets")
            await super().run()

    async def reconcile(self, key: Key) -> float | None:
        """Fill a Secret once its account exists; delete it when that account is gone."""
        secret = self._secrets.get(key)
        if secret is None or secret.deleting:
            return None
        uid = await self._uid(_account_of(secret))
        if (secret.metadata.annotations.get(UID) or uid) != uid:
            await self.client.delete(SECRETS, key.name, key.namespace, uid=secret.uid)
        elif uid:
            await self._fill(secret, uid)
        return None

    async def _uid(self, account: Key) -> str:
        """Use a live read: a stale cache could cause a Secret to be deleted."""
        try:
            document = await self.client.get(SERVICE_ACCOUNTS, account.name, account.namespace)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            return ""
        return kinds.SERVICE_ACCOUNTS.read(document).uid

    async def _fill(self, secret: Secret, uid: str) -> None:
        desired = {"ca.crt": self._ca_pem, "namespace": secret.namespace.encode()}
        if not secret.data.get("token"):
            bound = {"apiVersion": "v1", "kind": "Secret", "name": secret.name, "uid": secret.uid}
            request = {"spec": {"expirationSeconds": _FOR_GOOD, "boundObjectRef": bound}}
            answer = await self.client.create(
                SERVICE_ACCOUNTS, request, secret.namespace, name=_account_of(secret).name, subresource="token"
            )
            desired["token"] = msgspec.json.decode(answer)["status"]["token"].encode()
        data = {key: base64.b64encode(value).decode() for key, value in desired.items()}
        if not data.items() <= secret.data.items():
            metadata = {"resourceVersion": secret.metadata.resource_version, "annotations": {UID: uid}}
            await self.client.patch(SECRETS, secret.name, {"metadata": metadata, "data": data}, secret.namespace)


def _account_of(secret: Secret) -> Key:
    return Key(secret.namespace, secret.metadata.annotations.get(NAME, ""))
