"""Serves ports of pods or of Services on the node's loopback addresses, by relaying. Reads a `RelaySource`.

The packet filter could do it only with `route_localnet`, which opens what listens on loopback to the neighbours, and
not at all for IPv6. A socket also cannot take a port that a program of the host listens on. The pod sees the node as
its client, and connections end when the agent restarts.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Collection, Sequence

from kybern.key import Key
from kybern.tasks import spawn
from node.network.problems import ObjectProblems
from node.proxy.loopback_relays import MAX_PORTS_PER_OBJECT, Relay, RelaySource

log = logging.getLogger(__name__)

# Each takes file descriptors of the agent.
MAX_PORTS = 512
MAX_CONNECTIONS = 1024
# After a port that something else listens on.
RETRY_INTERVAL = 30.0
_CONNECT_TIMEOUT = 10.0
_UDP_IDLE_TIMEOUT = 30.0
_CHUNK_BYTES = 64 * 1024


class LoopbackPorts:
    """Relays ports of the node's loopback addresses to pods or Services. Run it in a task.

    `reserved` holds the protocols and ports that no object may take.
    """

    def __init__(self, source: RelaySource, problems: ObjectProblems, reserved: Collection[tuple[str, int]]) -> None:
        self._source = source
        self._problems = problems
        self._reserved = reserved
        self._reported: set[Key] = set()
        self._serving: dict[Key, dict[Relay, asyncio.Task[None]]] = {}
        self._changed: set[Key] = set()
        self._incomplete: set[Key] = set()
        self._connections = 0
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
                for key in keys:
                    await self._close(key, keep=self._desired(key))
                # The oldest object goes first, so that every node gives a port to the same Service.
                for key in sorted(keys, key=self._seniority):
                    self._open(key)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_INTERVAL if self._incomplete else None):
                        await self._wake.wait()
        finally:
            for key in list(self._serving):
                await self._close(key, keep=())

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

    async def _close(self, key: Key, keep: Collection[Relay]) -> None:
        serving = self._serving.get(key, {})
        tasks = [serving.pop(relay) for relay in list(serving) if relay not in keep]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        if not serving:
            self._serving.pop(key, None)

    def _open(self, key: Key) -> None:
        request = self._source.request(key)
        self._reported.discard(key)
        if request is None:
            return
        problem = ""
        for index, relay in enumerate(self._desired(key)):
            if relay in self._serving.get(key, ()):
                continue
            if index < MAX_PORTS_PER_OBJECT:
                reason = relay.refusal or self._start(key, relay)
            else:
                reason = f"a {self._source.kind} may have {MAX_PORTS_PER_OBJECT}"
            if reason and relay.explicit and not problem:
                host, port = relay.address
                problem = f"{self._source.field} {port}/{relay.protocol.upper()} is not served on {host}: {reason}"
                self._reported.add(key)
        self._problems.report("loopback", request.about, problem)

    def _start(self, key: Key, relay: Relay) -> str:
        """Listen; returns why that is not possible."""
        if (relay.protocol, relay.address[1]) in self._reserved:
            return "the node uses that port itself"
        if sum(map(len, self._serving.values())) >= MAX_PORTS:
            self._incomplete.add(key)
            return f"a node may have {MAX_PORTS}"
        try:
            listener = _bind(relay)
        except OSError as error:
            self._incomplete.add(key)
            return str(error.strerror).lower()
        serve = self._serve_tcp if relay.protocol == "tcp" else self._serve_udp
        task = self._serving.setdefault(key, {})[relay] = spawn(serve(listener, relay.target), name="loopback-port")
        task.add_done_callback(lambda _: listener.close())
        return ""

    def _count(self, connection: asyncio.Task[None], sock: socket.socket) -> None:
        def closed(_: object) -> None:
            self._connections -= 1
            sock.close()

        self._connections += 1
        connection.add_done_callback(closed)

    async def _serve_tcp(self, listener: socket.socket, target: tuple[str, int]) -> None:
        async with asyncio.TaskGroup() as connections:
            while True:
                try:
                    client, _ = await asyncio.get_running_loop().sock_accept(listener)
                except OSError as error:
                    log.warning("a connection to a host port cannot be accepted: %s", error)
                    await asyncio.sleep(1)
                    continue
                if self._connections < MAX_CONNECTIONS:
                    self._count(connections.create_task(_relay_stream(client, target)), client)
                else:
                    client.close()

    async def _serve_udp(self, listener: socket.socket, target: tuple[str, int]) -> None:
        flows: dict[object, socket.socket] = {}
        async with asyncio.TaskGroup() as replies:
            while True:
                await _readable(listener)
                with contextlib.suppress(OSError):
                    data, client = listener.recvfrom(_CHUNK_BYTES)
                    if client not in flows and self._connections < MAX_CONNECTIONS:
                        flow = flows[client] = _socket(target[0], socket.SOCK_DGRAM)
                        task = replies.create_task(_relay_replies(flow, listener, client))
                        task.add_done_callback(lambda _, client=client: flows.pop(client))  # type: ignore[misc]
                        self._count(task, flow)
                        flow.connect(target)
                    if client in flows:
                        flows[client].send(data)


def _socket(host: str, kind: int) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, kind | socket.SOCK_NONBLOCK)


def _bind(relay: Relay) -> socket.socket:
    stream = relay.protocol == "tcp"
    listener = _socket(relay.address[0], socket.SOCK_STREAM if stream else socket.SOCK_DGRAM)
    try:
        # With UDP the option would share the port with its present owner.
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, stream)
        listener.bind(relay.address)
        if stream:
            listener.listen(MAX_CONNECTIONS)
    except OSError:
        listener.close()
        raise
    return listener


async def _readable(sock: socket.socket) -> None:
    """Uvloop has no `sock_recvfrom`."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(sock.fileno(), ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(sock.fileno())


async def _relay_replies(flow: socket.socket, listener: socket.socket, client: tuple[str, int]) -> None:
    with contextlib.suppress(OSError):
        while True:
            async with asyncio.timeout(_UDP_IDLE_TIMEOUT):
                await _readable(flow)
            with contextlib.suppress(BlockingIOError):
                listener.sendto(flow.recv(_CHUNK_BYTES), client)


async def _relay_stream(client: socket.socket, target: tuple[str, int]) -> None:
    try:
        with _socket(target[0], socket.SOCK_STREAM) as server:
            async with asyncio.timeout(_CONNECT_TIMEOUT):
                await asyncio.get_running_loop().sock_connect(server, target)
            async with asyncio.TaskGroup() as directions:
                directions.create_task(_copy(client, server))
                directions.create_task(_copy(server, client))
    except* OSError as failures:
        log.debug("a connection to %s:%d ended early: %s", *target, failures.exceptions[0])


async def _copy(source: socket.socket, sink: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    while data := await loop.sock_recv(source, _CHUNK_BYTES):
        await loop.sock_sendall(sink, data)
        # Neither call waits while there is data and room, and the agent has other work.
        await asyncio.sleep(0)
    sink.shutdown(socket.SHUT_WR)
