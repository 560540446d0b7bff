"""Sends a node's heartbeats to the master that accepts them (kybern.v1.Heartbeats), and finds that master."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol, runtime_checkable

import grpc.aio

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.client.heartbeat_datagrams import DatagramSender
from kybern.client.masters import RECONNECT_INTERVALS
from kybern.pb.v1 import heartbeats_pb2 as pb
from kybern.pb.v1 import heartbeats_pb2_grpc
from kybern.rpc.errors import from_rpc
from kybern.rpc.heartbeat_datagrams import Session
from kybern.rpc.streams import send

# In a large cluster, new streams and Lease writes from all nodes would keep an overloaded master overloaded. So there
# a heartbeat is given up, with its stream, only after so many timeouts: if it waits for the leader, if it waits for
# some master while another has refused, and if no master answers at all.
_LEADER_TIMEOUTS, _REFUSED_TIMEOUTS, _SILENT_TIMEOUTS = 4, 1, 15

_Outcome = pb.HeartbeatResponse | StatusError


class Stream(Protocol):
    """A stream of heartbeats to one master."""

    async def beat(self, patience: float) -> pb.HeartbeatResponse:
        """Send one and wait for its answer; a datagram counts as lost after `patience` seconds. Raises StatusError."""
        ...

    def close(self) -> None:
        """End the stream."""
        ...


# Waits until a master is connected, or raises StatusError; then gives a way to open a stream to each, by address.
Connected = Callable[[], Awaitable[Mapping[str, Callable[[], Stream]]]]


@runtime_checkable
class HeartbeatClient(Protocol):
    """A client whose masters may take heartbeats."""

    async def heartbeat_streams(self) -> Mapping[str, Callable[[], Stream]]:
        """See `Connected`."""
        ...


class GrpcStream:
    """A `Stream` on a channel to `address`. `keepalive` is told the seconds between pings that the master asks for."""

    def __init__(self, channel: grpc.aio.Channel, address: str, keepalive: Callable[[float], None]) -> None:
        stub: heartbeats_pb2_grpc.HeartbeatsAsyncStub = heartbeats_pb2_grpc.HeartbeatsStub(channel)
        self._call = stub.Send()
        self._address, self._keepalive = address, keepalive
        self._datagrams: DatagramSender | None = None
        # The last answer on the stream.
        self._response = pb.HeartbeatResponse()

    async def beat(self, patience: float) -> pb.HeartbeatResponse:
        """See `Stream`."""
        offered = self._response.HasField("datagrams") and not self._call.done()
        if offered and self._datagrams is not None and await self._datagrams.beat(patience):
            return self._response
        response = self._response = await self._ask()
        if response.HasField("datagrams") and self._datagrams is None:
            self._datagrams = DatagramSender(self._address, Session(response.datagrams.id, response.datagrams.key))
        if response.accepted:
            self._keepalive(response.keepalive_seconds)
        return response

    async def _ask(self) -> pb.HeartbeatResponse:
        request = pb.HeartbeatRequest(datagram_sequence=self._datagrams.sequence if self._datagrams else 0)
        try:
            # If the call has ended, reading says why.
            await send(self._call, request)
            response = await self._call.read()
        except grpc.aio.AioRpcError as error:
            raise from_rpc(error) from error
        except grpc.aio.UsageError as error:
            raise errors.unavailable(str(error)) from error
        if not isinstance(response, pb.HeartbeatResponse):
            raise errors.unavailable("the API server has ended the stream of heartbeats")
        return response

    def close(self) -> None:
        """End the stream."""
        self._call.cancel()
        if self._datagrams is not None:
            self._datagrams.close()


async def _beat(stream: Stream, patience: float) -> _Outcome:
    # No method: its traceback would form a cycle with the peer, and a call keeps a closed channel connected.
    try:
        return await stream.beat(patience)
    except StatusError as error:
        return error


class _Peer:
    """A stream with at most one heartbeat under way."""

    def __init__(self, address: str, stream: Stream, patience: float) -> None:
        self.address = address
        self._stream, self._patience = stream, patience
        self.leader = ""
        self.timeouts = 0
        self.pending = asyncio.ensure_future(_beat(self._stream, self._patience))

    def beat(self) -> None:
        # An answer that came late is dropped: it says nothing about who leads now.
        if self.pending.done():
            self.timeouts = 0
            self.pending = asyncio.ensure_future(_beat(self._stream, self._patience))

    @property
    def outcome(self) -> _Outcome | None:
        if not self.pending.done():
            return None
        # gRPC cancels the reader of a channel that is closed.
        return errors.unavailable("the connection is closed") if self.pending.cancelled() else self.pending.result()

    @property
    def accepted(self) -> pb.HeartbeatResponse | None:
        outcome = self.outcome
        return outcome if isinstance(outcome, pb.HeartbeatResponse) and outcome.accepted else None

    def close(self) -> None:
        self.pending.cancel()
        self._stream.close()


class HeartbeatSender:
    """Keeps one stream, to the master that accepted the last heartbeat. `timeout` is the wait for an answer."""

    def __init__(self, connected: Connected, timeout: float) -> None:
        self._connected = connected
        self._timeout = timeout
        self._current: _Peer | None = None
        # In a large cluster: the masters that have been asked and have not answered yet, and whether no other has.
        self._asked: dict[str, _Peer] = {}
        self._large = self._silence = False
        # In a large cluster: the loop time until which masters that are starting are left alone.
        self._retry_at = 0.0
        # What the last master that accepted a heartbeat has asked for; 0 before that.
        self.lease_interval = 0.0

    async def send(self) -> bool:
        """Send a heartbeat, one at a time; returns False if the node has to renew its Lease instead.

        Raises:
            StatusError: when no master is connected, or all are starting.
        """
        if (current := self._current) is not None:
            current.beat()
            await asyncio.wait([current.pending], timeout=self._timeout)
            if self._keep(current):
                return True
            current.timeouts += 1
            patience = _SILENT_TIMEOUTS if self._silence else _LEADER_TIMEOUTS
            if current.pending.done() or not self._large or current.timeouts > patience:
                self._close_current()
        return await self._ask_others()

    async def _ask_others(self) -> bool:
        loop = asyncio.get_running_loop()
        if loop.time() < self._retry_at:
            raise errors.not_synced("the masters are starting")
        streams = await self._connected()
        slow = self._current
        others = [self._ask(at, opener) for at, opener in streams.items() if slow is None or at != slow.address]
        for peer in self._asked.values():
            if peer not in others:
                peer.close()
        self._asked = {peer.address: peer for peer in others}
        await self._until_accepted(others)
        if any(self._keep(peer) for peer in others):
            return True
        outcomes = [peer.outcome for peer in others]
        self._silence = all(outcome is None for outcome in outcomes)
        self._drop_asked(_SILENT_TIMEOUTS if self._silence else _REFUSED_TIMEOUTS)
        if slow is None and self._asked:
            return True
        if slow is None:
            refusals = [outcome for outcome in outcomes if isinstance(outcome, StatusError) and outcome.not_synced]
            if refusals and len(refusals) == len(outcomes):
                if self._large:
                    self._retry_at = loop.time() + random.uniform(*RECONNECT_INTERVALS)  # noqa: S311
                raise refusals[0]
            return False
        if slow.pending.done():
            return self._keep(slow)
        # The heartbeat waits in the leader's process, which does not count its own lateness against nodes.
        same = (isinstance(o, pb.HeartbeatResponse) and o.leader and o.leader == slow.leader for o in outcomes)
        return self._silence or all(same)

    def _ask(self, address: str, opener: Callable[[], Stream]) -> _Peer:
        peer = self._asked.get(address)
        if peer is None or isinstance(peer.outcome, StatusError):
            return _Peer(address, opener(), self._timeout)
        peer.beat()
        return peer

    def _drop_asked(self, patience: int) -> None:
        """End the other streams, except those whose answer is worth waiting for."""
        for peer in list(self._asked.values()):
            peer.timeouts += 1
            if peer.pending.done() or not self._large or peer.timeouts > patience:
                self._asked.pop(peer.address).close()

    async def _until_accepted(self, peers: list[_Peer]) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout
        while (waiting := [p.pending for p in peers if not p.pending.done()]) and not any(p.accepted for p in peers):
            done, _ = await asyncio.wait(waiting, timeout=deadline - loop.time(), return_when=asyncio.FIRST_COMPLETED)
            if not done:
                return

    def _keep(self, peer: _Peer) -> bool:
        """Go on with a master if it has accepted the heartbeat (the result)."""
        if (response := peer.accepted) is None:
            return False
        if peer is not self._current:
            self._asked.pop(peer.address)
            self._close_current()
        self._drop_asked(0)
        self._large, self._silence = response.keepalive_seconds > 0, False
        self._current, peer.leader, self.lease_interval = peer, response.leader, response.lease_interval_seconds
        return True

    def close(self) -> None:
        """End the streams; the next heartbeat opens another."""
        self._drop_asked(0)
        self._close_current()

    def _close_current(self) -> None:
        if self._current is not None:
            self._current.close()
            self._current = None
