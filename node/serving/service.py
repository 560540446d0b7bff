"""`kybern.v1.NodeAgent`: serves logs, exec, port forwarding and statistics to masters.

Containers are looked up in the runtime, so the service works while the agent is still starting. The API server
authorizes users; this only checks that the caller has a master's certificate.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, NoReturn, Protocol

import grpc.aio
from google.rpc import code_pb2

from kybern.api import errors
from kybern.api.errors import Reason, StatusError
from kybern.clock import Clock, SystemClock
from kybern.config.models import Tls
from kybern.key import Key
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.pb.v1 import node_agent_pb2_grpc
from kybern.pki import Identity
from kybern.rpc import machine
from kybern.rpc.credentials import RARE_KEEPALIVE_OPTIONS, peer_identity
from kybern.rpc.errors import abort
from kybern.rpc.registration import Admit
from kybern.rpc.server import RpcServer
from kybern.rpc.volume_steps import RunStep
from kybern.sites import Site
from kybern.tasks import spawn
from node.images.service import SERVICE_NAME as BLOBS_SERVICE
from node.images.service import BlobService
from node.runtime.interface import (
    Container,
    ContainerRuntimeError,
    ContainerState,
    LogOptions,
    ProcessStream,
    Runtime,
)
from node.runtime.logs.archive import LogArchive
from node.serving import container_lookup, kept_logs, proxies
from node.serving.listening_ports import listening
from node.serving.portforward import connect
from node.serving.stats import KubeletEndpoints, UsageSample, traffic_of

log = logging.getLogger(__name__)

_SAMPLE_TTL = timedelta(seconds=5)

SERVICE = "kybern.v1.NodeAgent"
MASTERS = "kybern:masters"
_CHUNK_SIZE = 64 * 1024
# gRPC's bound for a message is 4 MiB; a log's piece may come larger than that from a runtime.
_MAX_MESSAGE_BYTES = 1024 * 1024

Context = grpc.aio.ServicerContext[Any, Any]
Identify = Callable[[Context], Identity]


class FollowedChange(Protocol):
    """A change of a Service's endpoints, and since when this node follows it."""

    slice: str
    revision: int
    known: datetime
    in_force: datetime | None


