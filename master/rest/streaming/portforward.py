"""`pods/NAME/portforward`: TCP connections to a pod's ports, relayed to its node.

Three ways in: SPDY on the connection itself, SPDY inside a WebSocket (kubectl), and numbered channels on a WebSocket
(other client libraries): two per port, for data and for the text of an error.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import struct
from collections.abc import Coroutine, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from aiohttp import web

from kybern.api.errors import StatusError, bad_request
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.rpc.streams import send
from kybern.spdy.frames import SpdyError
from kybern.spdy.session import Session, Stream, Transport
from kybern.tasks import spawn
from master.interface import Handlers, PodLocation, Target
from master.rest.http import upgrades, websocket
from master.rest.http.connection import Sessions
from master.rest.objects import ResourceRequest
from master.rest.streaming.node_client import NodeAgents
from master.rest.streaming.remotecommand import stop_tasks
from master.rest.streaming.spdy_transports import UpgradedConnection, WebSocketTunnel

log = logging.getLogger(__name__)

_SPDY_PROTOCOL = "portforward.k8s.io"
_TUNNEL_PROTOCOL = "SPDY/3.1+portforward.k8s.io"
# A stream whose other half does not come in this time is given up.
_STREAM_PAIR_TIMEOUT = 30.0
_MAX_PORTS = 16
# How long the pod may keep reading after the client has disconnected.
_LINGER_SECONDS = 30.0


class Pipe(Protocol):
    """The client's end of one connection."""

    async def read(self) -> bytes | None:
        """What the client sends; None at its end."""
        ...

    async def write(self, data: bytes) -> None:
        """Send what the pod sent.

        Raises:
            ConnectionError: when the client is gone.
        """
        ...

    async def finish(self, problem: str) -> None:
        """End the connection; `problem` is for people, empty when there is none."""
        ...


