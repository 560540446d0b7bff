"""Serves kybern.v1.HeartbeatRelay: hands the heartbeats that this master has heard to the leader."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import grpc.aio
from typing_extensions import override

from kybern.api import errors
from kybern.pb.v1 import heartbeats_pb2 as pb
from kybern.pb.v1 import heartbeats_pb2_grpc
from kybern.pki import GROUP_MASTERS
from kybern.rpc.credentials import peer_identity
from kybern.rpc.errors import abort
from master.heartbeats import Heartbeats

SERVICE_NAME = pb.DESCRIPTOR.services_by_name["HeartbeatRelay"].full_name


class HeartbeatRelayServicer(heartbeats_pb2_grpc.HeartbeatRelayServicer):
    """For masters only: whoever collects reports stops the nodes from renewing their Leases."""

    def __init__(self, heartbeats: Heartbeats) -> None:
        self._heartbeats = heartbeats

    @override
    async def Collect(
        self, request_iterator: AsyncIterator[pb.CollectRequest], context: grpc.aio.ServicerContext[Any, Any]
    ) -> AsyncIterator[pb.HeartbeatReport]:
        if GROUP_MASTERS not in peer_identity(context).groups:
            await abort(context, errors.StatusError(403, errors.Reason.FORBIDDEN, "only a master collects heartbeats"))
        reports = self._heartbeats.reports()
        async for _ in request_iterator:
            yield pb.HeartbeatReport(ages=next(reports))
