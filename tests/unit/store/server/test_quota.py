"""The quota on a member: when the alarm is raised, and by whom it is cleared."""

from __future__ import annotations

import pytest

from kybern.clock import SystemClock
from kybern.pb.etcd.maintenance_pb2 import NOSPACE
from kybern.pb.v1.store_pipe_pb2 import PipeCall, PipeRequest, PipeResponse, StoreCommand, Swap
from store.mvcc.alarms import AT_QUOTA, as_shown
from store.mvcc.errors import NO_SPACE
from store.mvcc.outcomes import DeleteOutcome, PutOutcome, TxnOutcome
from store.mvcc.state_machine import StoreMachine
from store.raft.interface import Member
from store.server.core import Core, RequestError
from store.server.lease_expiry import LeaseClock
from store.server.v3rpc.pipe import PipeService
from tests.local_raft import LocalRaft
from tests.unit.store.driver import delete, put, txn


async def started(limit: int) -> Core:
    raft = LocalRaft(Member(5, "s1", "", ""))
    core = Core(raft, StoreMachine(), "test", quota_bytes=limit)
    await raft.start(core.machine)
    return core


async def write(core: Core, key: bytes, size: int) -> None:
    await core.propose(StoreCommand(put=put(key, b"v" * size)), PutOutcome)


async def free(core: Core, key: bytes) -> None:
    await core.propose(StoreCommand(delete_range=delete(key)), DeleteOutcome)
    core.machine.keys.compact(core.machine.keys.revision)


async def test_a_write_beyond_the_quota_raises_the_alarm_which_ends_when_there_is_room() -> None:
    core = await started(10_000)
    await write(core, b"a", 6000)
    with pytest.raises(RequestError) as caught:
        await write(core, b"b", 6000)
    assert caught.value.error is NO_SPACE
    await core.quota.clear_alarms()
    assert as_shown(core.machine.alarms.matching()) == [(5, NOSPACE)]
    # Also what would fit.
    with pytest.raises(RequestError):
        await write(core, b"c", 1)
    await free(core, b"a")
    await core.quota.clear_alarms()
    await write(core, b"c", 1)


async def test_the_alarm_of_another_member_ends_only_when_space_was_freed() -> None:
    core = await started(10_000_000)
    for key in (b"a", b"b", b"c", b"d"):
        await write(core, key, 1_000_000)
    core.machine.alarms.activate(6, AT_QUOTA)
    for key in (b"a", b"b", b"c", b"d"):
        await core.quota.clear_alarms()
        assert core.machine.alarms.at_quota == [6]
        await free(core, key)
    await core.quota.clear_alarms()
    assert core.machine.alarms.matching() == []


async def test_an_alarm_that_a_client_raised_stays() -> None:
    core = await started(10_000)
    core.machine.alarms.activate(5, NOSPACE)
    await core.quota.clear_alarms()
    assert core.machine.alarms.no_space


async def test_the_reserve_has_an_end() -> None:
    core = await started(10_000)
    assert await core.quota.admits(8_000_000, reserve=True)
    assert not await core.quota.admits(9_000_000, reserve=True)


async def test_non_growing_write_raises_no_alarm() -> None:
    core = await started(1)
    await core.propose(StoreCommand(delete_range=delete(b"a")), DeleteOutcome)
    await core.propose(StoreCommand(txn=txn(delete(b"a"))), TxnOutcome)
    assert core.machine.alarms.matching() == []


async def test_a_batch_at_the_quota_is_refused_call_by_call() -> None:
    core = await started(1000)
    await write(core, b"a", 500)
    calls = [
        PipeCall(id=1, txn=txn(put(b"b", b"v" * 500))),
        PipeCall(id=2, txn=txn(delete(b"a"))),
        PipeCall(id=3, swap=Swap(key=b"c", value=b"v")),
        PipeCall(id=4, swap=Swap(key=b"d", value=b"v" * 2000), reserve=True),
    ]
    request = PipeRequest(client=1, calls=calls)
    (work,) = PipeService(core, LeaseClock(core, SystemClock())).work(request.SerializeToString(), request)
    refused = {r.id: r.error.message for r in PipeResponse.FromString(await work).replies if r.HasField("error")}
    assert refused == dict.fromkeys((1, 3), f"{NO_SPACE.message}; quota_bytes is 1000")
    assert list(core.machine.keys.live) == [b"d"]
    # Older members apply the same entries, so the state machine must not be the one that refuses.
    assert not core.machine.alarms.no_space
