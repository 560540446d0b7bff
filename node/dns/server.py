"""The cluster DNS server of a node: UDP and TCP on one address."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import struct
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import cast

from kybern.backoff import Backoff
from kybern.tasks import spawn
from node.dns import wire
from node.dns.records import Rcode
from node.dns.responder import Responder
from node.dns.upstream import TOTAL_TIMEOUT
from node.network.linux.fd_store import FdStore

log = logging.getLogger(__name__)

# Concurrent connections, and their idle timeout in seconds.
MAX_CONNECTIONS = 256
IDLE_TIMEOUT = 10.0
# Maximum UDP queries waiting for an upstream server; more are refused.
MAX_WAITING = 4000
# The same for one client address, so that one pod cannot use up what all share.
MAX_CLIENT_CONNECTIONS = 64
MAX_CLIENT_WAITING = 250

# The first word of the sockets' name in the store.
_STORED = "dns"
# linux/in.h: bind before the address is on an interface (the bridge may be made later than this server).
_IP_FREEBIND = 15
# Bursts of questions wait here while the loop does something else.
_RECEIVE_BUFFER = 1 << 20


class DnsServer:
    """Answers the DNS queries of pods. Run it in a task; `ready` is set once the server answers.

    Its sockets are taken from `store` if they are there, and are left there.
    """

    def __init__(self, responder: Responder, host: str, port: int = 53, store: FdStore | None = None) -> None:
        self._store = store
        # Stops reading queries and accepting connections.
        self._listening = contextlib.ExitStack()
        self._streams: set[asyncio.Task[None]] = set()
        self.ready = asyncio.Event()
        # Why it does not listen; empty when it does.
        self.problem = ""
        self._responder = responder
        self._host = host
        self._port = port
        self._client_connections: Counter[str] = Counter()
        self._client_waiting: Counter[str] = Counter()
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self, prepared: Callable[[], Awaitable[None]] | None = None) -> None:
        """Serve until cancelled; a port that is taken is tried again. Queries wait in the kernel for `prepared`."""
        backoff = Backoff(base=0.5, cap=10.0)
        while True:
            try:
                udp, tcp = self._sockets()
            except OSError as error:
                self.problem = f"cluster DNS cannot listen on {self._host}:{self._port}: {error.strerror}"
                wait = backoff.next()
                log.warning(
                    "cannot serve DNS on %s:%d: %s; trying again in %.1f s", self._host, self._port, error, wait
                )
                await asyncio.sleep(wait)
                continue
            self.problem = ""
            with udp, tcp:
                if prepared is not None:
                    await prepared()
                await self._serve(udp, tcp)

    def stop_listening(self) -> None:
        """Leave new queries and connections to the next process that has the sockets."""
        self._listening.close()

    async def drain(self) -> None:
        """Wait for the answers to the queries that were read before `stop_listening`."""
        if pending := self._tasks | self._streams:
            await asyncio.wait(pending, timeout=TOTAL_TIMEOUT)

    async def _serve(self, udp: socket.socket, tcp: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        try:
            # The transport gets a copy, so that late answers can be sent when it is closed.
            transport, _ = await loop.create_datagram_endpoint(lambda: _Udp(self, udp), sock=udp.dup())
            self._listening.callback(transport.close)
            self._listening.callback((await asyncio.start_server(self._connected, sock=tcp.dup())).close)
            log.info("cluster DNS on %s:%d", self._host, self._port)
            self.ready.set()
            await loop.create_future()
        finally:
            self.ready.clear()
            self.stop_listening()
            for task in list(self._tasks):
                task.cancel()

    def _sockets(self) -> tuple[socket.socket, socket.socket]:
        if self._store is None:
            return self._bind()
        name = (_STORED, self._host, self._port)
        for other in self._store.names(_STORED):
            if other != name:
                self._store.drop(other)
        if not self._store.get(name):
            self._store.put(name, *(sock.detach() for sock in self._bind()))
        udp, tcp = (socket.socket(fileno=os.dup(descriptor)) for descriptor in self._store.get(name))
        udp.setblocking(False)
        tcp.setblocking(False)
        return udp, tcp

    def _bind(self) -> tuple[socket.socket, socket.socket]:
        udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        tcp = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        try:
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)
            for sock in (udp, tcp):
                sock.setblocking(False)
                sock.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
                sock.bind((self._host, self._port))
            tcp.listen(128)
        except OSError:
            udp.close()
            tcp.close()
            raise
        return udp, tcp

    # --- UDP

    def received(
        self, data: bytes, client: tuple[str, int], transport: asyncio.DatagramTransport, sock: socket.socket
    ) -> None:
        """Answer a packet, now or later."""
        answer = self._responder.answer_now(data, tcp=False, client=client[0])
        if isinstance(answer, bytes):
            transport.sendto(answer, client)
        elif answer is not None and (
            len(self._tasks) >= MAX_WAITING or self._client_waiting[client[0]] >= MAX_CLIENT_WAITING
        ):
            transport.sendto(wire.refuse(answer, Rcode.SERVFAIL), client)
        elif answer is not None:
            task = spawn(self._later(answer, client, transport, sock), name="dns-query")
            self._tasks.add(task)
            self._client_waiting[client[0]] += 1
            task.add_done_callback(self._tasks.discard)
            task.add_done_callback(lambda _: _count_down(self._client_waiting, client[0]))

    async def _later(
        self, query: wire.Query, client: tuple[str, int], transport: asyncio.DatagramTransport, sock: socket.socket
    ) -> None:
        answer = await self._answer(query, client[0], tcp=False)
        with contextlib.suppress(OSError):
            (sock if transport.is_closing() else transport).sendto(answer, client)

    async def _answer(self, query: wire.Query, client: str, *, tcp: bool) -> bytes:
        try:
            return await self._responder.answer_later(query, tcp=tcp, client=client)
        except Exception:
            log.exception("no answer for %s", ".".join(query.name))
            return wire.refuse(query, Rcode.SERVFAIL)

    # --- TCP

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client = (writer.get_extra_info("peername") or ("",))[0]
        if len(self._streams) >= MAX_CONNECTIONS or self._client_connections[client] >= MAX_CLIENT_CONNECTIONS:
            writer.close()
            return
        task = cast("asyncio.Task[None]", asyncio.current_task())
        self._streams.add(task)
        self._client_connections[client] += 1
        try:
            with contextlib.suppress(OSError, TimeoutError, asyncio.IncompleteReadError):
                await self._serve_connection(reader, writer, client)
        finally:
            self._streams.discard(task)
            _count_down(self._client_connections, client)
            writer.close()

    async def _serve_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, client: str) -> None:
        while True:
            async with asyncio.timeout(IDLE_TIMEOUT):
                (length,) = struct.unpack("!H", await reader.readexactly(2))
                data = await reader.readexactly(length)
            answer = self._responder.answer_now(data, tcp=True, client=client)
            if answer is None:
                return
            if isinstance(answer, wire.Query):
                answer = await self._answer(answer, client, tcp=True)
            writer.write(struct.pack("!H", len(answer)) + answer)
            async with asyncio.timeout(IDLE_TIMEOUT):
                await writer.drain()
            # Queries that are buffered already would be answered one after the other without a pause.
            await asyncio.sleep(0)


def _count_down(counts: Counter[str], client: str) -> None:
    counts[client] -= 1
    if not counts[client]:
        del counts[client]


class _Udp(asyncio.DatagramProtocol):
    def __init__(self, server: DnsServer, sock: socket.socket) -> None:
        self._sock = sock
        self._server = server
        self._transport: asyncio.DatagramTransport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        if self._transport is not None:
            try:
                self._server.received(data, addr, self._transport, self._sock)
            except Exception:
                # A packet must not end the server; that it can fail at all is a fault worth seeing.
                log.exception("a DNS packet of %d bytes from %s could not be answered", len(data), addr[0])
