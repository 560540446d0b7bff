"""Serves kybern.v1.Nodes: answers each node's heartbeats, and starts its lists and watches when its turn has come."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from functools import partial

import grpc.aio
from typing_extensions import override

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.pb.v1 import nodes_pb2 as pb
from kybern.pb.v1 import nodes_pb2_grpc
from kybern.rpc.credentials import peer_address
from kybern.rpc.errors import to_message
from kybern.rpc.outbox import MESSAGE_BYTES, Outbox
from kybern.timing import Timing
from master.apiserver.audit import AuditLog
from master.apiserver.flowcontrol.fair_queuing import FairQueues
from master.apiserver.grpc.callers import Caller
from master.apiserver.grpc.reads import Reads
from master.apiserver.grpc.service import Context, errors_as_status
from master.apiserver.handlers import ApiHandlers
from master.auth import registrations
from master.auth.users import node_name
from master.storage.cache.cacher import MAX_ADMISSION_LAG

log = logging.getLogger(__name__)

SERVICE_NAME = pb.DESCRIPTOR.services_by_name["Nodes"].full_name
# So many nodes start their reads at a time, and the others wait in order. That adapts to what the master can afford.
SEATS = 16
# A turn covers so many reads, and ends after so many seconds even if the node is slow to take its lists.
_READS_PER_TURN = 16
TURN_SECONDS = 5.0
# Of one stream. An Ingress proxy watches each Secret by itself.
MAX_READS = 20_000


class NodesServicer(nodes_pb2_grpc.NodesServicer):
    """A node is known by its certificate, so it can only speak for itself."""

    def __init__(self, handlers: ApiHandlers, reads: Reads, audit: AuditLog | None, queues: FairQueues) -> None:
        self._handlers, self._reads, self._audit, self._queues = handlers, reads, audit, queues
        self._seats = asyncio.Semaphore(SEATS)

    @override
    async def Connect(self, request_iterator: AsyncIterator[pb.NodeMessage], context: Context) -> None:  # type: ignore[override] # it writes to the context
        async with errors_as_status(context):
            caller, cacher = Caller(context, self._audit, self._queues), self._handlers.cacher
            if not node_name(caller.user):
                raise StatusError(403, errors.Reason.FORBIDDEN, "only a node has this stream")
            # Nodes that a starting master turned away would come back, each time with a handshake.
            await cacher.synced()
            if not cacher.fresh_within(MAX_ADMISSION_LAG):
                await cacher.fresh()
            try:
                await _Stream(self._handlers, self._reads, self._seats, caller).run(context)
            except ExceptionGroup as failed:
                if failed.split(StatusError)[1] is not None:
                    raise
                raise failed.exceptions[0] from None


class _Stream:
    def __init__(self, handlers: ApiHandlers, reads: Reads, seats: asyncio.Semaphore, caller: Caller) -> None:
        self._handlers, self._reads, self._seats, self._caller = handlers, reads, seats, caller
        self._node = node_name(caller.user)
        self._outbox = Outbox(pb.MasterMessage)
        self._tasks = asyncio.TaskGroup()
        # By id: reads that wait for the node's turn, those that run, and whether a watch has been sent everything.
        self._queued: dict[int, pb.ReadRequest] = {}
        self._running: dict[int, asyncio.Task[None]] = {}
        self._is_current: dict[int, Callable[[], bool]] = {}
        self._admitting: asyncio.Task[None] | None = None
        self._attachment, self._attached = contextlib.ExitStack(), False
        # What the node was told last.
        self._timing: Timing | None = None
        self._current: tuple[int, list[int]] = 0, []

    async def run(self, context: Context) -> None:
        with self._attachment:
            async with self._tasks:
                self._tasks.create_task(self._outbox.run(partial(_write, context)), name="node-stream")
                while isinstance(message := await context.read(), pb.NodeMessage):
                    for request in message.reads:
                        self._request(request)
                    if message.HasField("heartbeat"):
                        self._answer(message.heartbeat, context)
                raise errors.unavailable("the node has ended its stream")

    def _answer(self, heartbeat: pb.Heartbeat, context: Context) -> None:
        handlers = self._handlers
        handlers.cacher.check_current()
        holds = registrations.holds(handlers.lookup, self._node, heartbeat.registration)
        if holds and not self._attached:
            self._attachment.enter_context(handlers.connected_nodes.attached(self._node, self._request_tunnel))
        elif not holds:
            self._attachment.close()
        self._attached = holds
        answer = self._outbox.next().answer
        answer.counted = holds and handlers.heartbeats.receive(self._node)
        if self._timing is None:
            answer.seen_address = peer_address(context)
        if heartbeat.time:
            answer.heartbeat_time, answer.time = heartbeat.time, handlers.heartbeats.now()
        if (timing := handlers.heartbeats.timing()) != self._timing:
            self._timing = timing
            answer.timing.CopyFrom(pb.TimingProfile(**dataclasses.asdict(timing)))
        current = handlers.cacher.revision, [number for number, is_current in self._is_current.items() if is_current()]
        if current != self._current:
            answer.revision, answer.current[:] = self._current = current

    def _request_tunnel(self, tunnel: str) -> None:
        self._outbox.next().tunnels.append(tunnel)

    def _request(self, request: pb.ReadRequest) -> None:
        if request.WhichOneof("read") is None:
            self._queued.pop(request.id, None)
            if (task := self._running.get(request.id)) is not None:
                task.cancel()
        elif request.id in self._queued or request.id in self._running:
            raise errors.bad_request(f"reads.id: {request.id} is in use")
        elif len(self._queued) + len(self._running) >= MAX_READS:
            raise errors.too_many_requests(f"a node may have at most {MAX_READS} lists and watches")
        else:
            self._queued[request.id] = request
            if self._admitting is None or self._admitting.done():
                self._admitting = self._tasks.create_task(self._admit(), name="node-admission")

    async def _admit(self) -> None:
        while self._queued:
            async with self._seats:
                turn = [self._start(self._queued.pop(number)) for number in list(self._queued)[:_READS_PER_TURN]]
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(TURN_SECONDS):
                        for started in turn:
                            await started.wait()

    def _start(self, request: pb.ReadRequest) -> asyncio.Event:
        """Returns an event for the end of a list, or the start of a watch."""
        started, number = asyncio.Event(), request.id

        def ended(_: object) -> None:
            started.set()
            del self._running[number]
            self._is_current.pop(number, None)

        self._running[number] = self._tasks.create_task(self._read(request, started), name="node-read")
        self._running[number].add_done_callback(ended)
        return started

    async def _read(self, request: pb.ReadRequest, started: asyncio.Event) -> None:
        last = pb.ReadResponse(id=request.id)
        try:
            await (self._list(request) if request.HasField("list") else self._watch(request, started))
        except StatusError as error:
            if error.not_synced:
                # Every read would fail, and be tried again. The node looks for another master, or waits for this one.
                raise
            last.error.CopyFrom(to_message(error))
        except Exception:
            log.exception("a list or watch of %s failed unexpectedly", self._node)
            last.error.CopyFrom(to_message(errors.internal("see the log of this API server")))
        await self._outbox.room()
        self._outbox.next(last.ByteSize()).reads.append(last)

    async def _list(self, request: pb.ReadRequest) -> None:
        async with aclosing(self._reads.list(self._caller, request.list, page_bytes=MESSAGE_BYTES)) as pages:
            async for page in pages:
                await self._outbox.room()
                self._outbox.next(page.ByteSize()).reads.add(id=request.id, page=page)

    async def _watch(self, request: pb.ReadRequest, started: asyncio.Event) -> None:
        watch = self._reads.watch(
            self._caller,
            request.watch,
            periodic_bookmarks=False,
            page_bytes=MESSAGE_BYTES,
            on_start=partial(self._is_current.__setitem__, request.id),
        )
        async with aclosing(watch) as responses:
            async for response in responses:
                started.set()
                if response.events:
                    await self._outbox.room()
                    self._outbox.next(response.ByteSize()).reads.add(id=request.id, events=response)


async def _write(context: Context, message: pb.MasterMessage) -> None:
    try:
        await context.write(message)
    except (grpc.aio.BaseError, asyncio.InvalidStateError) as error:
        raise errors.unavailable("the node is gone") from error
