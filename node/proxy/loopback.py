"""Serves ports of pods or of Services on the node's loopback addresses, by relaying. Reads a `RelaySource`.

The packet filter could do it only with `route_localnet`, which opens what listens on loopback to the neighbours, and
not at all for IPv6. A socket also cannot take a port that a program of the host listens on. The pod sees the node as
its client.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection, Sequence

from kybern.key import Key
from node.network.linux.fd_store import FdStore
from node.network.problems import ObjectProblems
from node.proxy.loopback_relays import MAX_PORTS_PER_OBJECT, Relay, RelaySource
from node.proxy.relaying import Relaying, Route

# Each takes file descriptors of the agent.
MAX_PORTS = 512
# After a port that something else listens on.
RETRY_INTERVAL = 30.0


class LoopbackPorts:
    """Relays ports of the node's loopback addresses to pods or Services. Run it in a task.

    `reserved` holds the protocols and ports that no object may take. The sockets are in `store`, and stay there when
    the task ends.
    """

    def __init__(
        self,
        source: RelaySource,
        problems: ObjectProblems,
        reserved: Collection[tuple[str, int]],
        store: FdStore,
        was_in_use: Callable[[str, int], bool] = lambda _protocol, _port: False,
    ) -> None:
        """`was_in_use` says whether a program of the host had a port just now. It must be able to bind that again."""
        self._was_in_use = was_in_use
        self._relaying = Relaying(store, source.kind)
        self._source = source
        self._problems = problems
        self._reserved = reserved
        self._reported: set[Key] = set()
        self._serving: dict[Key, set[Route]] = {}
        self._changed: set[Key] = set()
        self._incomplete: set[Key] = set()
        self._wake = asyncio.Event()
        source.on_change(self._on_change)

    async def run(self) -> None:
        """Serve until cancelled."""
        self._changed.update(await self._source.keys())
        try:
            while True:
                self._wake.clear()
                keys, self._changed, self._incomplete = self._changed | self._incomplete, set(), set()
                # All close first: a port may pass from one pod to another.
                await self._relaying.close(self._release(keys))
                # The oldest object goes first, so that every node gives a port to the same Service.
                for key in sorted(keys, key=self._seniority):
                    self._open(key)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_INTERVAL if self._incomplete else None):
                        await self._wake.wait()
        finally:
            self._serving.clear()
            await self._relaying.stop()

    async def free(self) -> None:
        """Close all ports and their connections. `run` must have ended."""
        await self._relaying.close(self._relaying.stored())

    def _on_change(self, key: Key) -> None:
        if key in self._serving or key in self._reported or self._desired(key):
            self._changed.add(key)
            self._wake.set()

    def _desired(self, key: Key) -> Sequence[Relay]:
        request = self._source.request(key)
        return () if request is None else request.relays[: MAX_PORTS_PER_OBJECT + 1]

    def _seniority(self, key: Key) -> tuple[float, Key]:
        request = self._source.request(key)
        created = None if request is None else request.about.metadata.creation_timestamp
        return 0.0 if created is None else created.timestamp(), key

    def _routes(self, key: Key) -> set[Route]:
        """The routes that an object wants and may have."""
        allowed = (relay for relay in self._desired(key)[:MAX_PORTS_PER_OBJECT] if not self._refusal(relay))
        return set(map(_route_of, allowed))

    def _refusal(self, relay: Relay) -> str:
        reserved = (relay.protocol, relay.address[1]) in self._reserved
        return relay.refusal or ("the node uses that port itself" if reserved else "")

    def _release(self, keys: Collection[Key]) -> list[Route]:
        """Forget the routes that these objects should not have. Returns them, and those left by an earlier process."""
        wanted: set[Route] = set()
        for key in keys:
            wanted |= (routes := self._routes(key))
            if kept := self._serving.pop(key, set()) & routes:
                self._serving[key] = kept
        wanted = wanted.union(*self._serving.values())
        return [route for route in self._relaying.stored() if route not in wanted]

    def _open(self, key: Key) -> None:
        request = self._source.request(key)
        self._reported.discard(key)
        if request is None:
            return
        problem = ""
        for index, relay in enumerate(self._desired(key)):
            if _route_of(relay) in self._serving.get(key, ()):
                continue
            if index < MAX_PORTS_PER_OBJECT:
                reason = self._refusal(relay) or self._start(key, _route_of(relay))
            else:
                reason = f"a {self._source.kind} may have {MAX_PORTS_PER_OBJECT}"
            if reason and relay.explicit and not problem:
                host, port = relay.address
                problem = f"{self._source.field} {port}/{relay.protocol.upper()} is not served on {host}: {reason}"
                self._reported.add(key)
        self._problems.report("loopback", request.about, problem)

    def _start(self, key: Key, route: Route) -> str:
        """Listen; returns why that is not possible."""
        if sum(map(len, self._serving.values())) >= MAX_PORTS:
            self._incomplete.add(key)
            return f"a node may have {MAX_PORTS}"
        if self._was_in_use(route.protocol, route.port):
            self._incomplete.add(key)
            return "a program of the host has the port"
        try:
            self._relaying.open(route)
        except OSError as error:
            self._incomplete.add(key)
            return str(error.strerror).lower()
        self._serving.setdefault(key, set()).add(route)
        return ""


def _route_of(relay: Relay) -> Route:
    return Route(relay.protocol, *relay.address, *relay.target)