class NodeAgentService(node_agent_pb2_grpc.NodeAgentServicer):
    """The service for a runtime. `identify` names the caller, by its certificate except in tests."""

    def __init__(
        self, runtime: Runtime, *, clock: Clock | None = None, name: str = "", identify: Identify = peer_identity
    ) -> None:
        self._runtime = runtime
        self._clock = clock or SystemClock()
        self.pages = KubeletEndpoints(runtime, self._clock, name)
        self._reading: UsageSample | None = None
        self._readers: set[str] = set()
        self._reads = asyncio.Lock()
        self._identify = identify
        # The endpoint changes that this node has applied; empty without service routing.
        self.routes: Callable[[Key], Sequence[FollowedChange]] = lambda _: ()
        # The logs of removed containers; None where there are no files to keep.
        self.log_archive: LogArchive | None = None
        # Does a step of a backup, restore, move or export.
        self.volume_step: RunStep | None = None
        # What the Ingress proxy has served.
        self.access_log: Callable[[Site, LogOptions], AsyncIterator[bytes]] | None = None
        self.proxy_stats: Callable[[], Awaitable[pb.ProxyStats | None]] | None = None
        # Tries the endpoints of a Service, as the proxy or as the node.
        self.connect: Callable[[Key, bool], Awaitable[pb.ConnectResponse]] | None = None
        self.published: Callable[[pb.PublishedRequest], Awaitable[pb.PublishedResponse]] | None = None

    async def Logs(self, request: pb.LogsRequest, context: Context) -> AsyncIterator[pb.LogsResponse]:  # noqa: N802
        """See node_agent.proto."""
        async with _abort_on_error(context):
            self._admit(context)
            chunks = await self._log(request)
            if request.follow:
                # Tells the master that the request is accepted, although the container may stay silent.
                await context.send_initial_metadata(())
            async with _closing(chunks):
                async for data in chunks:
                    for at in range(0, len(data), _MAX_MESSAGE_BYTES):
                        yield pb.LogsResponse(data=data[at : at + _MAX_MESSAGE_BYTES])

    async def AccessLog(self, request: pb.LogsRequest, context: Context) -> AsyncIterator[pb.LogsResponse]:  # noqa: N802
        """See node_agent.proto."""
        async with _abort_on_error(context):
            self._admit(context)
            if self.access_log is None:
                raise errors.unavailable("its agent is starting")
            site = request.site
            chunks = self.access_log(Site(site.kind, site.namespace, site.name, site.uid), _log_options(request))
            try:
                async with _closing(chunks):
                    async for data in chunks:
                        for at in range(0, len(data), _MAX_MESSAGE_BYTES):
                            yield pb.LogsResponse(data=data[at : at + _MAX_MESSAGE_BYTES])
            except OSError as error:
                raise errors.unavailable(f"its access log cannot be read: {error.strerror}") from error

    async def KeptLogs(self, request: pb.KeptLogsRequest, context: Context) -> pb.KeptLogsResponse:  # noqa: N802
        """See node_agent.proto."""
        async with _abort_on_error(context):
            self._admit(context)
            return await kept_logs.listing(self.log_archive, self._runtime, request)

    async def Exec(  # noqa: N802
        self, request_iterator: AsyncIterator[pb.ExecRequest], context: Context
    ) -> AsyncIterator[pb.ExecResponse]:
        """See node_agent.proto."""
        async with _abort_on_error(context):
            # Read before anything is refused: a client that is still sending would see a broken stream instead.
            start = (await _first(request_iterator)).start
            self._admit(context)
            if not start.command:
                raise errors.bad_request("the first message must be `start`, with a command")
            container = await self._running(start.container)
            process = await self._runtime.exec(container.id, list(start.command), tty=start.tty, stdin=start.stdin)
            responses = _stream_process(process, request_iterator, start)
            async with _closing(responses):
                async for response in responses:
                    yield response

    async def Attach(  # noqa: N802
        self, request_iterator: AsyncIterator[pb.AttachRequest], context: Context
    ) -> AsyncIterator[pb.ExecResponse]:
        """See node_agent.proto."""
        async with _abort_on_error(context):
            # Read before anything is refused: a client that is still sending would see a broken stream instead.
            start = (await _first(request_iterator)).start
            self._admit(context)
            container = await self._running(start.container)
            process = await self._runtime.attach(container.id, tty=start.tty, stdin=start.stdin)
            responses = _stream_process(process, request_iterator, start)
            async with _closing(responses):
                async for response in responses:
                    yield response

    async def PortForward(  # noqa: N802
        self, request_iterator: AsyncIterator[pb.PortForwardRequest], context: Context
    ) -> AsyncIterator[pb.PortForwardResponse]:
        """See node_agent.proto."""
        async with _abort_on_error(context):
            # Read before anything is refused: a client that is still sending would see a broken stream instead.
            start = (await _first(request_iterator)).start
            self._admit(context)
            if not 0 < start.port < 65536:
                raise errors.bad_request(f"{start.port} is not a port")
            sandboxes = await self._runtime.sandboxes(start.pod_uid)
            sandbox = container_lookup.sandbox(sandboxes, start.namespace, start.pod, start.pod_uid)
            try:
                reader, writer = await connect(sandbox.network_namespace, start.port, start.addresses)
            except (OSError, TimeoutError) as error:
                reason = os.strerror(error.errno) if error.errno else "no answer"
                text = f"cannot connect to port {start.port} in pod {start.pod}: {reason}"
                raise errors.unavailable(text) from error
            try:
                await context.send_initial_metadata((("kybern-connected", "true"),))
                async with _in_background(_send(request_iterator, writer)):
                    while data := await _read(reader, start):
                        yield pb.PortForwardResponse(data=data)
            finally:
                writer.close()

    async def Stats(self, request: pb.StatsRequest, context: Context) -> pb.StatsResponse:  # noqa: N802
        """See node_agent.proto."""
        async with _abort_on_error(context):
            self._admit(context)
            sample = await self._reading_for(self._identify(context).name)
            usage = pb.Usage(
                cpu_nanoseconds=sample.node_cpu_nanoseconds, memory_working_set_bytes=sample.node_memory_bytes
            )
            proxy = await self.proxy_stats() if self.proxy_stats is not None else None
            response = pb.StatsResponse(node=usage, proxy=proxy)
            response.time.FromDatetime(sample.at)
            response.started.FromDatetime(sample.started)
            if sample.node_traffic is not None:
                received, _, sent, _ = sample.node_traffic
                response.network.CopyFrom(pb.Traffic(received_bytes=received, sent_bytes=sent))
            pods: dict[str, pb.PodStats] = {}
            for container_usage in sample.containers:
                pod = pods.get(container_usage.pod.uid)
                if pod is None:
                    pod = pods[container_usage.pod.uid] = response.pods.add(
                        namespace=container_usage.pod.namespace,
                        pod=container_usage.pod.name,
                        pod_uid=container_usage.pod.uid,
                    )
                if (traffic := traffic_of([container_usage])) is not None:
                    pod.network.CopyFrom(pb.Traffic(received_bytes=traffic[0], sent_bytes=traffic[2]))
                usage = pb.Usage(
                    cpu_nanoseconds=container_usage.cpu_nanoseconds,
                    memory_working_set_bytes=container_usage.memory_working_set_bytes,
                )
                added = pod.containers.add(name=container_usage.name, usage=usage)
                if container_usage.started_at is not None:
                    added.started.FromDatetime(container_usage.started_at)
            return response

    async def Page(self, request: pb.PageRequest, context: Context) -> AsyncIterator[pb.PageResponse]:  # noqa: N802
        """See node_agent.proto."""
        async with _abort_on_error(context):
            self._admit(context)
            page = await self.pages.get(request.path)
            if page is None:
                raise StatusError(404, Reason.NOT_FOUND, f"the node has no page {request.path[:200]!r}")
            yield pb.PageResponse(content_type=page.content_type, data=page.data[:_MAX_MESSAGE_BYTES])
            for at in range(_MAX_MESSAGE_BYTES, len(page.data), _MAX_MESSAGE_BYTES):
                yield pb.PageResponse(data=page.data[at : at + _MAX_MESSAGE_BYTES])

    async def Routes(self, request: pb.RoutesRequest, context: Context) -> pb.RoutesResponse:  # noqa: N802
        """See node_agent.proto."""
        async with _abort_on_error(context):
            self._admit(context)
            response = pb.RoutesResponse()
            for change in self.routes(Key(request.namespace, request.service)):
                added = response.changes.add(slice=change.slice, revision=change.revision)
                added.known.FromDatetime(change.known)
                if change.in_force is not None:
                    added.in_force.FromDatetime(change.in_force)
            return response

    async def Listening(self, request: pb.ListeningRequest, context: Context) -> pb.ListeningResponse:  # noqa: N802
        """See node_agent.proto."""
        async with _abort_on_error(context):
            self._admit(context)
            sandbox = container_lookup.sandbox(
                await self._runtime.sandboxes(request.pod_uid), request.namespace, request.pod, request.pod_uid
            )
            try:
                ports = await asyncio.to_thread(listening, sandbox.network_namespace)
            except OSError as error:
                raise errors.unavailable(f"the sandbox of pod {request.pod} cannot be looked into: {error}") from error
            return pb.ListeningResponse(
                listeners=[pb.Listener(port=p, reachable=outside) for p, outside in sorted(ports.items())]
            )

    async def Connect(self, request: pb.ConnectRequest, context: Context) -> pb.ConnectResponse:  # noqa: N802
        """See node_agent.proto."""
        async with _abort_on_error(context):
            self._admit(context)
            if self.connect is None:
                raise errors.unavailable("its agent is starting")
            return await self.connect(Key(request.namespace, request.service), request.as_proxy)

    async def Published(self, request: pb.PublishedRequest, context: Context) -> pb.PublishedResponse:  # noqa: N802
        """See node_agent.proto."""
        async with _abort_on_error(context):
            self._admit(context)
            if self.published is None:
                raise errors.unavailable("its agent is starting")
            return await self.published(request)

    async def Volume(self, request: pb.VolumeRequest, context: Context) -> pb.VolumeResponse:  # noqa: N802
        """See node_agent.proto."""
        async with _abort_on_error(context):
            self._admit(context)
            if self.volume_step is None:
                raise errors.unavailable("its agent is starting")
            return await self.volume_step(request)

    async def Export(self, request: pb.VolumeRequest, context: Context) -> AsyncIterator[pb.VolumeResponse]:  # noqa: N802
        """See node_agent.proto."""
        async with _abort_on_error(context):
            self._admit(context)
            if self.volume_step is None:
                raise errors.unavailable("its agent is starting")
            # The step does not write to the call itself, because the end of a pause may cancel it during a write.
            queue = asyncio.Queue[pb.VolumeResponse](1)
            step = spawn(self.volume_step(request, queue.put), name="export", expected=(StatusError,))
            taking = None
            try:
                while not step.done() or not queue.empty():
                    taking = spawn(queue.get(), name="export-piece")
                    await asyncio.wait([taking, *([] if step.done() else [step])], return_when=asyncio.FIRST_COMPLETED)
                    if not taking.cancel():
                        yield taking.result()
                yield step.result()
            finally:
                step.cancel()
                if taking is not None:
                    taking.cancel()

    async def _reading_for(self, master: str) -> UsageSample:
        """Masters share a recent reading. None gets the same one twice, since it computes rates from two."""
        async with self._reads:
            last = self._reading
            if last is None or master in self._readers or abs(self._clock.now() - last.at) > _SAMPLE_TTL:
                last = self._reading = await self.pages.read()
                self._readers.clear()
            self._readers.add(master)
            return last

    def _admit(self, context: Context) -> None:
        identity = self._identify(context)
        if MASTERS not in identity.groups:
            text = f'"{identity.name or "anonymous"}" may not use the node agent: only masters may'
            raise StatusError(403, Reason.FORBIDDEN, text)

    async def _log(self, request: pb.LogsRequest) -> AsyncIterator[bytes]:
        """From the runtime, or else from the archive, which has a container's log before the runtime loses it."""
        ref, options = request.container, _log_options(request)
        try:
            attempts = await self._attempts(ref)
            if request.container_id:
                attempts = [container for container in attempts if container.id == request.container_id]
            index = int(request.previous and not request.container_id)
            if index >= len(attempts):
                raise errors.bad_request(
                    f'previous terminated container "{ref.container}" in pod "{ref.pod}" not found'
                )
        except (StatusError, ContainerRuntimeError) as error:
            # While the runtime has a later run, or cannot be asked, only an id says which kept log is meant.
            gone = isinstance(error, StatusError) and error.code == 404
            archive = self.log_archive if gone or request.container_id else None
            if archive is None or (kept := await kept_logs.lines(archive, request, options)) is None:
                raise
            return kept
        return self._runtime.logs(attempts[index].id, options)

    async def _attempts(self, ref: pb.ContainerRef) -> list[Container]:
        containers = await self._runtime.containers(ref.pod_uid)
        return list(container_lookup.attempts(containers, ref.namespace, ref.pod, ref.pod_uid, ref.container))

    async def _running(self, ref: pb.ContainerRef) -> Container:
        container = (await self._attempts(ref))[0]
        if container.state is not ContainerState.RUNNING:
            raise ContainerRuntimeError(
                f'container "{ref.container}" of pod "{ref.pod}" is not running', reason="NotRunning"
            )
        return container


