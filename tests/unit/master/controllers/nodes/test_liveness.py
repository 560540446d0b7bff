"""The state machine's rules, one by one. tests/property/master/liveness has them under random faults."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from kybern.config.models import Cluster
from master.controllers.nodes.liveness import Liveness, State


class Leader:
    """Its term begins at 0, and it ticks each second. By default, heartbeats come each 2 s and the grace is 8 s."""

    def __init__(self, nodes: Iterable[str], **leases: float) -> None:
        self.liveness, self.now = Liveness(Cluster()), 0
        for name in (*nodes, *leases):
            self.liveness.renewed(name, 0, leases.get(name, 0))
        self.liveness.tick(0)

    def run(self, seconds: int, *heard: str) -> None:
        for _ in range(seconds):
            self.now += 1
            for name in heard:
                self.liveness.heard(name, self.now)
            self.liveness.tick(self.now)

    def until_lost(self, name: str, *heard: str) -> int:
        began = self.now
        while self.liveness.state(name) is not State.LOST and self.now < began + 1000:
            self.run(1, *heard)
        return self.now - began


def test_the_grace_period_starts_at_the_last_heartbeat_and_any_sign_ends_a_loss():
    leader = Leader("ab")
    leader.run(5, "a", "b")
    assert leader.until_lost("a", "b") == 8
    assert not leader.liveness.heard("a", leader.now, age=8)
    assert leader.liveness.heard("a", leader.now)
    assert leader.liveness.state("a") is State.ALIVE


def test_a_node_that_is_unknown_or_deleted_is_not_judged():
    leader = Leader("ab")
    leader.liveness.forget("a")
    leader.run(1, "a", "never seen")
    leader.run(20, "b")
    assert leader.liveness.state("a") is leader.liveness.state("never seen") is State.ALIVE


@pytest.mark.parametrize(("lease", "grace"), [(1, 8), (20, 20), (10**6, 300)])
def test_a_longer_lease_is_waited_for_until_the_node_asks_for_less(lease, grace):
    leader = Leader("b", a=lease)
    leader.run(2, "a", "b")
    assert leader.until_lost("a", "b") == grace
    leader.liveness.renewed("a", leader.now, 8)
    assert leader.until_lost("a", "b") == 8


@pytest.mark.parametrize(("nodes", "after_an_election", "later"), [(500, 10, 8), (2000, 40, 32), (5000, 65, 45)])
def test_a_new_leader_adds_the_reconnect_window(nodes, after_an_election, later):
    leader = Leader(map(str, range(nodes)))
    assert leader.until_lost("0", "1", "2") == after_an_election
    assert leader.until_lost("1", "2") == later


def test_nobody_is_lost_while_all_are_silent_and_each_gets_a_new_grace_period():
    leader = Leader("abc")
    leader.run(3, "a", "b", "c")
    leader.run(3)
    before = leader.liveness.all_silent
    leader.run(1000)
    assert (before, leader.liveness.all_silent) == (False, True)
    assert {leader.liveness.state(name) for name in "abc"} == {State.SILENT}
    assert leader.until_lost("a", "b") == 10


def test_a_pause_of_the_leader_restarts_every_grace_period_even_if_a_sign_comes_before_the_tick():
    leader = Leader("a", starting=300)
    leader.run(2, "a", "starting")
    leader.now += 20
    leader.liveness.heard("starting", leader.now)
    leader.liveness.tick(leader.now)
    assert leader.until_lost("a", "starting") == 9


def test_a_short_pause_of_the_leader_adds_no_more_than_its_length():
    leader = Leader("ab")
    leader.run(2, "a", "b")
    leader.run(4, "b")
    leader.now += 2
    assert leader.until_lost("a", "b") == 4


def test_a_node_that_renews_rarely_does_not_keep_a_dead_one_alive():
    leader = Leader(["dead"], old=20)
    for _ in range(3):
        leader.run(4)
        leader.run(1, "old")
        assert not leader.liveness.all_silent
    assert leader.liveness.state("dead") is State.LOST


def test_repeated_outages_delay_a_loss_only_up_to_a_limit():
    leader = Leader("ab")
    for _ in range(32):
        leader.liveness.outage(leader.now)
        leader.run(1, "b")
    assert leader.until_lost("a", "b") == 1


@pytest.mark.parametrize(("a_second", "seconds"), [(1, 10), (8, 38)])
def test_a_node_is_waited_for_only_while_many_others_are_coming_back(a_second, seconds):
    leader = Leader(map(str, range(500)))
    leader.run(4, "1")
    for second in range(4, seconds):
        assert leader.liveness.state("0") is State.ALIVE
        leader.run(1, *(str(n) for n in range(1, 2 + second * a_second)))
    assert leader.until_lost("0", "1") <= 1


def test_many_dead_nodes_do_not_delay_each_other():
    names = [str(n) for n in range(300)]
    leader = Leader(names)
    leader.run(4, *names)
    leader.run(8, *names[100:])
    assert {leader.liveness.state(name) for name in names[:100]} == {State.LOST}
