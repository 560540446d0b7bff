"""The gRPC client's connections to the masters, and which of them to ask next."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import random
from collections.abc import Iterator, Sequence
from typing import Any

import grpc
import grpc.aio

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.config.models import Tls
from kybern.daemon import StartupError
from kybern.pb.v1 import objects_pb2_grpc
from kybern.rpc.credentials import open_channel
from kybern.tls import stamp

log = logging.getLogger(__name__)

# A stopped master's kernel still acknowledges packets, so only unanswered pings reveal a hang.
_KEEPALIVE = 1.0
_OPTIONS: list[tuple[str, Any]] = [
    # Also the socket's TCP_USER_TIMEOUT, so a write notices a master that is cut off however rare the pings are.
    ("grpc.keepalive_timeout_ms", 1_500),
    ("grpc.http2.ping_timeout_ms", 1_500),
    ("grpc.max_receive_message_length", 16 * 1024 * 1024),
]
# Seconds for finding a master that answers.
_CONNECT_TIMEOUT = 5.0
# How long a master that could not answer is tried last.
_COOLDOWN = 2.0


class Master:
    """One API server, pinged every `keepalive` seconds. `options` win over the channel's usual ones."""

    def __init__(self, address: str, tls: Tls, keepalive: float, options: Sequence[tuple[str, Any]] = ()) -> None:
        self.address = address
        self.stamp = stamp(tls)
        self.channel = open_channel(
            address, tls, [*_OPTIONS, ("grpc.keepalive_time_ms", round(1000 * keepalive)), *options]
        )
        self.replaced = False
        self.stub: objects_pb2_grpc.ObjectsAsyncStub = objects_pb2_grpc.ObjectsStub(self.channel)
        # Loop time until which others are preferred.
        self.cool_until = 0.0

    @property
    def connected(self) -> bool:
        """Whether calls may be in flight; does not trigger a connection."""
        return self.channel.get_state() is grpc.ChannelConnectivity.READY

    def state(self) -> grpc.ChannelConnectivity:
        """The connection state; connects if idle."""
        return self.channel.get_state(try_to_connect=True)

    @contextlib.contextmanager
    def closing_as_error(self) -> Iterator[None]:
        """Wrap the wait for a call: gRPC raises CancelledError in it when a replaced channel is closed.

        Raises:
            StatusError: 503 in that case.
        """
        try:
            yield
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if not self.replaced or task is None or task.cancelling():
                raise
            raise errors.unavailable(f"the connection to {self.address} has been replaced") from None


_States = Sequence[tuple[Master, grpc.ChannelConnectivity]]


class Masters:
    """All API servers, and which to ask next."""

    def __init__(self, addresses: Sequence[str], tls: Tls) -> None:
        if not addresses:
            raise ValueError("a client needs the address of at least one API server")
        self._configured = self._addresses = list(addresses)
        self._tls = tls
        self._masters: list[Master] = []
        # Whether the outage has been logged.
        self._away = False
        # Clients that start together do not begin with the same master.
        self._turn = itertools.count(random.randrange(len(addresses)))  # noqa: S311

    def __len__(self) -> int:
        return len(self._addresses)

    def _open(self, address: str) -> Master:
        return Master(address, self._tls, _KEEPALIVE)

    async def pick(self) -> Master:
        """A connected master.

        Raises:
            StatusError: 503 when there is none for some seconds.
        """
        if not self._masters:
            self._masters = [self._open(a) for a in self._addresses]
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT):
                while True:
                    # Read once, or we could wait for a change that happened between two reads.
                    states = [(m, m.state()) for m in self._masters]
                    if (master := self._next(states)) is not None:
                        return master
                    await _any_change(states)
        except TimeoutError:
            await self._renew()
            raise errors.unavailable(f"no API server can be reached ({', '.join(self._addresses)})") from None

    async def wait(self) -> Master:
        """Wait indefinitely for a connected master.

        All waiters wake together: a reconnecting node must not learn that its pods were deleted seconds before it
        learns that they left their Services.
        """
        while True:
            try:
                master = await self.pick()
            except StatusError as error:
                # A timeout may coincide with the connection that has just released the other waiters.
                if not self._away and all(m.state() is not grpc.ChannelConnectivity.READY for m in self._masters):
                    self._away = True
                    log.warning("%s; watches resume when one is", error)
                continue
            if self._away:
                self._away = False
                log.info("the API server %s is reachable again", master.address)
            return master

    async def _renew(self) -> None:
        """Recreate disconnected channels after a certificate rotation; gRPC would keep using the old one."""
        now = stamp(self._tls)
        old = [m for m in self._masters if m.stamp != now and m.state() is not grpc.ChannelConnectivity.READY]
        with contextlib.suppress(StartupError):  # in the middle of an exchange: again after the next attempt
            self._masters = [self._open(m.address) if m in old else m for m in self._masters]
            for master in old:
                await master.channel.close()

    async def learn(self, addresses: Sequence[str]) -> None:
        """Use these in addition to the configured masters, and drop any others that are disconnected."""
        self._addresses = list(dict.fromkeys([*self._configured, *addresses]))
        if not self._masters:
            return  # made when they are needed
        gone = [m for m in self._masters if m.address not in self._addresses and not m.connected]
        present = {m.address for m in self._masters}
        with contextlib.suppress(StartupError):  # in the middle of an exchange of the certificate: with the next ones
            new = [self._open(a) for a in self._addresses if a not in present]
            self._masters = [m for m in self._masters if m not in gone] + new
            for master in gone:
                await master.channel.close()

    def _next(self, states: _States) -> Master | None:
        now = asyncio.get_running_loop().time()
        connected = [m for m, state in states if state is grpc.ChannelConnectivity.READY]
        available = [m for m in connected if m.cool_until <= now] or connected
        return available[next(self._turn) % len(available)] if available else None

    async def connected(self) -> list[Master]:
        """All connected masters, once there is one. Raises like `pick`."""
        first = await self.pick()
        return [m for m in self._masters if m is first or m.connected]

    def failed(self, master: Master) -> None:
        """A master could not answer; prefer others for a while."""
        master.cool_until = asyncio.get_running_loop().time() + _COOLDOWN

    async def close(self) -> None:
        """Close the connections."""
        for master in self._masters:
            await master.channel.close()


async def _any_change(states: _States) -> None:
    """Wait until any connection changes state."""
    tasks = [asyncio.ensure_future(m.channel.wait_for_state_change(state)) for m, state in states]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
