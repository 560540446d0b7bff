"""A REST client for commands that act with the user's credentials.

Daemons speak gRPC (`kybern.client.grpc`), which can watch too.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any

import msgspec

from kybern.api.errors import StatusError
from kybern.api.resources import Resource
from kybern.client.interface import ListResult, PatchType, Propagation
from kybern.client.rest import Api

PAGE = 500


class ObjectsClient(Api):
    """The calls of `kybern.client.interface.Client` that commands need."""

    async def read(self, resource: Resource, name: str, namespace: str = "") -> bytes:
        """Get one object as JSON."""
        return await self.ask("GET", path(resource, namespace, name), {})

    async def find(self, resource: Resource, name: str, namespace: str = "") -> dict[str, Any] | None:
        """An object, if it exists."""
        try:
            return msgspec.json.decode(await self.read(resource, name, namespace), type=dict[str, Any])
        except StatusError as error:
            if error.code != 404:
                raise
            return None

    async def documents(self, resource: Resource, namespace: str = "", *, labels: str = "") -> Sequence[dict[str, Any]]:
        """The objects that match the selector, each with its `kind`, which a list leaves out."""
        listed = await self.list(resource, namespace, labels=labels)
        return [{**msgspec.json.decode(item), "kind": resource.kind} for item in listed.items]

    async def list(self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "") -> ListResult:
        """List the objects that match the selectors, page by page; in all namespaces if none is given."""
        items: list[bytes] = []
        revision = 0
        async for page in self.pages(resource, namespace, labels=labels, fields=fields):
            items += page.items
            revision = page.revision
        return ListResult(items, revision)

    async def pages(
        self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "", limit: int = PAGE
    ) -> AsyncIterator[ListResult]:
        """Yield the parts of a `list`, of at most `limit` objects each."""
        query = {"limit": str(limit), **({"labelSelector": labels} if labels else {})}
        query |= {"fieldSelector": fields} if fields else {}
        while True:
            page = msgspec.json.decode(await self.ask("GET", path(resource, namespace), query), type=_Page)
            yield ListResult([*map(bytes, page.items or ())], int(page.metadata.version or 0))
            if not page.metadata.next:
                return
            query["continue"] = page.metadata.next

    async def create(
        self,
        resource: Resource,
        document: Mapping[str, Any],
        namespace: str = "",
        *,
        name: str = "",
        subresource: str = "",
    ) -> bytes:
        """Create an object, or post to a subresource of the object `name`; returns the result."""
        where = f"{path(resource, namespace, name)}/{subresource}" if subresource else path(resource, namespace)
        return await self.ask("POST", where, {"fieldManager": "kybern"}, msgspec.json.encode(document))

    async def patch(
        self,
        resource: Resource,
        name: str,
        patch: Mapping[str, Any] | Sequence[Any],
        namespace: str = "",
        *,
        type: PatchType = PatchType.MERGE,  # noqa: A002 - the API's word
        manager: str = "kybern",
        force: bool = False,
    ) -> bytes:
        """Patch an object as the field manager `manager`; returns the result."""
        query = {"fieldManager": manager, **({"force": "true"} if force else {})}
        where = path(resource, namespace, name)
        return await self.ask("PATCH", where, query, msgspec.json.encode(patch), type.value)

    async def delete(
        self,
        resource: Resource,
        name: str,
        namespace: str = "",
        *,
        propagation: Propagation = Propagation.BACKGROUND,
    ) -> bytes:
        """Start deleting an object; returns the server's response."""
        return await self.ask("DELETE", path(resource, namespace, name), {"propagationPolicy": propagation.value})


class _PageMeta(msgspec.Struct):
    version: str = msgspec.field(default="", name="resourceVersion")
    next: str = msgspec.field(default="", name="continue")


class _Page(msgspec.Struct):
    metadata: _PageMeta = msgspec.field(default_factory=_PageMeta)
    items: list[msgspec.Raw] | None = None


def path(resource: Resource, namespace: str = "", name: str = "") -> str:
    """The URL path of a resource or of one object."""
    root = f"/apis/{resource.group}/{resource.version}" if resource.group else f"/api/{resource.version}"
    within = f"/namespaces/{namespace}" if resource.namespaced and namespace else ""
    return f"{root}{within}/{resource.plural}{f'/{name}' if name else ''}"
