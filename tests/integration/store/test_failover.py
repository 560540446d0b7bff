"""The client when members stop, are cut off, lose their leader or the answer."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any, cast

import pytest

from kybern.client.etcd import EtcdClient
from kybern.client.store import CompactedError, Compare, Put, StoreUnavailableError, Target, WatchBatch
from kybern.daemon import StartupError
from kybern.pb.etcd import kv_pb2
from kybern.pb.v1.store_pipe_pb2 import StoreCommand
from tests.integration.store.group import Group, Relay, SharedRaft, group_of_three
from tests.integration.store.serving import Certificates, Endpoint


@pytest.fixture
async def group(certificates: Certificates) -> AsyncIterator[Group]:
    async with group_of_three(certificates) as running:
        yield running


@pytest.fixture
async def client(group: Group, certificates: Certificates) -> AsyncIterator[EtcdClient]:
    client = EtcdClient(group.endpoints, certificates.master())
    yield client
    await client.close()


def raft_of(group: Group, number: int) -> SharedRaft:
    return cast(SharedRaft, group.members[number].core.raft)


async def claim(client: EtcdClient, key: bytes) -> bool:
    """Create a key; False when it was there, as after a repetition that the store took for a new transaction."""
    return (await client.txn([Compare(key, Target.VERSION, 0)], [Put(key, b"")])).succeeded


class Watcher:
    """Collects a watch's changes."""

    def __init__(self, client: EtcdClient, since: int) -> None:
        self.revisions: list[int] = []
        self.batches: asyncio.Queue[WatchBatch] = asyncio.Queue()
        self._task = asyncio.create_task(self._run(client, since))

    async def _run(self, client: EtcdClient, since: int) -> None:
        async with aclosing(cast(Any, client.watch(b"k/", b"k0", since=since))) as batches:
            async for batch in batches:
                self.revisions += [change.value.mod_revision for change in batch.changes]
                self.batches.put_nowait(batch)

    async def until(self, revision: int) -> None:
        """Wait for a revision's changes."""
        async with asyncio.timeout(30):
            while not self.revisions or self.revisions[-1] < revision:
                await self.batches.get()

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)


@pytest.mark.parametrize("fault", ["stopped", "killed", "leaderless"])
async def test_writes_and_watches_fail_over_to_another_member(group: Group, client: EtcdClient, fault: str) -> None:
    watcher = Watcher(client, 1)
    assert all(await asyncio.gather(*(claim(client, b"k/%d" % n) for n in range(20))))
    await watcher.until(21)
    match fault:
        case "stopped":
            group.relays[0].pause()
        case "killed":
            await group.relays[0].cut()
        case _:
            raft_of(group, 0).cut = True
    assert all(await asyncio.gather(*(claim(client, b"k/after/%d" % n) for n in range(20))))
    await watcher.until(41)
    assert watcher.revisions == list(range(2, 42))
    assert len((await client.range(b"k/", b"k0")).items) == 40
    await watcher.close()


async def test_write_with_a_lost_response_is_applied_once(group: Group, client: EtcdClient) -> None:
    assert await claim(client, b"k/first")
    group.log.lose_answers = True
    claiming = asyncio.create_task(claim(client, b"k/second"))
    # It is committed again and again, and has its effect once.
    before = group.log.index
    async with asyncio.timeout(30):
        while await group.log.commits.get() < before + 3:
            pass
    group.log.lose_answers = False
    assert await claiming
    assert await client.revision() == 3


