"""A node agent that has no containers: it answers logs, commands and forwarded ports by rules of its own."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc

from kybern.api.errors import StatusError
from kybern.config.models import Tls
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.pb.v1 import node_agent_pb2_grpc
from kybern.rpc.errors import abort
from kybern.rpc.server import RpcServer


class FakeAgent(node_agent_pb2_grpc.NodeAgentServicer):
    """Serves `kybern.v1.NodeAgent`. `requests` are the first requests that came in; `sizes` the terminal's."""

    def __init__(self) -> None:
        self.requests: list[Any] = []
        self.sizes: list[tuple[int, int]] = []
        self.ended = asyncio.Event()
        # The lines of some pods' logs, by the pod's name. Other pods have numbered lines.
        self.logs: dict[str, list[str]] = {}
        # What the command `take` has read of its standard input, to the end.
        self.taken: asyncio.Queue[bytes] = asyncio.Queue()

    async def Logs(self, request: pb.LogsRequest, context: Any) -> AsyncIterator[pb.LogsResponse]:  # noqa: N802
        self.requests.append(request)
        if request.previous:
            # A distant node: later than the master would send its headers unasked.
            await asyncio.sleep(0.3)
            await abort(context, StatusError(400, "BadRequest", "previous terminated container not found"))
        await context.send_initial_metadata(())
        try:
            count = request.tail_lines if request.HasField("tail_lines") else 3
            for line in self.logs.get(request.container.pod, (f"line {number}" for number in range(count))):
                yield pb.LogsResponse(data=f"{line}\n".encode())
            if request.follow:
                await asyncio.Event().wait()
        finally:
            self.ended.set()

    async def AccessLog(self, request: pb.LogsRequest, context: Any) -> AsyncIterator[pb.LogsResponse]:  # noqa: N802
        self.requests.append(request)
        yield pb.LogsResponse()

    async def KeptLogs(self, request: pb.KeptLogsRequest, context: Any) -> pb.KeptLogsResponse:  # noqa: N802
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, "as an agent of version 0.2.0")
        raise AssertionError

    async def Export(self, request: pb.VolumeRequest, context: Any) -> AsyncIterator[pb.VolumeResponse]:  # noqa: N802
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, "as an agent of version 0.3.0")
        yield pb.VolumeResponse()

    async def Exec(self, requests: AsyncIterator[pb.ExecRequest], context: Any) -> AsyncIterator[pb.ExecResponse]:  # noqa: N802
        start = (await anext(requests)).start
        self.requests.append(start)
        match list(start.command):
            case ["echo", *words]:
                yield pb.ExecResponse(stdout=(" ".join(words) + "\n").encode())
                yield pb.ExecResponse(exit=pb.ExecExit(code=0))
            case ["fail", text, code]:
                yield pb.ExecResponse(stderr=text.encode())
                yield pb.ExecResponse(exit=pb.ExecExit(code=int(code)))
            case ["big"]:
                for _ in range(64):
                    yield pb.ExecResponse(stdout=b"x" * 65536)
                yield pb.ExecResponse(exit=pb.ExecExit(code=0))
            case ["gone"]:
                await abort(context, StatusError(409, "Conflict", "the container is not running"))
            case ["take"]:
                # Slower than its client, and it talks.
                await asyncio.sleep(0.2)
                read = b""
                async for request in requests:
                    if request.WhichOneof("request") == "close_stdin":
                        break
                    read += request.stdin
                    yield pb.ExecResponse(stdout=b"more")
                self.taken.put_nowait(read)
                yield pb.ExecResponse(exit=pb.ExecExit(code=0))
            case ["sleep"]:
                try:
                    await asyncio.Event().wait()
                finally:
                    self.ended.set()
            case _:
                async for response in self._cat(requests):
                    yield response

    async def Attach(  # noqa: N802
        self, requests: AsyncIterator[pb.AttachRequest], context: Any
    ) -> AsyncIterator[pb.ExecResponse]:
        self.requests.append((await anext(requests)).start)
        yield pb.ExecResponse(stdout=b"attached\n")
        async for response in self._cat(requests):
            yield response

    async def _cat(self, requests: AsyncIterator[Any]) -> AsyncIterator[pb.ExecResponse]:
        async for request in requests:
            match request.WhichOneof("request"):
                case "stdin":
                    yield pb.ExecResponse(stdout=request.stdin)
                case "resize":
                    self.sizes.append((request.resize.width, request.resize.height))
                case "close_stdin":
                    break
        yield pb.ExecResponse(exit=pb.ExecExit(code=0))

    async def PortForward(  # noqa: N802
        self, requests: AsyncIterator[pb.PortForwardRequest], context: Any
    ) -> AsyncIterator[pb.PortForwardResponse]:
        start = (await anext(requests)).start
        self.requests.append(start)
        if start.port == 81:
            await abort(context, StatusError(500, "InternalError", "connection refused"))
        if start.port > 1024:
            # A server of the test's own on this host.
            reader, writer = await asyncio.open_connection("127.0.0.1", start.port)
            sending = asyncio.create_task(_send(requests, writer))
            try:
                while data := await reader.read(65536):
                    yield pb.PortForwardResponse(data=data)
            finally:
                sending.cancel()
                writer.close()
            return
        async for request in requests:
            yield pb.PortForwardResponse(data=request.data.upper())
            if request.data.endswith(b"quit\n"):
                return

    async def Page(self, request: pb.PageRequest, context: Any) -> AsyncIterator[pb.PageResponse]:  # noqa: N802
        if request.path == "stats/summary":
            yield pb.PageResponse(content_type="application/json", data=b'{"node": {"nodeName": "n1"}, "pods": []}')
            return
        if request.path != "healthz":
            await abort(context, StatusError(404, "NotFound", "no such page"))
        yield pb.PageResponse(content_type="text/plain", data=b"o")
        yield pb.PageResponse(data=b"k")

    async def Stats(self, request: pb.StatsRequest, context: Any) -> pb.StatsResponse:  # noqa: N802
        return pb.StatsResponse()

    async def Routes(self, request: pb.RoutesRequest, context: Any) -> pb.RoutesResponse:  # noqa: N802
        return pb.RoutesResponse()

    async def Listening(self, request: pb.ListeningRequest, context: Any) -> pb.ListeningResponse:  # noqa: N802
        return pb.ListeningResponse()

    async def Connect(self, request: pb.ConnectRequest, context: Any) -> pb.ConnectResponse:  # noqa: N802
        return pb.ConnectResponse()

    async def Published(self, request: pb.PublishedRequest, context: Any) -> pb.PublishedResponse:  # noqa: N802
        return pb.PublishedResponse()

    async def Volume(self, request: pb.VolumeRequest, context: Any) -> pb.VolumeResponse:  # noqa: N802
        return pb.VolumeResponse()


async def _send(requests: AsyncIterator[pb.PortForwardRequest], writer: asyncio.StreamWriter) -> None:
    async for request in requests:
        writer.write(request.data)


async def start_agent(agent: FakeAgent, address: str, tls: Tls) -> RpcServer:
    """A started server of the agent."""
    server = RpcServer(address, tls, ["kybern.v1.NodeAgent"])
    node_agent_pb2_grpc.add_NodeAgentServicer_to_server(agent, server.grpc)
    await server.start()
    return server
