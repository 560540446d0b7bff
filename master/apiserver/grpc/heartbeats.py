"""Serves kybern.v1.Heartbeats, and tells `master.heartbeats` what the watch cache knows of the election."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import grpc.aio
from typing_extensions import override

from kybern.api import errors, resources
from kybern.api.types import Lease, decode
from kybern.client.coalescing import LARGE_CLUSTER_SIZE
from kybern.pb.v1 import heartbeats_pb2 as pb
from kybern.pb.v1 import heartbeats_pb2_grpc
from kybern.rpc.credentials import peer_identity
from kybern.rpc.errors import abort
from master.apiserver.grpc.heartbeat_datagrams import DatagramListener, Peer
from master.auth import users
from master.heartbeats import ELECTION, Heartbeats
from master.storage.cache.cacher import MAX_ADMISSION_LAG, Cacher
from master.storage.entry import Entry

SERVICE_NAME = pb.DESCRIPTOR.services_by_name["Heartbeats"].full_name
# Seconds between the pings of a node in a large cluster, as in client-go.
KEEPALIVE = 30
# Seconds for which datagrams go by what is known of an election: well within the grace period that a new leader gives.
_MAX_DATAGRAM_LAG = 2.0


class HeartbeatsServicer(heartbeats_pb2_grpc.HeartbeatsServicer):
    """A node is known by its certificate, so it can only speak for itself. Create it before the cache runs."""

    def __init__(self, heartbeats: Heartbeats, cacher: Cacher, address: str) -> None:
        self._datagrams = DatagramListener(address, self._accept_datagram)
        self._heartbeats = heartbeats
        self._cacher = cacher
        cacher.follow(resources.LEASES, self._lease_changed)

    def _lease_changed(self, old: Entry | None, new: Entry | None) -> None:
        changed = new or old
        if changed is not None and changed.name == ELECTION.name and changed.namespace == ELECTION.namespace:
            spec = decode(changed.raw, Lease).spec
            self._heartbeats.election_changed(spec.holder_identity if new else "", spec.lease_duration_seconds)

    def _accept_datagram(self, node: str) -> bool:
        return self._heartbeats.accept_datagram(node, fresh=self._cacher.fresh_within(_MAX_DATAGRAM_LAG))

    async def _catch_up(self) -> None:
        if not self._cacher.fresh_within(MAX_ADMISSION_LAG):
            await self._cacher.fresh()

    @override
    async def Send(
        self, request_iterator: AsyncIterator[pb.HeartbeatRequest], context: grpc.aio.ServicerContext[Any, Any]
    ) -> AsyncIterator[pb.HeartbeatResponse]:
        node = users.node_name(users.of_identity(peer_identity(context)))
        if not node:
            await abort(context, errors.StatusError(403, errors.Reason.FORBIDDEN, "only a node sends heartbeats"))
        if not self._cacher.ready:
            await abort(context, errors.not_synced("the watch cache is being filled"))
        nodes = self._cacher.of(resources.NODES)
        peer: Peer | None = None
        try:
            async for request in request_iterator:
                size = len(nodes.entries)
                answer = await self._heartbeats.answer(node, size, self._catch_up)
                response = pb.HeartbeatResponse(
                    accepted=answer.accepted,
                    lease_interval_seconds=answer.lease_interval,
                    leader=answer.leader,
                    keepalive_seconds=KEEPALIVE if size > LARGE_CLUSTER_SIZE else 0,
                )
                if answer.datagrams and (peer := peer or self._datagrams.add(node)):
                    response.datagrams.id, response.datagrams.key = peer.session.id, peer.session.key
                if peer is not None:
                    peer.sequence = max(peer.sequence, request.datagram_sequence)
                yield response
        finally:
            if peer is not None:
                self._datagrams.remove(peer)
