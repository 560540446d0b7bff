"""A client wrapper for one component: sets the field manager and fence, and tracks its last writes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from typing import Any
from weakref import WeakValueDictionary

from typing_extensions import override

from kybern.api.errors import Reason, StatusError
from kybern.api.resources import Resource
from kybern.client.interface import (
    DEFAULT_OPTIONS,
    Client,
    Fence,
    ListResult,
    PatchType,
    Propagation,
    WatchEvent,
    WriteOptions,
    revision_of,
)

# The writes that a component has in flight, and those that each namespace may add when these are taken. Lease renewals
# share the store and the event loop with them, and a namespace behind a slow webhook must not hold them all.
_SHARED_WRITES = 256
_RESERVED_WRITES = 4


class LeadershipLostError(StatusError):
    """A write was not sent because this process no longer leads."""

    def __init__(self) -> None:
        super().__init__(409, Reason.CONFLICT, "this process no longer leads")


class FencedClient(Client):
    """Wraps a client; `fence` is called before every write and raises `LeadershipLostError` once leadership is gone.

    `written` maps a resource to the revision of the last write to it, so that a controller can wait until its caches
    have seen its own writes.
    """

    def __init__(self, client: Client, manager: str, fence: Callable[[], Fence] | None = None) -> None:
        self._client = client
        self._manager = manager
        self._fence = fence
        self.written: dict[Resource, int] = {}
        # By resource and namespace: the last error after which a write may or may not have been stored.
        self._in_doubt: dict[tuple[Resource, str], StatusError] = {}
        self._shared_writes = asyncio.Semaphore(_SHARED_WRITES)
        self._reserved_writes: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()

    async def resolve(self, resource: Resource, only_namespace: str = "") -> None:
        """Make `written` cover writes whose responses were lost, so that a pod is not created twice.

        With `only_namespace`, the failed writes of other namespaces are left for their own keys.

        Raises:
            StatusError: the API is unavailable.
        """
        for (kind, namespace), error in tuple(self._in_doubt.items()):
            if kind == resource and (not only_namespace or namespace in ("", only_namespace)):
                # Not the list's own revision: an idle cache would reach that only with its next bookmark.
                listed = await self._client.list(resource, namespace)
                self.written[resource] = max([self.written.get(resource, 0), *map(revision_of, listed.items)])
                if self._in_doubt.get((kind, namespace)) is error:
                    del self._in_doubt[kind, namespace]

    @override
    async def get(self, resource: Resource, name: str, namespace: str = "", *, subresource: str = "") -> bytes:
        return await self._client.get(resource, name, namespace, subresource=subresource)

    @override
    async def list(self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "") -> ListResult:
        return await self._client.list(resource, namespace, labels=labels, fields=fields)

    @override
    def watch(
        self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "", since: int
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        return self._client.watch(resource, namespace, labels=labels, fields=fields, since=since)

    @override
    async def create(
        self,
        resource: Resource,
        document: Mapping[str, Any],
        namespace: str = "",
        *,
        name: str = "",
        subresource: str = "",
        options: WriteOptions = DEFAULT_OPTIONS,
    ) -> bytes:
        """Create an object as a fenced write."""
        return await self._write(
            resource,
            namespace,
            self._client.create(
                resource, document, namespace, name=name, subresource=subresource, options=self._options(options)
            ),
        )

    @override
    async def update(
        self,
        resource: Resource,
        name: str,
        document: Mapping[str, Any],
        namespace: str = "",
        *,
        subresource: str = "",
        options: WriteOptions = DEFAULT_OPTIONS,
    ) -> bytes:
        """Replace an object as a fenced write."""
        return await self._write(
            resource,
            namespace,
            self._client.update(
                resource, name, document, namespace, subresource=subresource, options=self._options(options)
            ),
        )

    @override
    async def patch(
        self,
        resource: Resource,
        name: str,
        patch: Mapping[str, Any] | Sequence[Any],
        namespace: str = "",
        *,
        type: PatchType = PatchType.MERGE,
        subresource: str = "",
        force: bool = False,
        options: WriteOptions = DEFAULT_OPTIONS,
    ) -> bytes:
        """Patch an object as a fenced write."""
        return await self._write(
            resource,
            namespace,
            self._client.patch(
                resource,
                name,
                patch,
                namespace,
                type=type,
                subresource=subresource,
                force=force,
                options=self._options(options),
            ),
        )

    @override
    async def delete(
        self,
        resource: Resource,
        name: str,
        namespace: str = "",
        *,
        uid: str = "",
        resource_version: str = "",
        grace_seconds: int | None = None,
        propagation: Propagation | None = None,
        options: WriteOptions = DEFAULT_OPTIONS,
    ) -> bytes:
        """Delete an object as a fenced write."""
        return await self._write(
            resource,
            namespace,
            self._client.delete(
                resource,
                name,
                namespace,
                uid=uid,
                resource_version=resource_version,
                grace_seconds=grace_seconds,
                propagation=propagation,
                options=self._options(options),
            ),
        )

    def _options(self, options: WriteOptions) -> WriteOptions:
        fence = self._fence() if self._fence is not None else options.fence
        return replace(options, field_manager=options.field_manager or self._manager, fence=fence)

    async def _write(self, resource: Resource, namespace: str, call: Coroutine[Any, Any, bytes]) -> bytes:
        limit = self._shared_writes
        if limit.locked():
            limit = self._reserved_writes.setdefault(namespace, asyncio.Semaphore(_RESERVED_WRITES))
        try:
            async with limit:
                document = await call
        except StatusError as error:
            if error.transient:
                self._in_doubt[resource, namespace] = error
            raise
        finally:
            # It has not started if this task was cancelled while it waited.
            call.close()
        self.written[resource] = max(self.written.get(resource, 0), revision_of(document))
        return document
