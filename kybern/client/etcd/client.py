"""`StoreClient` over gRPC: etcd v3, plus the pipe if the store supports it.

Writes go through the pipe, which makes retries safe. On a real etcd they are unary calls, and an unknown outcome raises
`StoreUnavailableError`. Keep-alives and reads of one key take the pipe too, where they share messages. All else uses
etcd's calls on both.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import Message
from typing_extensions import override

from kybern.backoff import Backoff
from kybern.client.etcd._keep_alive import KeepAliveStreams
from kybern.client.etcd.endpoints import PROBE_TIMEOUT, Endpoint, EndpointFailedError, Endpoints
from kybern.client.etcd.errors import (
    COMPACTED_TEXT,
    LEASE_EXISTS_TEXT,
    REQUIRE_LEADER,
    details,
    elsewhere,
    surely_not_done,
    to_caller,
)
from kybern.client.etcd.messages import range_result, swap_of, swap_result, txn_request, txn_result
from kybern.client.etcd.pipe import PipeClient, PipeUnsupportedError
from kybern.client.etcd.watching import Watching
from kybern.client.store import (
    SHORT_PAGES,
    CompactedError,
    Compare,
    Operation,
    Put,
    RangeResult,
    StoreClient,
    StoreRefusedError,
    StoreUnavailableError,
    TxnResult,
    WatchBatch,
)
from kybern.config.models import Tls
from kybern.pb.etcd import cluster_pb2, kv_pb2, kv_pb2_grpc, lease_pb2, maintenance_pb2, maintenance_pb2_grpc

A = TypeVar("A")
R = TypeVar("R", bound=Message)

_METADATA = (*REQUIRE_LEADER, (SHORT_PAGES, "true"))
_REVISION = kv_pb2.RangeRequest(key=b"\0", count_only=True)


class EtcdClient(StoreClient):
    """Implements `StoreClient` on the members at `endpoints` (`host:port`).

    `timeout` is how many seconds a call may spend finding a responsive member; it should outlast a change of leader.
    `watch_patience` is the same for a watch that has lost its member.

    Raises:
        StartupError: when a file of `tls` cannot be read.
    """

    def __init__(
        self, endpoints: Sequence[str], tls: Tls, *, timeout: float = 10.0, watch_patience: float = 30.0
    ) -> None:
        self._endpoints = Endpoints(endpoints, tls)
        # Whether `learn_members` has last found a single voting member.
        self.has_one_member = False
        self._timeout = timeout
        self._watch_timeout = watch_patience
        self._pipe = PipeClient(self._endpoints)
        self._keep_alives = KeepAliveStreams()
        self._watches: set[Watching] = set()
        self._revision_request: asyncio.Task[int] | None = None
        self._next_revision_request: asyncio.Task[int] | None = None

    # --- keys

    @override
    async def revision(self) -> int:
        # An in-flight request may have been answered before this call, so share only one that is yet to be made.
        if self._next_revision_request is None or self._next_revision_request.done():
            self._next_revision_request = asyncio.create_task(self._fetch_revision())
            self._next_revision_request.add_done_callback(_retrieve)
        return await asyncio.shield(self._next_revision_request)

    @override
    async def range(self, start: bytes, end: bytes | None = None, *, limit: int = 0, revision: int = 0) -> RangeResult:
        request = kv_pb2.RangeRequest(key=start, range_end=end or b"", limit=limit, revision=revision)
        try:
            # Large responses would block other calls on the pipe.
            response = await (self._read(request) if end is None else self._unary_range(request))
        except StoreRefusedError as refused:
            if COMPACTED_TEXT in str(refused):
                # etcd does not report the compacted revision, only that it is past the requested one.
                raise CompactedError(revision + 1) from refused
            raise
        return range_result(response)

    @override
    async def txn(
        self, compares: Sequence[Compare], then: Sequence[Operation], otherwise: Sequence[Operation] = ()
    ) -> TxnResult:
        swap = swap_of(compares, then, otherwise)
        reserve = any(isinstance(operation, Put) and operation.reserve for operation in then)
        try:
            if swap is not None:
                return swap_result(await self._pipe.swap(swap, self._timeout, reserve=reserve), swap)
            return txn_result(
                await self._pipe.txn(txn_request(compares, then, otherwise), self._timeout, reserve=reserve)
            )
        except PipeUnsupportedError:
            request = txn_request(compares, then, otherwise)
            response = await self._unary("/etcdserverpb.KV/Txn", request, kv_pb2.TxnResponse, repeatable=False)
            return txn_result(response)

    # --- watches

    @override
    async def watch(self, start: bytes, end: bytes, *, since: int) -> AsyncGenerator[WatchBatch, None]:
        """Watch a range, failing over to another member when needed."""
        loop = asyncio.get_running_loop()
        watching = Watching(self._endpoints, start, end, since, self._watch_timeout, loop.time)
        self._watches.add(watching)
        try:
            async with aclosing(watching.batches()) as batches:
                async for batch in batches:
                    yield batch
        finally:
            self._watches.discard(watching)

    @override
    async def request_progress(self) -> None:
        for watching in self._watches:
            watching.request_progress()

    # --- leases

    @override
    async def lease_grant(self, ttl: int) -> int:
        # Choose the ID here, so that a retry finds the first attempt's lease.
        request = lease_pb2.LeaseGrantRequest(TTL=ttl, ID=secrets.randbits(62) | 1)
        try:
            await self._unary("/etcdserverpb.Lease/LeaseGrant", request, lease_pb2.LeaseGrantResponse)
        except StoreRefusedError as refused:
            if LEASE_EXISTS_TEXT not in str(refused):
                raise
        return request.ID

    @override
    async def lease_keep_alive(self, lease: int) -> bool:
        try:
            return (await self._pipe.keep_alive(lease, self._timeout)).TTL > 0
        except (PipeUnsupportedError, StoreRefusedError):
            # etcd has no pipe.
            return await self._attempts(partial(self._keep_alives.renew, lease), repeatable=True)

    @override
    async def lease_revoke(self, lease: int) -> None:
        request = lease_pb2.LeaseRevokeRequest(ID=lease)
        try:
            await self._unary("/etcdserverpb.Lease/LeaseRevoke", request, lease_pb2.LeaseRevokeResponse)
        except StoreRefusedError as refused:
            if "lease not found" not in str(refused):
                raise

    async def learn_members(self) -> dict[str, str]:
        """Fetch the member list and add the members as failover endpoints.

        Returns the client addresses of started members, by name.

        Raises:
            StoreUnavailableError: when none answers.
            StoreRefusedError: when the request is rejected.
        """
        request = cluster_pb2.MemberListRequest()
        answer = await self._unary("/etcdserverpb.Cluster/MemberList", request, cluster_pb2.MemberListResponse)
        voting = [member for member in answer.members if not member.isLearner]
        urls = [url for member in voting for url in member.clientURLs if url.startswith("https://")]
        self._endpoints.learn([url.removeprefix("https://") for url in urls])
        self.has_one_member = len(voting) == 1
        # With no member to fail over to, a new connection would only add to the load of a slow machine.
        self._endpoints.set_probe_timeout(self._timeout if self.has_one_member else PROBE_TIMEOUT)
        return {m.name: m.clientURLs[0].removeprefix("https://") for m in answer.members if m.name and m.clientURLs}

    async def snapshot(self) -> AsyncGenerator[bytes, None]:
        """A snapshot file in pieces. It has every write that was acknowledged before this call.

        Raises:
            StoreUnavailableError: when there is no leader, or the member stops sending.
            StoreRefusedError: when the request is rejected.
        """

        async def caught_up(endpoint: Endpoint) -> Endpoint:
            await kv_pb2_grpc.KVStub(endpoint.channel).Range(_REVISION, metadata=REQUIRE_LEADER, timeout=self._timeout)
            return endpoint

        member = await self._attempts(caught_up, repeatable=True)
        call = maintenance_pb2_grpc.MaintenanceStub(member.channel).Snapshot(maintenance_pb2.SnapshotRequest())
        try:
            async for chunk in call:
                yield chunk.blob
        except grpc.aio.AioRpcError as error:
            raise StoreUnavailableError(f"{member.address}: {details(error)}") from error
        finally:
            call.cancel()

    @override
    async def close(self) -> None:
        """Close the connections; open watches fail."""
        for task in (self._revision_request, self._next_revision_request):
            if task is not None:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        self._keep_alives.close()
        await self._pipe.close()
        await self._endpoints.close()

    # --- internals

    async def _fetch_revision(self) -> int:
        if self._revision_request is not None and not self._revision_request.done():
            await asyncio.wait((self._revision_request,))
        # Later callers need a new request.
        self._revision_request, self._next_revision_request = self._next_revision_request, None
        return (await self._read(_REVISION)).header.revision

    async def _read(self, request: kv_pb2.RangeRequest) -> kv_pb2.RangeResponse:
        try:
            return await self._pipe.range(request, self._timeout)
        except PipeUnsupportedError:
            return await self._unary_range(request)

    async def _unary_range(self, request: kv_pb2.RangeRequest) -> kv_pb2.RangeResponse:
        return await self._unary("/etcdserverpb.KV/Range", request, kv_pb2.RangeResponse)

    async def _unary(self, method: str, request: Message, response: type[R], *, repeatable: bool = True) -> R:
        async def call(endpoint: Endpoint) -> R:
            multicallable: grpc.aio.UnaryUnaryMultiCallable[Any, R] = endpoint.channel.unary_unary(
                method,
                request_serializer=_encode,
                response_deserializer=response.FromString,
            )
            return await multicallable(request, metadata=_METADATA, timeout=self._timeout)

        return await self._attempts(call, repeatable=repeatable)

    async def _attempts(self, call: Callable[[Endpoint], Coroutine[Any, Any, A]], *, repeatable: bool) -> A:
        """Make a call with failover. Unless `repeatable`, it is retried only if nothing was sent."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout
        backoff = Backoff(base=0.05, cap=0.5)
        while True:
            endpoint = self._endpoints.current
            try:
                await endpoint.connect()
                return await endpoint.run(call(endpoint))
            except EndpointFailedError as error:
                failure, sent = str(error), error.sent
            except grpc.aio.AioRpcError as error:
                if not elsewhere(error.code()):
                    raise to_caller(error.code(), details(error)) from error
                failure, sent = f"{endpoint.address}: {details(error)}", not surely_not_done(details(error))
            self._endpoints.next(endpoint)
            if sent and not repeatable:
                raise StoreUnavailableError(f"the outcome is not known: {failure}")
            if loop.time() >= deadline:
                raise StoreUnavailableError(f"no answer within {self._timeout:g} s: {failure}")
            await asyncio.sleep(backoff.next())


def _encode(message: Message) -> bytes:
    return message.SerializeToString()


def _retrieve(task: asyncio.Task[int]) -> None:
    """Retrieve a task's exception even if no caller is waiting."""
    if not task.cancelled():
        task.exception()
