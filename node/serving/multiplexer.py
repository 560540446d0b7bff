"""Shares one port between gRPC and HTTPS: masters call the agent where monitoring tools expect a kubelet.

A gRPC client offers only HTTP/2 in its TLS handshake; other clients also offer HTTP/1.1, or nothing. The connection is
relayed, still encrypted, to a Unix socket of the matching server, so each server checks certificates itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable
from functools import partial
from typing import cast

from kybern.daemon import StartupError
from kybern.rpc.server import HANDSHAKE_TIMEOUT, check_address
from kybern.tasks import spawn
from node.serving.alpn import offered

MAX_CONNECTIONS = 4096
# linux/in.h
_IP_FREEBIND = 15
_HANDSHAKE_RECORD = 22
_HEADER_BYTES = 5
_MAX_RECORD_BYTES = 16 * 1024


def _bind_freely(host: str, port: int) -> socket.socket:
    listening = socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        listening.bind((host, port))
    except OSError:
        listening.close()
        raise
    return listening


class _Side(asyncio.Protocol):
    """One of a relay's two connections. Streams would copy each byte three more times, which slows imports down."""

    transport: asyncio.Transport

    def __init__(self, on_connect: Callable[[_Side], None] = lambda _: None) -> None:
        self._on_connect = on_connect
        self._other: asyncio.Transport | None = None
        # What has arrived before the other side is known.
        self._early = bytearray()
        self._has_ended = False
        self._changed = asyncio.Event()

    async def peek(self, size: int) -> bytes:
        """The first bytes, which are still forwarded later. Raises EOFError if the connection ends before them."""
        while len(self._early) < size:
            if self._has_ended:
                raise EOFError
            self._changed.clear()
            self.transport.resume_reading()
            await self._changed.wait()
        return bytes(self._early[:size])

    def forward_to(self, other: asyncio.Transport) -> None:
        """Pass everything on from now on, also the end of the connection."""
        self._other = other
        self.transport.resume_reading()
        self.data_received(bytes(self._early))
        self._early.clear()
        if self._has_ended:
            other.close()

    async def wait_for_end(self) -> None:
        while not self._has_ended:
            self._changed.clear()
            await self._changed.wait()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._on_connect(self)

    def data_received(self, data: bytes) -> None:
        if self._other is None:
            self._early += data
            self.transport.pause_reading()
            self._changed.set()
        elif not self._other.is_closing():
            self._other.write(data)

    def pause_writing(self) -> None:
        if self._other is not None:
            self._other.pause_reading()

    def resume_writing(self) -> None:
        if self._other is not None:
            self._other.resume_reading()

    def eof_received(self) -> None:
        # The transport reports the loss only when its peer has taken all that is buffered, which may be never.
        self.connection_lost(None)

    def connection_lost(self, _error: Exception | None) -> None:
        self._has_ended = True
        self._changed.set()
        if self._other is not None:
            self._other.close()


class Multiplexer:
    """Listens at `address`; `grpc` and `https` are the Unix sockets of the two servers."""

    def __init__(self, address: str, grpc: str, https: str, *, freebind: bool = False) -> None:
        """With `freebind` it listens on an IPv4 address that the host has lost, so that the node can report that."""
        self._freebind = freebind
        self._address = address
        self._grpc = grpc
        self._https = https
        self._listener: asyncio.Server | None = None
        self._connections: dict[asyncio.Task[None], asyncio.Transport] = {}

    async def start(self) -> None:
        """Listen and serve.

        Raises:
            StartupError: when the address cannot be listened on.
        """
        if not self._freebind:
            check_address(self._address)
        host, _, port = self._address.rpartition(":")
        # To gRPC, either wildcard means both families.
        where = None if host in ("0.0.0.0", "[::]") else host.strip("[]")
        loop, protocol = asyncio.get_running_loop(), partial(_Side, self._accept)
        try:
            if self._freebind and where is not None and ":" not in where:
                listening = _bind_freely(where, int(port))
                self._listener = await loop.create_server(protocol, sock=listening)
            else:
                self._listener = await loop.create_server(protocol, where, int(port))
        except OSError as error:
            # It has clearer words for the usual reasons.
            check_address(self._address)
            raise StartupError(f"cannot listen on {self._address}: {error.strerror}", retry=True) from error

    async def stop(self) -> None:
        """Close the port and every connection."""
        if self._listener is not None:
            self._listener.close()
        self.disconnect()
        await asyncio.gather(*self._connections, return_exceptions=True)

    def disconnect(self) -> None:
        """End every open connection."""
        for task in self._connections:
            task.cancel()

    def _accept(self, client: _Side) -> None:
        if len(self._connections) >= MAX_CONNECTIONS:
            client.transport.close()
            return
        task = spawn(self._relay(client), name="agent-connection")
        self._connections[task] = client.transport
        task.add_done_callback(lambda done: self._connections.pop(done).close())

    async def _relay(self, client: _Side) -> None:
        with contextlib.suppress(OSError, EOFError):
            client.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                head = await client.peek(_HEADER_BYTES)
                length = int.from_bytes(head[3:])
                if head[0] != _HANDSHAKE_RECORD or length > _MAX_RECORD_BYTES:
                    client.transport.write(b"HTTP/1.0 400 Bad Request\r\n\r\nThis port speaks TLS: use https.\n")
                    return
                protocols = offered((await client.peek(_HEADER_BYTES + length))[_HEADER_BYTES:])
            path = self._grpc if b"h2" in protocols and b"http/1.1" not in protocols else self._https
            _, server = await asyncio.get_running_loop().create_unix_connection(_Side, sock=connected(path))
            with contextlib.closing(server.transport):
                server.forward_to(client.transport)
                client.forward_to(server.transport)
                await server.wait_for_end()


def connected(path: str) -> socket.socket:
    """A connection to a Unix socket, which is made at once or fails. Uvloop cannot connect to abstract addresses."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        connection.connect(path)
        return connection.dup()
