"""Copies between ports on loopback addresses and their targets.

Listeners and connections are entries of an `FdStore`, and TCP data is spliced through pipes that are there too. So no
byte is ever in this process alone, and the next one that has the store goes on where this one stopped or was killed.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import logging
import os
import secrets
import socket
import termios
from collections.abc import Coroutine, Iterator
from typing import Any, NamedTuple, cast

from kybern.tasks import spawn
from node.network.linux.fd_store import FdStore, Name, ready

log = logging.getLogger(__name__)

# The first words of names in the store. The group and the route follow, and two words that tell connections apart.
LISTENER = "relay"
_CONNECTION = "relayed"

# Each takes six file descriptors.
MAX_CONNECTIONS = 1024
_CONNECT_TIMEOUT = 10.0
_UDP_IDLE_TIMEOUT = 30.0
_CHUNK_BYTES = 64 * 1024

_Address = tuple[str, int]


class Route(NamedTuple):
    """A port on a loopback address, and where it leads."""

    protocol: str
    host: str
    port: int
    target_host: str
    target_port: int


class Relaying:
    """Serves one group of routes."""

    def __init__(self, store: FdStore, group: str) -> None:
        self._store = store
        self._group = group
        self._listening: dict[Route, asyncio.Task[None]] = {}
        self._connections: dict[Name, asyncio.Task[None]] = {}

    def stored(self) -> list[Route]:
        """The routes that have a listener in the store, served or not."""
        return [Route._make(name[2:]) for name in self._store.names(LISTENER, self._group)]

    def open(self, route: Route) -> None:
        """Serve a route, with the listener and the connections that the store has for it, if any.

        Raises:
            OSError: when its port is taken.
        """
        name = (LISTENER, self._group, *route)
        if route in self._listening:
            return
        if not self._store.get(name):
            self._store.put(name, _bind(route).detach())
        serve = self._serve_tcp if route.protocol == "tcp" else self._serve_udp
        self._listening[route] = spawn(serve(route, *self._store.get(name)), name="loopback-port")
        for connection in self._store.names(_CONNECTION, self._group, *route):
            self._resume(route, connection)

    async def close(self, routes: list[Route]) -> None:
        """End routes with their connections, and free their ports."""
        if not routes:
            return
        await self._cancel(routes)
        for route in routes:
            for name in self._store.names(_CONNECTION, self._group, *route):
                self._end(name)
            self._store.drop((LISTENER, self._group, *route))
        self._store.flush()

    async def stop(self) -> None:
        """Stop serving, and leave everything in the store."""
        await self._cancel(list(self._listening))

    async def _cancel(self, routes: list[Route]) -> None:
        tasks = [self._listening.pop(route) for route in routes if route in self._listening]
        chosen: set[Name] = set(routes)
        tasks += [self._connections.pop(name) for name in list(self._connections) if name[2:-2] in chosen]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    async def _serve_tcp(self, route: Route, listener: int) -> None:
        with _borrowed(listener) as listening:
            while True:
                await ready(listener)
                try:
                    self._accept(route, listening)
                except BlockingIOError:
                    continue
                except OSError as error:
                    log.warning("a connection to a host port cannot be accepted: %s", error)
                    await asyncio.sleep(1)

    def _accept(self, route: Route, listener: socket.socket) -> None:
        # Not by the client's port, which may be used again before its last connection has ended here.
        name = (_CONNECTION, self._group, *route, secrets.token_hex(8), 0)
        with contextlib.ExitStack() as undo:
            # Made first: the connection would end with this process between being accepted and being stored.
            server = undo.enter_context(_socket(route.target_host, socket.SOCK_STREAM))
            pipes: list[int] = []
            for _ in range(2):
                for end in os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC):
                    pipes.append(end)
                    undo.callback(os.close, end)
            client, _ = listener.accept()
            undo.enter_context(client)
            if len(self._connections) >= MAX_CONNECTIONS:
                return
            undo.pop_all()
        self._store.put(name, client.detach(), server.detach(), *pipes)
        self._resume(route, name)

    async def _serve_udp(self, route: Route, listener: int) -> None:
        with _borrowed(listener) as listening:
            while True:
                await ready(listener)
                with contextlib.suppress(OSError):
                    data, client = listening.recvfrom(_CHUNK_BYTES)
                    name: Name = (_CONNECTION, self._group, *route, *client[:2])
                    if name not in self._connections and len(self._connections) < MAX_CONNECTIONS:
                        with _socket(route.target_host, socket.SOCK_DGRAM) as flow:
                            flow.connect((route.target_host, route.target_port))
                            self._store.put(name, flow.detach())
                        self._resume(route, name)
                    if name in self._connections:
                        os.write(self._store.get(name)[0], data)

    def _resume(self, route: Route, name: Name) -> None:
        async def run() -> None:
            work: Coroutine[Any, Any, None]
            if route.protocol == "tcp":
                work = _relay_stream((route.target_host, route.target_port), *self._store.get(name))
            else:
                (listener,), (flow,) = self._store.get((LISTENER, self._group, *route)), self._store.get(name)
                work = _relay_replies(flow, listener, cast(_Address, name[-2:]))
            await work
            # Not when it is cancelled: then it is for the next process.
            del self._connections[name]
            self._end(name)

        self._connections[name] = spawn(run(), name="loopback-connection")

    def _end(self, name: Name) -> None:
        # Closing would tell the peers nothing while the store's queue has the sockets. After a kill, the next process
        # may find them there: it reads the end of a stream, but a UDP socket that is shut down never comes to one.
        for descriptor in self._store.get(name)[:2]:
            with _borrowed(descriptor) as sock, contextlib.suppress(OSError):
                if sock.type == socket.SOCK_STREAM:
                    sock.shutdown(socket.SHUT_RDWR)
        self._store.drop(name)


@contextlib.contextmanager
def _borrowed(descriptor: int) -> Iterator[socket.socket]:
    sock = socket.socket(fileno=descriptor)
    try:
        sock.setblocking(False)
        yield sock
    finally:
        sock.detach()


def _socket(host: str, kind: int) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, kind | socket.SOCK_NONBLOCK)


def _bind(route: Route) -> socket.socket:
    stream = route.protocol == "tcp"
    listener = _socket(route.host, socket.SOCK_STREAM if stream else socket.SOCK_DGRAM)
    try:
        # With UDP the option would share the port with its present owner.
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, stream)
        listener.bind((route.host, route.port))
        if stream:
            listener.listen(MAX_CONNECTIONS)
    except OSError:
        listener.close()
        raise
    return listener


async def _relay_replies(flow: int, listener: int, client: _Address) -> None:
    with _borrowed(listener) as listening, contextlib.suppress(OSError):
        while True:
            async with asyncio.timeout(_UDP_IDLE_TIMEOUT):
                await ready(flow)
            with contextlib.suppress(BlockingIOError):
                listening.sendto(os.read(flow, _CHUNK_BYTES), client)


async def _relay_stream(target: _Address, client: int, server: int, *pipes: int) -> None:
    try:
        await _connect(server, target)
        async with asyncio.TaskGroup() as directions:
            directions.create_task(_copy(client, server, *pipes[:2]))
            directions.create_task(_copy(server, client, *pipes[2:]))
    except* OSError as failures:
        log.debug("a connection to %s:%d ended early: %s", *target, failures.exceptions[0])


async def _connect(server: int, target: _Address) -> None:
    """Connect, unless an earlier process has. A failure shows when the socket is read."""
    with _borrowed(server) as sock:
        # Only a socket that has never connected has no port.
        if not sock.getsockname()[1]:
            with contextlib.suppress(BlockingIOError):
                sock.connect(target)
            async with asyncio.timeout(_CONNECT_TIMEOUT):
                await ready(server, to_write=True)


async def _copy(source: int, sink: int, pipe_out: int, pipe_in: int) -> None:
    with _borrowed(sink) as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while True:
            # The pipe comes first, since an earlier process may have left something in it.
            while _has_data(pipe_out):
                try:
                    os.splice(pipe_out, sink, _CHUNK_BYTES, flags=os.SPLICE_F_NONBLOCK)
                except BlockingIOError:
                    await ready(sink, to_write=True)
            await ready(source)
            with contextlib.suppress(BlockingIOError):
                if not _fill(pipe_in, source):
                    break
        # An earlier process may have done so, and the other direction may still have data.
        with contextlib.suppress(OSError):
            sock.shutdown(socket.SHUT_WR)


def _fill(pipe: int, source: int) -> bool:
    """Move data into an empty pipe; returns False at the end of the stream."""
    with contextlib.suppress(BlockingIOError):
        if os.splice(source, pipe, _CHUNK_BYTES, flags=os.SPLICE_F_NONBLOCK):
            return True
    # Splicing stops for good at urgent data, which only a read skips.
    return os.write(pipe, os.read(source, 1)) > 0


def _has_data(pipe: int) -> bool:
    return any(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)))
