"""Legacy (0.2.0): what only its agents need: kybern.v1.Heartbeats, and rare bookmarks."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import grpc.aio
from typing_extensions import override

from kybern.api import errors
from kybern.pb.v1 import heartbeats_pb2 as pb
from kybern.pb.v1 import heartbeats_pb2_grpc, objects_pb2
from kybern.rpc.credentials import peer_identity
from kybern.rpc.errors import abort
from master.apiserver.handlers import ApiHandlers
from master.auth import users
from master.interface import User
from master.storage.cache.cacher import BOOKMARK_INTERVAL

SERVICE_NAME = pb.DESCRIPTOR.services_by_name["Heartbeats"].full_name
# These agents cannot slow their heartbeats down. Asked for rare pings, they also wait for a slow master instead of
# opening new streams, and spread their reconnections. That is for a cluster whose reconnections take over 1 s.
_RARE_PING_INTERVAL = 30.0
_MAX_WINDOW_OF_FREQUENT_PINGS = 1.0
# Their Lease lasts for four intervals, and all of that is their grace period after a stall, until the next renewal.
_MIN_LEASE_INTERVAL = 10.0
_WINDOWS_PER_LEASE_INTERVAL = 10
# They open a call for each watch, and the usual bookmarks of all would take most of a core.
_WATCHES_PER_SKIPPED_BOOKMARK = 50
_RAREST_BOOKMARKS = 60


def bookmark_every(user: User, request: objects_pb2.WatchRequest, watches: int) -> int:
    """Of how many bookmarks a watch gets one, beside so many other watches."""
    rare = request.allow_rare_bookmarks and users.node_name(user)
    return min(1 + watches // _WATCHES_PER_SKIPPED_BOOKMARK, _RAREST_BOOKMARKS) if rare else 1


def first_response(every: int) -> objects_pb2.WatchResponse:
    """The message that starts a watch with one of so many bookmarks."""
    return objects_pb2.WatchResponse(bookmark_interval_seconds=round(every * BOOKMARK_INTERVAL) if every > 1 else 0)


class HeartbeatsServicer(heartbeats_pb2_grpc.HeartbeatsServicer):
    """A node is known by its certificate, so it can only speak for itself."""

    def __init__(self, handlers: ApiHandlers) -> None:
        self._heartbeats, self._cacher = handlers.heartbeats, handlers.cacher

    @override
    async def Send(
        self, request_iterator: AsyncIterator[pb.HeartbeatRequest], context: grpc.aio.ServicerContext[Any, Any]
    ) -> AsyncIterator[pb.HeartbeatResponse]:
        node = users.node_name(users.of_identity(peer_identity(context)))
        if not node:
            await abort(context, errors.StatusError(403, errors.Reason.FORBIDDEN, "only a node sends heartbeats"))
        if not self._cacher.ready:
            await abort(context, errors.not_synced("the watch cache is being filled"))
        async for _ in request_iterator:
            window = self._heartbeats.timing().reconnect_window
            yield pb.HeartbeatResponse(
                accepted=self._heartbeats.receive(node),
                lease_interval_seconds=max(_MIN_LEASE_INTERVAL, _WINDOWS_PER_LEASE_INTERVAL * window),
                keepalive_seconds=_RARE_PING_INTERVAL if window > _MAX_WINDOW_OF_FREQUENT_PINGS else 0,
            )
