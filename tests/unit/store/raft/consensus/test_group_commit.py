"""When a leader waits for more commands before it makes an entry."""

from __future__ import annotations

import asyncio

from store.raft.consensus.group_commit import FULL_BATCH_BYTES, GroupCommit


def gathering() -> tuple[GroupCommit, asyncio.Event]:
    over = asyncio.Event()
    return GroupCommit(over.set), over


async def test_single_caller_has_no_delay() -> None:
    group_commit, _ = gathering()
    group_commit.record_entry(10.0, 1)
    assert not group_commit.should_delay(10.001, 1, 300)


async def test_delay_grows_with_concurrency() -> None:
    group_commit, _ = gathering()
    group_commit.record_entry(10.0, 2)
    assert [group_commit.delay(10.001, waiting, 300) for waiting in (1, 2, 6, 14, 500)] == [
        0,
        0.001,
        0.002,
        0.004,
        0.004,
    ]


async def test_old_load_is_ignored() -> None:
    group_commit, _ = gathering()
    group_commit.record_entry(10.0, 100)
    assert group_commit.delay(10.01, 1, 300) > 0
    assert group_commit.delay(11.0, 1, 300) == 0


async def test_full_batch_has_no_delay() -> None:
    group_commit, _ = gathering()
    group_commit.record_entry(10.0, 100)
    assert group_commit.should_delay(10.01, 3, 900)
    assert not group_commit.takes(900)
    assert group_commit.takes(FULL_BATCH_BYTES)
    assert not group_commit.should_delay(10.01, 100, FULL_BATCH_BYTES)
    group_commit.stop()


async def test_entry_is_appended_after_the_delay() -> None:
    group_commit, over = gathering()
    group_commit.record_entry(10.0, 8)
    assert group_commit.should_delay(10.001, 1, 300)
    # Asked again meanwhile, nothing changes.
    assert group_commit.should_delay(10.002, 2, 600)
    await over.wait()
    assert group_commit.takes(300)
    assert not group_commit.should_delay(10.003, 2, 600)
    # The next one waits anew.
    group_commit.record_entry(10.003, 8)
    assert group_commit.should_delay(10.004, 1, 300)
    group_commit.stop()