class NodeAgentServer:
    """The gRPC server that masters call: `NodeAgent`, `Machine`, health and reflection at one address."""

    def __init__(
        self,
        address: str,
        tls: Tls,
        runtime: Runtime,
        *,
        clock: Clock | None = None,
        name: str = "",
        blobs: BlobService | None = None,
        guard: Admit | None = None,
    ) -> None:
        services = [
            SERVICE,
            machine.SERVICE_NAME,
            proxies.SERVICE_NAME,
            *([BLOBS_SERVICE] if blobs is not None else []),
        ]
        self._server = RpcServer(address, tls, services, options=RARE_KEEPALIVE_OPTIONS, admit=guard, guard=guard)
        machine.MachineService().serve(self._server)
        self.proxies = proxies.ProxiesService()
        self.proxies.serve(self._server)
        if blobs is not None:
            blobs.serve(self._server)
        self.service = NodeAgentService(runtime, clock=clock, name=name)
        node_agent_pb2_grpc.add_NodeAgentServicer_to_server(self.service, self._server.services)

    async def start(self) -> None:
        """Listen and serve.

        Raises:
            StartupError: when the address or the certificate cannot be used.
        """
        await self._server.start()
        await self._server.serving(True)

    async def stop(self, grace: float = 1.0) -> None:
        """Refuse new calls, and end the open ones after `grace` seconds."""
        await self._server.stop(grace)


