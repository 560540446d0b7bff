"""When a leader sends news of a commit that no entries have taken along."""

from __future__ import annotations

from collections.abc import Callable
from unittest.mock import Mock

import pytest

from tests.unit.store.raft.nodes import unstarted_node


class Leader:
    """A node that leads, its core as told, and a loop whose timer fires when the test says so."""

    def __init__(self) -> None:
        self.timers: list[Callable[[], None]] = []
        self.node = unstarted_node()
        self.raft = self.node._raft = Mock(leads=True, commit_index=7, commit_sent=6, commit_update_awaited=False)
        self.node._loop = Mock(
            call_later=lambda _seconds, call, *arguments: self.timers.append(lambda: call(*arguments))
        )

    def fire(self) -> None:
        self.timers.pop()()


@pytest.fixture
def leader() -> Leader:
    return Leader()


def test_commit_update_is_sent_without_entries(leader: Leader) -> None:
    leader.node.schedule_commit_update()
    leader.fire()
    assert leader.raft.commit_update_awaited
    assert leader.timers == []


def test_piggybacked_commit_needs_no_update(leader: Leader) -> None:
    leader.node.schedule_commit_update()
    leader.raft.commit_sent = 7
    leader.fire()
    assert not leader.raft.commit_update_awaited
    assert leader.timers == []


def test_a_later_commit_waits_as_long(leader: Leader) -> None:
    leader.node.schedule_commit_update()
    leader.raft.commit_index, leader.raft.commit_sent = 8, 7
    leader.fire()
    assert not leader.raft.commit_update_awaited
    leader.fire()
    assert leader.raft.commit_update_awaited


def test_deposed_leader_sends_no_commit_update(leader: Leader) -> None:
    leader.node.schedule_commit_update()
    leader.raft.leads = False
    leader.fire()
    assert not leader.raft.commit_update_awaited
    assert leader.timers == []
