"""Collects the heartbeats that other masters have heard, over kybern.v1.HeartbeatRelay."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from dataclasses import dataclass

import grpc.aio

from kybern.api import errors
from kybern.config.addresses import split
from kybern.config.models import Tls
from kybern.daemon import StartupError
from kybern.pb.v1 import heartbeats_pb2 as pb
from kybern.pb.v1 import heartbeats_pb2_grpc
from kybern.rpc.credentials import FIXED_WINDOW_OPTIONS, open_channel
from kybern.rpc.errors import from_rpc
from kybern.rpc.streams import send


@dataclass(frozen=True)
class Relay:
    """`known` are gRPC addresses of API servers; `own_host` is that of the one in this process, if there is one."""

    tls: Tls
    known: Sequence[str]
    own_host: str = ""

    def addresses(self, hosts: Iterable[str]) -> set[str]:
        """Whom to ask, given the hosts of all masters. Like nodes, it expects them on the ports that it knows."""
        ports = {split(address)[1] for address in self.known}
        others = [f"[{host}]" if ":" in host else host for host in hosts if host != self.own_host]
        return {f"{host}:{port}" for host in others for port in ports}.union(() if self.own_host else self.known)

    async def reports(self, address: str) -> AsyncGenerator[Mapping[str, float]]:
        """A master's `Heartbeats.reports`, each asked for when it is awaited.

        Raises:
            StatusError: when the stream ends.
        """
        try:
            async with open_channel(address, self.tls, [*FIXED_WINDOW_OPTIONS]) as channel:
                stub: heartbeats_pb2_grpc.HeartbeatRelayAsyncStub = heartbeats_pb2_grpc.HeartbeatRelayStub(channel)
                call = stub.Collect()
                while True:
                    # If the call has ended, reading says why.
                    await send(call, pb.CollectRequest())
                    if not isinstance(report := await call.read(), pb.HeartbeatReport):
                        raise errors.unavailable("the API server has ended the stream")
                    yield report.ages
        except grpc.aio.AioRpcError as error:
            raise from_rpc(error) from error
        except (grpc.aio.UsageError, StartupError) as error:
            raise errors.unavailable(str(error)) from error
