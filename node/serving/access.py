"""Who may read the node's pages. Like a kubelet, it asks the API: TokenReview, then SubjectAccessReview."""

from __future__ import annotations

import asyncio
import hashlib
import json
from typing import Any

from kybern.api import errors
from kybern.api.errors import Reason, StatusError
from kybern.api.resources import Resource
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.pki import identity_of_der

Document = dict[str, Any]

_TOKENS = Resource("authentication.k8s.io", "v1", "TokenReview", "tokenreviews", namespaced=False)
_ACCESS = Resource("authorization.k8s.io", "v1", "SubjectAccessReview", "subjectaccessreviews", namespaced=False)
# By the first segment of the path: the subresources of the Node that grant it. Any other path needs `proxy`.
_SUBRESOURCES = {
    "metrics": ("metrics",),
    "stats": ("stats",),
    "healthz": ("healthz", "proxy"),
    "pods": ("pods", "proxy"),
}
# Seconds for which the API's yes and no are remembered.
GRANTED, REFUSED = 120.0, 10.0
_MOST_REMEMBERED = 1024
# Strangers must not use up this node's share of the API.
_AT_ONCE = 4
_PATIENCE = 8.0


class Access:
    """Decides about requests to one node."""

    def __init__(self, client: Client, node: str, clock: Clock) -> None:
        self._client = client
        self._node = node
        self._clock = clock
        self._answers: dict[bytes, tuple[float, Document]] = {}
        self._asking = asyncio.Semaphore(_AT_ONCE)

    async def check(self, certificate: bytes | None, authorization: str, path: str) -> None:
        """Return if the bearer of the verified certificate (DER), or else of the header, may read the path.

        Raises:
            StatusError: 401 or 403; 503 when the API cannot be asked.
        """
        user = await self._user(certificate, authorization)
        subresources = _SUBRESOURCES.get(path.partition("/")[0], ("proxy",))
        for subresource in subresources:
            what = {"verb": "get", "version": "v1", "resource": "nodes", "subresource": subresource, "name": self._node}
            if (await self._review(_ACCESS, user | {"resourceAttributes": what})).get("allowed"):
                return
        text = f"Forbidden (user={user['user']}, verb=get, resource=nodes, subresource={subresources[0]})"
        raise StatusError(403, Reason.FORBIDDEN, text)

    async def _user(self, certificate: bytes | None, authorization: str) -> Document:
        if certificate and (identity := identity_of_der(certificate)).name:
            return {"user": identity.name, "groups": [*identity.groups, "system:authenticated"]}
        scheme, _, token = authorization.strip().partition(" ")
        if scheme.lower() == "bearer" and token and token.isascii():
            status = await self._review(_TOKENS, {"token": token.strip()})
            if status.get("authenticated"):
                return {"user" if key == "username" else key: value for key, value in status["user"].items()}
        raise errors.unauthorized()

    async def _review(self, resource: Resource, spec: Document) -> Document:
        key = hashlib.sha256(json.dumps(spec).encode()).digest()
        known = self._answers.get(key)
        if known is not None and self._clock.monotonic() < known[0]:
            return known[1]
        review = {"apiVersion": resource.api_version, "kind": resource.kind, "spec": spec}
        try:
            async with asyncio.timeout(_PATIENCE), self._asking:
                status: Document = json.loads(await self._client.create(resource, review))["status"]
        except (StatusError, TimeoutError) as error:
            raise errors.unavailable(f"access cannot be checked: no master answers the {resource.kind}") from error
        if len(self._answers) >= _MOST_REMEMBERED:
            del self._answers[next(iter(self._answers))]
        lasts = GRANTED if status.get("allowed") or status.get("authenticated") else REFUSED
        self._answers[key] = (self._clock.monotonic() + lasts, status)
        return status
