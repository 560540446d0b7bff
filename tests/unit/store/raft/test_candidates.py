"""Two members whose leader is gone, and who would both lead: one gives way, instead of sharing the votes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.store.raft.rig import TIMING, HardenedRig, Time, append, pass_time

GONE = "a"


class Pair:
    """Members b and c of a group of three; messages for the third are lost."""

    def __init__(self, time: Time, directory: Path) -> None:
        self.time = time
        self.rigs = {
            name: HardenedRig(time, directory / name, name=name, peers=(GONE, other)) for name, other in ("bc", "cb")
        }
        for rig in self.rigs.values():
            rig.deliver(GONE, append(5, (1, 0), [], commit=1))
            rig.hardened.disconnected(GONE)

    def want(self, *names: str) -> None:
        """Let the time-outs of these members end now; ticks come before messages."""
        for name in names:
            self.rigs[name].raft._SyncObj__raftElectionDeadline = self.time.now - 0.001
        for name in names:
            self.rigs[name].tick()

    def exchange(self) -> None:
        """Deliver what they have for each other, and what comes of that, with ticks between."""
        for _ in range(10):
            for name, rig in self.rigs.items():
                messages, rig.out[:] = list(rig.out), []
                for peer, message in messages:
                    if peer != GONE:
                        self.rigs[peer].deliver(name, message)
            for rig in self.rigs.values():
                rig.tick()

    def leaders(self) -> list[str]:
        return [name for name, rig in self.rigs.items() if rig.hardened.leads]


@pytest.fixture
def pair(time: Time, tmp_path: Path) -> Iterator[Pair]:
    candidates = Pair(time, tmp_path)
    yield candidates
    for rig in candidates.rigs.values():
        rig.journal.close()


def test_concurrent_pre_votes_later_name_wins(pair: Pair) -> None:
    pair.want("b", "c")
    pair.exchange()
    assert pair.leaders() == ["c"]
    assert {rig.hardened.term for rig in pair.rigs.values()} == {6}


def test_concurrent_pre_votes_better_log_wins(pair: Pair) -> None:
    pair.rigs["b"].deliver(GONE, append(5, (1, 0), [(2, 5), (3, 5)], commit=1))
    pair.rigs["b"].hardened.disconnected(GONE)
    pair.want("b", "c")
    pair.exchange()
    assert pair.leaders() == ["b"]


def test_granting_a_pre_vote_delays_the_own(pair: Pair) -> None:
    # c's own trial is due in the moment in which it votes for b's.
    pair.want("b")
    pair.rigs["c"].raft._SyncObj__raftElectionDeadline = pair.time.now + 0.001
    (request,) = pair.rigs["b"].replies("c", "request_vote")
    pair.rigs["c"].deliver("b", request)
    pair.time.now += 0.002
    pair.rigs["c"].tick()
    assert pair.rigs["c"].replies("b", "request_vote") == []
    pair.exchange()
    assert pair.leaders() == ["b"]


def test_pre_voter_campaigns_if_the_candidate_is_silent(pair: Pair) -> None:
    pair.want("b")
    (request,) = pair.rigs["b"].replies("c", "request_vote")
    pair.rigs["c"].deliver("b", request)
    pass_time(pair.time, pair.rigs["c"], TIMING.election_max + 0.1)
    assert pair.rigs["c"].replies("b", "request_vote")


def test_yielding_discards_own_pre_votes(pair: Pair) -> None:
    pair.want("b", "c")
    (request,) = pair.rigs["c"].replies("b", "request_vote")
    pair.rigs["b"].deliver("c", request)
    pair.rigs["b"].deliver("c", {"type": "response_vote", "trial": True, "term": 6, "granted": True, "voter_term": 5})
    pair.rigs["b"].tick()
    assert pair.rigs["b"].hardened.term == 5


def test_pre_vote_winner_grants_no_pre_vote(pair: Pair) -> None:
    pair.want("b", "c")
    (request,) = pair.rigs["c"].replies("b", "request_vote")
    rig = pair.rigs["b"]
    rig.deliver("c", {"type": "response_vote", "trial": True, "term": 6, "granted": True, "voter_term": 5})
    rig.deliver("c", request)
    assert [vote["granted"] for vote in rig.replies("c", "response_vote")] == [False]
    rig.tick()
    assert rig.hardened.term == 6
