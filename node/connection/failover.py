"""Keeps one stream to a master that answers. A stream is given up only when it ends, or another has proved better."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable, Sequence

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.backoff import Backoff
from kybern.config.models import Tls
from kybern.daemon import StartupError
from kybern.timing import Timing
from node.connection.stream import MasterStream, State

log = logging.getLogger(__name__)

# Seconds that one master has to answer before the next is asked too.
_HEAD_START = 0.25
# Seconds for the TCP and TLS handshakes, and for the first answer, which a starting master holds back.
_CONNECT_TIMEOUT = 3.0
_ANSWER_TIMEOUT = 60.0
# A stream that has lasted so many seconds was no failed attempt.
_STABLE = 10.0


class Failover:
    """`stream` is the one in use."""

    def __init__(
        self, addresses: Sequence[str], tls: Tls, registration: Callable[[], str], on_tunnel: Callable[[str, str], None]
    ) -> None:
        self._addresses, self._tls = list(addresses), tls
        self._registration, self._on_tunnel = registration, on_tunnel
        self.stream: MasterStream | None = None
        # What a master has said last; it outlasts the stream, since it says when to connect again.
        self.timing: Timing | None = None
        # Set while the node has to renew its Lease, because its heartbeats reach no node controller.
        self.uncounted = asyncio.Event()
        # Why the last attempt has failed.
        self.error = "no answer"
        # Whether the master in use answers heartbeats, but fails calls.
        self.doubted = False
        # Called with each stream that is taken into use.
        self.on_stream: Callable[[MasterStream], None] = lambda stream: None
        self._changed = asyncio.Event()
        self._backoff = Backoff(base=0.2, cap=2.0, jitter=0.5)
        self._adopted_at = 0.0
        self._open: set[MasterStream] = set()

    @property
    def usable(self) -> bool:
        """Whether calls have somewhere to go."""
        return self.stream is not None and self.stream.state is not State.ENDED

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition on this object or its streams."""
        while not condition():
            await self._changed.wait()

    def learn(self, addresses: Sequence[str]) -> None:
        """These are all masters."""
        self._addresses = list(addresses)
        self._notify()

    def doubt(self, stream: MasterStream, doubted: bool) -> None:
        """A call on this stream's connection has failed in a way that another master may not, or has worked."""
        if stream is self.stream and doubted != self.doubted:
            self.doubted = doubted
            self._notify()

    def _notify(self) -> None:
        if self.stream is not None:
            self.timing = self.stream.timing
        if self.stream is not None and not self.stream.counted:
            self.uncounted.set()
        else:
            self.uncounted.clear()
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    def _wants(self, address: str = "") -> bool:
        """Whether a new stream to this master, or to any, might be better."""
        stream = self.stream
        if stream is None or stream.state in (State.SILENT, State.ENDED):
            return True
        return (stream.state is State.LATE or self.doubted) and address != stream.master.address

    async def run(self) -> None:
        """Stay connected until cancelled."""
        try:
            async with asyncio.TaskGroup() as self._tasks:
                while True:
                    await self.until(self._wants)
                    addresses, stream = self._addresses, self.stream
                    attempts = self._search()
                    await self.until(
                        lambda: not self._wants() or self._addresses != addresses or self.stream is not stream  # noqa: B023 - awaited here
                    )
                    for attempt in attempts:
                        attempt.cancel()
        finally:
            for stream in list(self._open):
                await stream.close()

    @property
    def _window(self) -> float:
        return self.timing.reconnect_window if self.timing is not None else 0.0

    def _search(self) -> list[asyncio.Task[None]]:
        # All nodes of a master lose it together. They spread over the window, and over the other masters.
        delay = random.uniform(0, self._window)  # noqa: S311
        order = random.sample(self._addresses, len(self._addresses))
        if self.stream is not None:
            order.sort(key=self.stream.master.address.__eq__)
            if asyncio.get_running_loop().time() - self._adopted_at < _STABLE:
                delay += self._backoff.next()
            else:
                self._backoff.reset()
        step = _HEAD_START + self._window / 4
        return [self._tasks.create_task(self._try(address, delay + n * step)) for n, address in enumerate(order)]

    async def _try(self, address: str, delay: float) -> None:
        backoff = Backoff(base=0.2, cap=2.0, jitter=0.5)
        while True:
            await asyncio.sleep(delay)
            await self.until(lambda: self._wants(address))
            delay = max(backoff.next(), self._window)
            try:
                await self._attempt(address)
            except (StatusError, StartupError) as error:
                if not self.usable and str(error) != self.error and backoff.failures == 3:
                    log.warning("cannot connect to the master %s: %s", address, error)
                self.error = str(error)

    async def _attempt(self, address: str) -> None:
        stream = MasterStream(
            address,
            self._tls,
            connect_timeout=_CONNECT_TIMEOUT + self._window,
            registration=self._registration,
            changed=self._notify,
            on_tunnel=self._on_tunnel,
        )
        self._open.add(stream)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_ANSWER_TIMEOUT + self._window):
                    await self.until(lambda: stream.state is not State.WAITING)
            if stream.state is not State.ON_TIME:
                raise stream.error if stream.state is State.ENDED else errors.unavailable("it is not ready")
            if self._wants(address):
                self._adopt(stream)
        finally:
            if stream is not self.stream:
                self._retire(stream, 0.0)

    def _adopt(self, stream: MasterStream) -> None:
        log.info("connected to the master %s", stream.master.address)
        self.on_stream(stream)
        old, self.stream = self.stream, stream
        self.doubted, self._adopted_at = False, asyncio.get_running_loop().time()
        if old is not None:
            # Writes that are under way may still succeed.
            self._retire(old, old.timing.heartbeat_interval if old.timing is not None else 0.0)
        self._notify()

    def _retire(self, stream: MasterStream, after: float) -> None:
        async def close() -> None:
            await asyncio.sleep(after)
            await stream.close()
            self._open.discard(stream)

        stream.end()
        # While the group is cancelled it takes no tasks, and `run` closes what is open.
        closing = close()
        try:
            self._tasks.create_task(closing, name="close-master-stream")
        except RuntimeError:
            closing.close()
