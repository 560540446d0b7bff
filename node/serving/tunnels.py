"""Opens the tunnels that a master asks for (kybern.v1.Tunnels). Each leads to the agent's own gRPC server."""

from __future__ import annotations

import asyncio
import contextlib
import logging

from kybern.api.errors import StatusError
from kybern.config.models import Tls
from kybern.pb.v1 import tunnels_pb2_grpc
from kybern.pb.v1.tunnels_pb2 import TunnelFrame
from kybern.rpc.connections import connect
from kybern.rpc.streams import send
from kybern.rpc.tunnels import OPTIONS, CallPipe, SocketPipe, splice
from kybern.tasks import spawn
from node.serving.multiplexer import connected

log = logging.getLogger(__name__)

# Above what one master asks for.
MAX_TUNNELS = 1024


class TunnelOpener:
    """`server` is the Unix socket of the agent's gRPC server, which checks each caller's certificate itself."""

    def __init__(self, tls: Tls, server: str) -> None:
        self._tls = tls
        self._server = server
        self._tasks: set[asyncio.Task[None]] = set()
        self._stopped = False

    def open(self, master: str, tunnel: str) -> None:
        """Start to open the tunnel with this id to the master at this address."""
        if self._stopped:
            return
        if len(self._tasks) >= MAX_TUNNELS:
            log.warning("the master at %s gets no further tunnel: %d are open", master, MAX_TUNNELS)
            return
        task = spawn(self._carry(master, tunnel), name="tunnel")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _carry(self, master: str, tunnel: str) -> None:
        try:
            # A TCP connection for each: a transfer delays neither heartbeats nor a shell.
            connection = await connect(master, self._tls, OPTIONS)
            async with contextlib.AsyncExitStack() as stack:
                stack.push_async_callback(connection.close)
                server = stack.enter_context(connected(self._server))
                call = tunnels_pb2_grpc.TunnelsStub(connection.channel).Accept()
                if await send(call, TunnelFrame(id=tunnel)):
                    await splice(CallPipe(call), SocketPipe(server))
        except (StatusError, OSError) as error:
            log.warning("cannot open a tunnel to the master at %s: %s", master, error)

    async def stop(self) -> None:
        """Close every tunnel, and open no more."""
        self._stopped = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