class PortForwardHandler:
    """The subresource `portforward`."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents, sessions: Sessions) -> None:
        self._handlers = handlers
        self._nodes = nodes
        self._sessions = sessions

    async def forward(self, call: ResourceRequest) -> web.StreamResponse:
        """Forward as many connections as the client opens, until it goes."""
        upgrade = upgrades.requested_upgrade(call.request)
        supported = (_TUNNEL_PROTOCOL, *websocket.PROTOCOLS) if upgrade == upgrades.WEBSOCKET else (_SPDY_PROTOCOL,)
        protocol = upgrades.subprotocol(call.request, upgrade, supported)
        ports = _ports(call.query) if protocol in websocket.PROTOCOLS else []
        connect_options = {"kind": "PodPortForwardOptions", **({"ports": ports} if ports else {})}
        location = await self._handlers.locate(call.user, call.target, "", verb="create", asked=connect_options)
        relay = Relay(self._nodes, call.target, location)
        if upgrade == upgrades.SPDY:
            connection = UpgradedConnection(call.request)
            response = await connection.start(upgrades.spdy_headers(protocol))
            async with self._sessions.hold(call.request, linger=_LINGER_SECONDS):
                await _spdy(connection, relay)
            return response
        socket = await upgrades.open_websocket(call.request, protocol)
        async with self._sessions.hold(call.request, linger=_LINGER_SECONDS):
            if ports:
                await _numbered(websocket.ChannelSocket(socket, protocol), ports, relay)
            else:
                await _spdy(WebSocketTunnel(socket), relay)
        if not socket.closed:
            await socket.close()
        return socket


@dataclass(frozen=True, slots=True)
class Relay:
    """Connects pipes to the pod."""

    nodes: NodeAgents
    target: Target
    location: PodLocation
    # Where in the pod to connect to; without any, to its loopback interface.
    addresses: tuple[str, ...] = ()

    async def run(self, port: int, pipe: Pipe) -> None:
        """Relay one connection to its end."""
        problem = ""
        try:
            await self._relay(port, pipe)
        except StatusError as error:
            problem = f"error forwarding port {port} to pod {self.target.namespace}/{self.target.name}: {error.message}"
        except ConnectionError:
            pass
        except Exception:
            log.exception("a forwarded connection failed")
            problem = f"error forwarding port {port}: internal error"
        with contextlib.suppress(ConnectionError):
            await pipe.finish(problem)

    async def _relay(self, port: int, pipe: Pipe) -> None:
        async with self.nodes.stub(self.location) as stub:
            call: Any = stub.PortForward()
            start = pb.PortForwardStart(
                namespace=self.target.namespace, pod=self.target.name, pod_uid=self.location.pod_uid, port=port
            )
            start.addresses.extend(self.addresses)
            try:
                await send(call, pb.PortForwardRequest(start=start))
                up = asyncio.create_task(_copy_to_pod(call, pipe))
                try:
                    async for response in call:
                        await pipe.write(response.data)
                finally:
                    await stop_tasks(up)
            finally:
                call.cancel()


async def _copy_to_pod(call: Any, pipe: Pipe) -> None:
    while (data := await pipe.read()) is not None:
        if not await send(call, pb.PortForwardRequest(data=data)):
            # The pod has ended the connection: the other direction tells how.
            return
    await call.done_writing()


# --- SPDY


class _StreamPipe:
    def __init__(self, data: Stream, error: Stream) -> None:
        self._data = data
        self._error = error

    async def read(self) -> bytes | None:
        return await self._data.read()

    async def write(self, data: bytes) -> None:
        await self._data.write(data)

    async def finish(self, problem: str) -> None:
        try:
            if problem:
                await self._error.write(problem.encode())
            await self._error.finish()
        finally:
            await self._data.finish()


async def _spdy(transport: Transport, relay: Relay) -> None:
    """Serve a session: each pair of streams, `data` and `error` with the same `requestid`, is a connection."""
    session = Session(transport)
    serving = asyncio.create_task(session.run())
    waiting: dict[str, dict[str, Stream]] = {}
    connections: set[asyncio.Task[None]] = set()
    halves: set[asyncio.Task[None]] = set()
    try:
        while (stream := await session.accept()) is not None:
            request, kind = stream.headers.get("requestid", ""), stream.headers.get("streamtype", "")
            port = _port(stream.headers.get("port", ""))
            pair = waiting.setdefault(request, {})
            if port is None or kind not in ("data", "error") or kind in pair:
                await session.reset(stream)
                continue
            pair[kind] = stream
            if len(pair) == 2:
                del waiting[request]
                _spawn_into(connections, relay.run(port, _StreamPipe(pair["data"], pair["error"])))
            else:
                _spawn_into(halves, _expire_unpaired(session, waiting, request, stream))
        if connections:
            # They have yet to hand over what the client sent before it left.
            await asyncio.wait(connections)
    finally:
        try:
            # They still write to the session.
            await stop_tasks(*connections, *halves)
        finally:
            await stop_tasks(serving)


def _spawn_into(tasks: set[asyncio.Task[None]], work: Coroutine[Any, Any, None]) -> None:
    task = spawn(work, name="port-forward")
    tasks.add(task)
    task.add_done_callback(tasks.discard)


async def _expire_unpaired(
    session: Session, waiting: dict[str, dict[str, Stream]], request: str, stream: Stream
) -> None:
    await asyncio.sleep(_STREAM_PAIR_TIMEOUT)
    if stream in waiting.get(request, {}).values():
        del waiting[request]
        with contextlib.suppress(ConnectionError, SpdyError):
            await session.reset(stream)


def _port(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdecimal() and 0 < int(text[:6]) < 65536 else None


# --- numbered channels


class _NumberedPipe:
    """Channels `2 * at` (data) and `2 * at + 1` (error) of a WebSocket."""

    def __init__(self, socket: websocket.ChannelSocket, at: int) -> None:
        self._socket = socket
        self._data, self._error = 2 * at, 2 * at + 1
        self._arrived: asyncio.Queue[bytes | None] = asyncio.Queue(16)
        self._finished = False

    async def open(self, port: int) -> None:
        """Both channels begin with the port's number."""
        for channel in (self._data, self._error):
            await self._socket.send(channel, struct.pack("<H", port))

    async def put(self, data: bytes | None) -> None:
        """Queue data from the client, or None for EOF; waits while the pod is behind."""
        if not self._finished:
            await self._arrived.put(data)

    async def read(self) -> bytes | None:
        return await self._arrived.get()

    async def write(self, data: bytes) -> None:
        await self._socket.send(self._data, data)

    async def finish(self, problem: str) -> None:
        self._finished = True
        while not self._arrived.empty():
            # A writer waiting for buffer space would block the other ports.
            self._arrived.get_nowait()
        if problem:
            await self._socket.send(self._error, problem.encode())


async def _numbered(socket: websocket.ChannelSocket, ports: list[int], relay: Relay) -> None:
    """Serve a WebSocket of numbered channels. Each port carries one connection; with the last of them it ends."""
    pipes = [_NumberedPipe(socket, at) for at in range(len(ports))]
    with contextlib.suppress(ConnectionError):
        for port, pipe in zip(ports, pipes, strict=True):
            await pipe.open(port)
    reading = asyncio.create_task(_read_numbered(socket, pipes))
    running = [asyncio.create_task(relay.run(port, pipe)) for port, pipe in zip(ports, pipes, strict=True)]
    try:
        await asyncio.wait(running)
    finally:
        await stop_tasks(reading, *running)


async def _read_numbered(socket: websocket.ChannelSocket, pipes: list[_NumberedPipe]) -> None:
    while (data := await socket.receive()) is not None:
        # Clients only write to data channels, which have even numbers.
        if len(data) > 1 and data[0] % 2 == 0 and data[0] // 2 < len(pipes):
            await pipes[data[0] // 2].put(data[1:])
    for pipe in pipes:
        await pipe.put(None)


def _ports(query: Mapping[str, str]) -> list[int]:
    """The ports that a client of numbered channels names.

    Raises:
        StatusError: 400 naming the parameter.
    """
    text = query.get("ports", "")
    ports = [_port(part) for part in text.split(",")]
    valid = [port for port in ports if port is not None]
    if not text or len(valid) != len(ports) or len(ports) > _MAX_PORTS:
        raise bad_request(f"invalid value {text[:200]!r} of the parameter ports: must be up to {_MAX_PORTS} ports")
    return valid
