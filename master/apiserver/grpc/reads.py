"""Lists and watches as gRPC messages, for calls of their own and for a node's stream."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing
from typing import TypeVar

from kybern.api import offload, resources
from kybern.client.interface import EventType, WatchEvent
from kybern.pb.v1 import objects_pb2 as pb
from kybern.pki import GROUP_NODES
from master.apiserver import peer_pods
from master.apiserver.grpc import conversion
from master.apiserver.grpc.callers import Caller
from master.apiserver.grpc.watch_responses import SharedEvents, watch_response
from master.apiserver.handlers import ApiHandlers
from master.auth.users import APISERVER, node_name
from master.interface import ListOptions, Target, WatchOptions
from master.storage.cache.watcher import MAX_BATCH_BYTES

T = TypeVar("T")

# Bytes of JSON per message. gRPC's own bound is 4 MiB; a Struct takes up to twice the bytes of its JSON.
_PAGE_BYTES = {pb.ENCODING_JSON: 2 << 20, pb.ENCODING_FIELDS: 1 << 20}
_PAGE_ITEMS = 1000
# What all nodes watch goes out in fewer and longer batches: after a short one, a watch pauses for a second per so many
# open watches. Otherwise a stream of changes would keep the master sending them one by one to every node.
_WATCHES_PER_SECOND = 10_000


async def target_of(
    handlers: ApiHandlers, named: pb.Resource, namespace: str, name: str = "", subresource: str = ""
) -> Target:
    """What a request names."""
    resource = await handlers.resolve(named.group, named.version or "v1", named.resource)
    return Target(resource, namespace if resource.namespaced else "", name, subresource)


class Reads:
    """With `page_bytes`, messages hold that much JSON, or one object."""

    def __init__(self, handlers: ApiHandlers) -> None:
        self._handlers = handlers
        self._shared = SharedEvents()
        # How many are open.
        self.watches = 0

    async def list(
        self, caller: Caller, request: pb.ListRequest, *, page_bytes: int = 0
    ) -> AsyncGenerator[pb.ListResponse, None]:
        """The pages of a list."""
        options = ListOptions(
            labels=request.label_selector,
            fields=request.field_selector,
            resource_version=request.resource_version,
            resource_version_match=request.resource_version_match,
            limit=request.limit,
            continue_token=getattr(request, "continue"),
        )
        target = await target_of(self._handlers, request.resource, request.namespace)
        async with caller.serving("list", target):
            peers = await peer_pods.is_peer_request(self._handlers, caller.user, target, options.fields)
            listed = await self._handlers.list(APISERVER if peers else caller.user, target, options)
        documents = await peer_pods.reduce_pods(listed.items) if peers else listed.items
        pages = list(_pages(documents, map(len, documents), page_bytes or _PAGE_BYTES[request.encoding]))
        for number, page in enumerate(pages):
            items = await conversion.encode_all(page, request.encoding)
            response = pb.ListResponse(items=items, resource_version=str(listed.revision))
            if number + 1 == len(pages):
                setattr(response, "continue", listed.continue_token)
                response.remaining_item_count = listed.remaining or 0
            yield response

    async def watch(
        self,
        caller: Caller,
        request: pb.WatchRequest,
        *,
        periodic_bookmarks: bool = True,
        page_bytes: int = 0,
        on_start: Callable[[Callable[[], bool]], None] | None = None,
    ) -> AsyncGenerator[pb.WatchResponse, None]:
        """The messages of a watch. An empty first one signals that it has started."""
        target = await target_of(self._handlers, request.resource, request.namespace)
        by_node = bool(node_name(caller.user))
        if by_node:
            # As tenants of their own, thousands of nodes would leave the controllers hardly a turn. As a single one,
            # they would learn of their pods only after all of them had been sent a change of a Service.
            offload.set_tenant(f"{GROUP_NODES}/{target.resource.qualified}")
        broadcast = by_node and not request.field_selector
        options = WatchOptions(
            labels=request.label_selector,
            fields=request.field_selector,
            resource_version=request.resource_version,
            bookmarks=request.allow_bookmarks,
            send_initial_events=request.send_initial_events,
            periodic_bookmarks=periodic_bookmarks,
            # Every node watches all Nodes, so each one's periodic status would cost nodes squared.
            skip_heartbeats=by_node and target.resource == resources.NODES,
            on_start=on_start,
        )
        self.watches += 1
        try:
            async with caller.serving("watch", target):
                peers = await peer_pods.is_peer_request(self._handlers, caller.user, target, options.fields)
                watch = self._handlers.watch(APISERVER if peers else caller.user, target, options)
                async with aclosing(watch) as batches:
                    async for batch in batches:
                        events = await peer_pods.reduce_events(batch) if peers else batch
                        for page in _pages(events, _lengths(events), page_bytes or _PAGE_BYTES[request.encoding]):
                            yield await watch_response(page, request.encoding, self._shared if broadcast else None)
                        if broadcast and _is_short_batch(events):
                            await asyncio.sleep(self.watches / _WATCHES_PER_SECOND)
        finally:
            self.watches -= 1


def _is_short_batch(events: Sequence[WatchEvent]) -> bool:
    """Whether it has changes, and too few for a backlog to be waiting behind them."""
    changes = bool(events) and events[0].type is not EventType.BOOKMARK
    return changes and sum(_lengths(events)) < MAX_BATCH_BYTES // 2


def _lengths(events: Sequence[WatchEvent]) -> list[int]:
    return [len(event.object) for event in events]


def _pages(items: Sequence[T], lengths: Iterable[int], limit: int) -> Iterator[Sequence[T]]:
    """Cut items of so many bytes into pages; one empty page when there is nothing."""
    start, size = 0, 0
    for at, length in enumerate(lengths):
        if at > start and (size + length > limit or at - start >= _PAGE_ITEMS):
            yield items[start:at]
            start, size = at, 0
        size += length
    yield items[start:]
