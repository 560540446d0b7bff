"""Connections to the store's members, and failover between them.

A stopped or partitioned member neither responds nor refuses, and its kernel may keep acknowledging packets. So a member
with pending calls is probed once a second, and the calls fail over as soon as a probe times out.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Sequence
from typing import Any, TypeVar

import grpc
import grpc.aio

from kybern.config.models import Tls
from kybern.daemon import StartupError
from kybern.pb.etcd import kv_pb2
from kybern.rpc.connections import PATIENT_OPTIONS
from kybern.rpc.credentials import FIXED_WINDOW_OPTIONS, channel_credentials, open_channel
from kybern.tasks import spawn, spawn_supervised, stop
from kybern.tls import Stamp, stamp

log = logging.getLogger(__name__)

T = TypeVar("T")

# Connect timeout, probe timeout and probe interval, in seconds.
CONNECT_TIMEOUT = 1.0
PROBE_TIMEOUT = 1.0
PROBE_INTERVAL = 1.0
# Answers to a call that is made once in that interval may be this much further apart, and still save the probe.
_PROBE_SLACK = 0.05

_CHANNEL_OPTIONS: list[tuple[str, Any]] = [
    # Lists and event batches can be large; the store limits request sizes.
    ("grpc.max_receive_message_length", -1),
    # etcd ends connections that ping more often than every five seconds.
    ("grpc.keepalive_time_ms", 6_000),
    # The probes notice a member that hangs.
    *PATIENT_OPTIONS,
    *FIXED_WINDOW_OPTIONS,
]
# An empty serializable read: only checks that the member is alive.
_PROBE = kv_pb2.RangeRequest(key=b"\0", count_only=True, serializable=True)


class EndpointFailedError(Exception):
    """The member cannot be reached or has stopped answering. `sent` is False when nothing can have reached it."""

    def __init__(self, address: str, reason: str, *, sent: bool = True) -> None:
        super().__init__(f"{address}: {reason}")
        self.sent = sent


class Endpoint:
    """One member: its connection, and whether it answers."""

    def __init__(self, address: str, tls: Tls) -> None:
        self.address = address
        self.probe_timeout = PROBE_TIMEOUT
        self._tls = tls
        # State of the certificate files at connection time.
        self._stamp: Stamp = ()
        self._channel: grpc.aio.Channel | None = None
        self._users = 0
        # Loop time before which no probe is needed.
        self._alive_until = 0.0
        self._monitor: asyncio.Task[None] | None = None
        self._failed = asyncio.Event()

    @property
    def channel(self) -> grpc.aio.Channel:
        """The connection, made when it is first needed."""
        if self._channel is None:
            self._stamp = stamp(self._tls)
            self._channel = open_channel(self.address, self._tls, _CHANNEL_OPTIONS)
        return self._channel

    async def connect(self) -> None:
        """Wait until there is a connection.

        Raises:
            EndpointFailedError: when there is none in time.
        """
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                await self.channel.channel_ready()
        except StartupError as error:
            # The certificate files existed at startup; they may be mid-rotation.
            raise EndpointFailedError(self.address, str(error), sent=False) from error
        except (TimeoutError, grpc.aio.UsageError):
            # A usage error means that another task found the member dead and closed the channel.
            if self._channel is not None and stamp(self._tls) != self._stamp:
                # gRPC would keep retrying with a certificate that may have expired.
                self.fail()
            raise EndpointFailedError(self.address, "no connection", sent=False) from None

    async def run(self, work: Awaitable[T]) -> T:
        """Await a response from this member for as long as it is alive.

        Raises:
            EndpointFailedError: when the member stopped answering.
        """
        async with self.watched() as failed:
            task = asyncio.ensure_future(work)
            waiter = asyncio.ensure_future(failed.wait())
            try:
                await asyncio.wait((task, waiter), return_when=asyncio.FIRST_COMPLETED)
                # Closing the connection cancels what waits on it: that is not a cancellation of the caller.
                if not task.done() or task.cancelled():
                    raise EndpointFailedError(self.address, "it has stopped answering")
                return task.result()
            finally:
                waiter.cancel()
                if not task.done():
                    await stop(task, expected=(Exception,))
                elif not task.cancelled():
                    # Mark it retrieved, in case we were cancelled just as it failed.
                    task.exception()

    @contextlib.asynccontextmanager
    async def watched(self) -> AsyncIterator[asyncio.Event]:
        """Probe the member while in this context; the event is set if a probe fails."""
        failed = self._failed
        self._users += 1
        if self._monitor is None:
            self._monitor = spawn_supervised(self._probe, name="store-probe")
        try:
            yield failed
        finally:
            self._users -= 1
            if self._users == 0 and self._monitor is not None:
                self._monitor.cancel()
                self._monitor = None

    def heard(self) -> None:
        """Count a response as a successful probe."""
        self._alive_until = asyncio.get_running_loop().time() + PROBE_INTERVAL + _PROBE_SLACK

    def fail(self) -> None:
        """Make all pending calls fail over; the next call reconnects."""
        self._failed.set()
        self._failed = asyncio.Event()
        if self._monitor is not None:
            self._monitor.cancel()
            self._monitor = None
        if self._channel is not None:
            spawn(self._channel.close(None), name="store-channel-close")
            self._channel = None

    async def close(self) -> None:
        """Close the connection."""
        if self._monitor is not None:
            self._monitor.cancel()
            await asyncio.gather(self._monitor, return_exceptions=True)
            self._monitor = None
        if self._channel is not None:
            await self._channel.close(None)
            self._channel = None

    async def _probe(self) -> None:
        ask = self.channel.unary_unary(
            "/etcdserverpb.KV/Range",
            request_serializer=kv_pb2.RangeRequest.SerializeToString,
            response_deserializer=kv_pb2.RangeResponse.FromString,
        )
        while True:
            await asyncio.sleep(PROBE_INTERVAL)
            while (left := self._alive_until - asyncio.get_running_loop().time()) > 0:  # noqa: ASYNC110 - a deadline
                await asyncio.sleep(left)
            try:
                await ask(_PROBE, timeout=self.probe_timeout)
            except grpc.aio.AioRpcError as error:
                # Any response, even an error, shows that the member is alive.
                if error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                    continue
                log.debug("store member %s does not answer", self.address)
                self._monitor = None
                self.fail()
                return


class Endpoints:
    """All members; `current` is the one that is used until it fails.

    Raises:
        StartupError: when a file of `tls` cannot be read.
    """

    def __init__(self, addresses: Sequence[str], tls: Tls) -> None:
        if not addresses:
            raise ValueError("a store client needs the address of at least one member")
        # Fail now instead of on the first call.
        channel_credentials(tls)
        self._tls = tls
        self._all = [Endpoint(address, tls) for address in addresses]
        self._at = 0

    @property
    def current(self) -> Endpoint:
        """The member to use now."""
        return self._all[self._at]

    def next(self, bad: Endpoint) -> None:
        """Switch away from `bad`, unless another task already has."""
        if bad is self.current:
            self._at = (self._at + 1) % len(self._all)

    def learn(self, addresses: Sequence[str]) -> None:
        """Append members to the failover list.

        Members are never removed, since a watch may be using any of them. A former member costs an occasional attempt.
        """
        present = {endpoint.address for endpoint in self._all}
        new = [address for address in dict.fromkeys(addresses) if address not in present]
        if new:
            log.info("members of the store that the configuration does not name: %s", ", ".join(new))
            self._all += [Endpoint(address, self._tls) for address in new]

    def set_probe_timeout(self, seconds: float) -> None:
        """Set how long a member may be silent before its connection is given up."""
        for endpoint in self._all:
            endpoint.probe_timeout = seconds

    async def close(self) -> None:
        """Close all connections."""
        for endpoint in self._all:
            await endpoint.close()
