"""Shares one port between gRPC and HTTPS: masters call the agent where monitoring tools expect a kubelet.

A gRPC client offers only HTTP/2 in its TLS handshake; other clients also offer HTTP/1.1, or nothing. The connection is
relayed, still encrypted, to a Unix socket of the matching server, so each server checks certificates itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket

from kybern.daemon import StartupError
from kybern.rpc.server import HANDSHAKE_SECONDS, check_address
from node.serving.alpn import offered

MOST_CONNECTIONS = 4096
_HANDSHAKE_RECORD = 22
_LARGEST_RECORD = 16 * 1024
_PIECE = 256 * 1024


class Multiplexer:
    """Listens at `address`; `grpc` and `https` are the Unix sockets of the two servers."""

    def __init__(self, address: str, grpc: str, https: str) -> None:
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
        check_address(self._address)
        host, _, port = self._address.rpartition(":")
        # To gRPC, either wildcard means both families.
        where = None if host in ("0.0.0.0", "[::]") else host.strip("[]")
        try:
            self._listener = await asyncio.start_server(self._accept, where, int(port), limit=_PIECE)
        except OSError as error:
            raise StartupError(f"cannot listen on {self._address}: {error.strerror}", retry=True) from error

    async def stop(self) -> None:
        """Close the port and every connection."""
        if self._listener is not None:
            self._listener.close()
        for task in self._connections:
            task.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(self._connections) >= MOST_CONNECTIONS:
            writer.close()
            return
        task = asyncio.create_task(self._relay(reader, writer))
        self._connections[task] = writer
        task.add_done_callback(lambda done: self._connections.pop(done).close())

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, EOFError):
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            async with asyncio.timeout(HANDSHAKE_SECONDS):
                head = await reader.readexactly(5)
                length = int.from_bytes(head[3:])
                if head[0] != _HANDSHAKE_RECORD or length > _LARGEST_RECORD:
                    writer.write(b"HTTP/1.0 400 Bad Request\r\n\r\nThis port speaks TLS: use https.\n")
                    return
                hello = await reader.readexactly(length)
            protocols = offered(hello)
            path = self._grpc if b"h2" in protocols and b"http/1.1" not in protocols else self._https
            answers, server = await asyncio.open_unix_connection(sock=_connected(path), limit=_PIECE)
            with contextlib.closing(server):
                server.write(head + hello)
                async with asyncio.TaskGroup() as tasks:
                    requests = tasks.create_task(_copy(reader, server))
                    await _copy(answers, writer)
                    requests.cancel()


def _connected(path: str) -> socket.socket:
    """Uvloop cannot connect to abstract addresses. A Unix socket connects at once, or fails."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        connection.connect(path)
        return connection.dup()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while (data := await reader.read(_PIECE)) and not writer.is_closing():
            writer.write(data)
            await writer.drain()
