"""Shares one port between gRPC and HTTPS: masters call the agent where monitoring tools expect a kubelet.

A gRPC client offers only HTTP/2 in its TLS handshake; other clients also offer HTTP/1.1, or nothing. The connection is
relayed, still encrypted, to a Unix socket of the matching server, so each server checks certificates itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket

from kybern.daemon import StartupError
from kybern.rpc.server import HANDSHAKE_TIMEOUT, check_address
from kybern.tasks import spawn
from node.serving.alpn import offered

MAX_CONNECTIONS = 4096
# linux/in.h
_IP_FREEBIND = 15
_HANDSHAKE_RECORD = 22
_MAX_RECORD_BYTES = 16 * 1024
_CHUNK_SIZE = 256 * 1024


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


class Multiplexer:
    """Listens at `address`; `grpc` and `https` are the Unix sockets of the two servers."""

    def __init__(self, address: str, grpc: str, https: str, *, freebind: bool = False) -> None:
        """With `freebind` it listens on an IPv4 address that the host has lost, so that the node can report that."""
        self._freebind = freebind
        self._address = address
        self._grpc = grpc
        self._https = https
        self._listener: asyncio.Server | None = None
        self._connections: dict[asyncio.Task[None], asyncio.StreamWriter] = {}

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
        try:
            if self._freebind and where is not None and ":" not in where:
                listening = _bind_freely(where, int(port))
                self._listener = await asyncio.start_server(self._accept, sock=listening, limit=_CHUNK_SIZE)
            else:
                self._listener = await asyncio.start_server(self._accept, where, int(port), limit=_CHUNK_SIZE)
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

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(self._connections) >= MAX_CONNECTIONS:
            writer.close()
            return
        task = spawn(self._relay(reader, writer), name="agent-connection")
        self._connections[task] = writer
        task.add_done_callback(lambda done: self._connections.pop(done).close())

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, EOFError):
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                head = await reader.readexactly(5)
                length = int.from_bytes(head[3:])
                if head[0] != _HANDSHAKE_RECORD or length > _MAX_RECORD_BYTES:
                    writer.write(b"HTTP/1.0 400 Bad Request\r\n\r\nThis port speaks TLS: use https.\n")
                    return
                hello = await reader.readexactly(length)
            protocols = offered(hello)
            path = self._grpc if b"h2" in protocols and b"http/1.1" not in protocols else self._https
            answers, server = await asyncio.open_unix_connection(sock=connected(path), limit=_CHUNK_SIZE)
            with contextlib.closing(server):
                server.write(head + hello)
                async with asyncio.TaskGroup() as tasks:
                    requests = tasks.create_task(_copy(reader, server))
                    await _copy(answers, writer)
                    requests.cancel()


def connected(path: str) -> socket.socket:
    """A connection to a Unix socket, which is made at once or fails. Uvloop cannot connect to abstract addresses."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        connection.connect(path)
        return connection.dup()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while (data := await reader.read(_CHUNK_SIZE)) and not writer.is_closing():
            writer.write(data)
            await writer.drain()