def _log_options(request: pb.LogsRequest) -> LogOptions:
    return LogOptions(
        follow=request.follow,
        timestamps=request.timestamps,
        tail_lines=request.tail_lines if request.HasField("tail_lines") else None,
        since=request.since.ToDatetime(tzinfo=UTC) if request.HasField("since") else None,
        limit_bytes=request.limit_bytes if request.HasField("limit_bytes") else None,
        stream=request.stream,
    )


async def _first(requests: AsyncIterator[Any]) -> Any:
    """The first message, which says what is wanted."""
    async for request in requests:
        if request.WhichOneof("request") == "start":
            return request
        break
    raise errors.bad_request("the first message must be `start`")


async def _stream_process(
    process: ProcessStream, requests: AsyncIterator[Any], start: pb.ExecStart | pb.AttachStart
) -> AsyncIterator[pb.ExecResponse]:
    """Carry both directions until the process has ended; its exit code comes last."""
    try:
        async with _in_background(_forward_input(process, requests)) as forwarding:
            async for output in process.output():
                for at in range(0, len(output.data), _MAX_MESSAGE_BYTES):
                    data = output.data[at : at + _MAX_MESSAGE_BYTES]
                    if output.stderr and start.stderr:
                        yield pb.ExecResponse(stderr=data)
                    elif start.stdout and not output.stderr:
                        yield pb.ExecResponse(stdout=data)
            code = await process.exit_code()
            # A process takes a broken connection for the end of its input, and may well exit with 0.
            if forwarding.done() and isinstance(error := forwarding.exception(), ContainerRuntimeError):
                raise errors.unavailable(f"the command has not got all of its input: {error}") from error
            yield pb.ExecResponse(exit=pb.ExecExit(code=code))
    finally:
        await process.close()