async def test_a_store_without_a_leader_is_unavailable_until_it_has_one(
    group: Group, client: EtcdClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Only the calls that must fail have a short timeout, and connecting is no part of it.
    await client.revision()
    monkeypatch.setattr(client, "_timeout", 1.0)
    for number in range(3):
        raft_of(group, number).cut = True
    with pytest.raises(StoreUnavailableError, match="no leader"):
        await client.txn([], [Put(b"k", b"")])
    with pytest.raises(StoreUnavailableError, match="no leader"):
        await client.range(b"a", b"z")
    with pytest.raises(StoreUnavailableError, match="no leader"):
        await client.revision()
    with pytest.raises(StoreUnavailableError):
        await client.lease_keep_alive(1)
    for number in range(3):
        raft_of(group, number).cut = False
    monkeypatch.undo()
    assert await claim(client, b"k/again")


async def test_no_reachable_member_is_unavailable(certificates: Certificates) -> None:
    relay = Relay("127.0.0.1:1")
    client = EtcdClient([relay.address], certificates.master(), timeout=0.5, watch_patience=0.5)
    with pytest.raises(StoreUnavailableError):
        await client.txn([], [Put(b"k", b"")])
    with pytest.raises(StoreUnavailableError):
        await client.range(b"k", b"z")
    with pytest.raises(StoreUnavailableError):
        async for _ in client.watch(b"k", b"l", since=1):
            raise AssertionError("nobody can have served it")
    await client.close()


def test_missing_certificate_is_reported_immediately(certificates: Certificates) -> None:
    tls = certificates.master()
    tls.key.unlink()
    with pytest.raises(StartupError, match=r"m1\.key"):
        EtcdClient(["127.0.0.1:1"], tls)


async def test_watch_resumed_after_compaction_gets_a_compacted_error(group: Group, certificates: Certificates) -> None:
    client = EtcdClient(group.endpoints[:1], certificates.master())
    other = EtcdClient(group.endpoints[1:], certificates.master())
    assert await claim(client, b"k/1")
    batches = client.watch(b"k/", b"k0", since=1)
    assert [c.value.key for c in (await anext(batches)).changes] == [b"k/1"]
    await group.relays[0].cut()
    for n in range(5):
        assert await claim(other, b"k/later/%d" % n)
    group.log.commit(StoreCommand(compact=kv_pb2.CompactionRequest(revision=6)).SerializeToString())
    await group.relays[0].listen()
    with pytest.raises(CompactedError) as caught:
        async with asyncio.timeout(30):
            await anext(batches)
    assert caught.value.compact_revision == 6
    await client.close()
    await other.close()


async def test_lease_keep_alive_works_with_any_member(group: Group, client: EtcdClient) -> None:
    lease = await client.lease_grant(60)
    await group.relays[0].cut()
    assert await client.lease_keep_alive(lease)
    group.relays[1].pause()
    assert await client.lease_keep_alive(lease)
    await client.lease_revoke(lease)
    assert not await client.lease_keep_alive(lease)


async def test_keepalive_does_not_get_the_answer_to_a_cancelled_one(group: Group, client: EtcdClient) -> None:
    lease = await client.lease_grant(60)
    assert await client.lease_keep_alive(lease)
    asked, release, barrier = asyncio.Event(), asyncio.Event(), raft_of(group, 0).read_barrier

    async def held() -> None:
        asked.set()
        await release.wait()
        await barrier()

    cast(Any, raft_of(group, 0)).read_barrier = held
    cancelled = asyncio.create_task(client.lease_keep_alive(lease))
    await asked.wait()
    cancelled.cancel()
    await asyncio.gather(cancelled, return_exceptions=True)
    release.set()
    assert not await client.lease_keep_alive(lease + 1)
    assert await client.lease_keep_alive(lease)


async def test_concurrent_revision_calls_share_a_read_barrier_but_no_earlier_one(
    group: Group, client: EtcdClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    barrier_calls, asked, release = 0, asyncio.Event(), asyncio.Event()
    original = SharedRaft.read_barrier

    async def counted(self: SharedRaft) -> None:
        nonlocal barrier_calls
        barrier_calls += 1
        await original(self)
        asked.set()
        await release.wait()

    monkeypatch.setattr(SharedRaft, "read_barrier", counted)
    early = asyncio.gather(*(client.revision() for _ in range(100)))
    await asked.wait()
    late = asyncio.gather(*(client.revision() for _ in range(100)))
    release.set()
    assert {*await early, *await late} == {1}
    assert barrier_calls == 2


@contextlib.asynccontextmanager
async def two_ways(etcd: Endpoint) -> AsyncIterator[tuple[Relay, Relay]]:
    first, second = Relay(etcd.address), Relay(etcd.address)
    await first.listen()
    await second.listen()
    try:
        yield first, second
    finally:
        for relay in (first, second):
            relay.resume()
            await relay.cut()


async def test_only_unsent_requests_are_retried_on_real_etcd(etcd: Endpoint) -> None:
    async with two_ways(etcd) as (first, second):
        client = EtcdClient([first.address, second.address], etcd.tls)
        assert await claim(client, b"k/1")
        first.pause()
        with pytest.raises(StoreUnavailableError, match="outcome is not known"):
            await claim(client, b"k/2")
        # Reads have no effect to fear, and the other way is in use by now.
        assert (await client.range(b"k/1")).count == 1
        await client.close()
        first.resume()
        await second.cut()
        # Nobody listens there: nothing can have been sent.
        client = EtcdClient([second.address, first.address], etcd.tls)
        assert await claim(client, b"k/3")
        await client.close()
