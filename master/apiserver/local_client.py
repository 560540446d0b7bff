"""An in-process client that calls the API server's handlers directly."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Any

import msgspec
from typing_extensions import override

from kybern.api.resources import Resource
from kybern.client.interface import (
    DEFAULT_OPTIONS,
    Client,
    ListResult,
    PatchType,
    Propagation,
    WatchEvent,
    WriteOptions,
)
from master import interface
from master.apiserver.registry import conversion
from master.interface import Body, DeleteOptions, Handlers, ListOptions, Target, User, WatchOptions

_encode = msgspec.json.encode


class LocalClient(Client):
    """Implements `kybern.client.interface.Client` for one user."""

    def __init__(self, handlers: Handlers, user: User) -> None:
        self._handlers = handlers
        self._user = user

    async def _target(self, resource: Resource, namespace: str, name: str = "", subresource: str = "") -> Target:
        """The target of a call, with the resource's current definition."""
        served = self._handlers.registry.find(resource.group, resource.version, resource.plural)
        if served is None or served.defined_by:
            served = await self._handlers.resolve(resource.group, resource.version, resource.plural)
        return Target(served, namespace, name, subresource)

    async def _read_target(self, resource: Resource, namespace: str, name: str = "", subresource: str = "") -> Target:
        target = await self._target(resource, namespace, name, subresource)
        if not resource.unconverted or not target.resource.defined_by:
            return target
        return replace(target, resource=replace(conversion.stored(target).resource, unconverted=True))

    @override
    async def get(self, resource: Resource, name: str, namespace: str = "", *, subresource: str = "") -> bytes:
        return await self._handlers.get(self._user, await self._read_target(resource, namespace, name, subresource))

    @override
    async def list(self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "") -> ListResult:
        options = ListOptions(labels=labels, fields=fields)
        listed = await self._handlers.list(self._user, await self._read_target(resource, namespace), options)
        return ListResult(listed.items, listed.revision)

    @override
    async def watch(
        self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "", since: int
    ) -> AsyncGenerator[Sequence[WatchEvent], None]:
        options = WatchOptions(
            labels=labels, fields=fields, resource_version=str(since), bookmarks=True, repeat_bookmarks=False
        )
        target = await self._read_target(resource, namespace)
        # Closed here, not whenever the garbage collector runs: an abandoned watch would be filled until then.
        async with aclosing(self._handlers.watch(self._user, target, options)) as batches:
            async for events in batches:
                yield events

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
        target = await self._target(resource, namespace, name, subresource)
        written = await self._handlers.create(self._user, target, Body(_encode(document)), _options(options))
        return written.document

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
        target = await self._target(resource, namespace, name, subresource)
        written = await self._handlers.update(self._user, target, Body(_encode(document)), _options(options))
        return written.document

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
        target = await self._target(resource, namespace, name, subresource)
        written = await self._handlers.patch(self._user, target, type, _encode(patch), _options(options), force=force)
        return written.document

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
        delete_options = DeleteOptions(grace_seconds, propagation or "", uid, resource_version, _options(options))
        deleted = await self._handlers.delete(self._user, await self._target(resource, namespace, name), delete_options)
        return deleted.document


def _options(options: WriteOptions) -> interface.WriteOptions:
    return interface.WriteOptions(options.dry_run, options.field_manager, fence=options.fence)