async def _forward_input(process: ProcessStream, requests: AsyncIterator[Any]) -> None:
    async for request in requests:
        what = request.WhichOneof("request")
        if what == "stdin":
            await process.write(request.stdin)
        elif what == "close_stdin":
            await process.close_stdin()
        elif what == "resize":
            # A terminal that has not been opened yet has no size; the client sends the next one when it changes.
            with contextlib.suppress(ContainerRuntimeError):
                await process.resize(request.resize.width, request.resize.height)
    await process.close_stdin()


async def _send(requests: AsyncIterator[pb.PortForwardRequest], writer: asyncio.StreamWriter) -> None:
    async for request in requests:
        writer.write(request.data)
        await writer.drain()
    if writer.can_write_eof():
        writer.write_eof()


async def _read(reader: asyncio.StreamReader, start: pb.PortForwardStart) -> bytes:
    try:
        return await reader.read(_CHUNK_SIZE)
    except OSError as error:
        text = f"the connection to port {start.port} in pod {start.pod} broke: {error}"
        raise errors.unavailable(text) from error


@contextlib.asynccontextmanager
async def _in_background(work: Awaitable[None]) -> AsyncIterator[asyncio.Future[None]]:
    """Run `work` meanwhile. A failure of it is left to the other direction, which sees the same broken connection."""
    task = asyncio.ensure_future(work)
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.wait({task})
        if not task.cancelled() and (error := task.exception()) is not None:
            log.debug("a stream's input ended early: %s", error)


@contextlib.asynccontextmanager
async def _abort_on_error(context: Context) -> AsyncIterator[None]:
    """End the call with what the error means to its client."""
    try:
        yield
    except StatusError as error:
        await abort(context, error)
    except ContainerRuntimeError as failure:
        await _abort_runtime(context, failure)


async def _abort_runtime(context: Context, failure: ContainerRuntimeError) -> NoReturn:
    if failure.unavailable:
        await abort(context, errors.unavailable(str(failure)))
    if failure.gone:
        await abort(context, StatusError(404, Reason.NOT_FOUND, str(failure)))
    if failure.reason == "NotRunning":
        await abort(context, errors.bad_request(str(failure)), code_pb2.FAILED_PRECONDITION)
    await abort(context, errors.internal(str(failure)))


@contextlib.asynccontextmanager
async def _closing(iterator: AsyncIterator[Any]) -> AsyncIterator[None]:
    """Always close the async generator, so that its connection is released immediately."""
    try:
        yield
    finally:
        close = getattr(iterator, "aclose", None)
        if close is not None:
            await close()
