"""The plan of faults."""

from __future__ import annotations

import itertools

import pytest

from tests.fault.cluster.plan import (
    ALL_MASTERS,
    CLONE,
    HOST_KINDS,
    MAX_DURATION,
    MIN_DURATION,
    RECOVERY,
    RESTORE,
    TWIN,
    Fault,
    Options,
    make_plan,
)

MASTERS = dict.fromkeys(("m1", "m2", "m3"), ("store", "master"))
NODES = {f"n{number}": ("containerd", "node") for number in range(1, 7)}


def plan_of(seed: int) -> list[list[Fault]]:
    return make_plan(seed, 200, Options(MASTERS, NODES))


def test_the_seed_decides_the_plan() -> None:
    assert plan_of(1) == plan_of(1) != plan_of(2)


@pytest.mark.parametrize("seed", range(5))
def test_every_kind_strikes_masters_and_nodes_and_each_host_recovers_in_between(seed: int) -> None:
    rounds = plan_of(seed)
    plan = list(itertools.chain(*rounds))
    assert {(fault.kind, fault.host[0]) for fault in plan} >= set(itertools.product(HOST_KINDS, "mn"))
    assert {(fault.kind, fault.host) for fault in plan if fault.kind not in HOST_KINDS} == {
        (TWIN, "n6"),
        (CLONE, "n6"),
        (RESTORE, ALL_MASTERS),
    }
    assert all(MIN_DURATION <= fault.duration <= MAX_DURATION for fault in plan)
    overlapping = [
        (a.host, b.host) for faults in rounds for a, b in itertools.combinations(faults, 2) if b.start < a.end
    ]
    assert {(a[0], b[0]) for a, b in overlapping} == set(itertools.product("mn", "mn"))
    for faults, host in itertools.product(rounds, (*MASTERS, *NODES)):
        own = [fault for fault in faults if fault.host in (host, ALL_MASTERS if host in MASTERS else host)]
        assert all(after.start >= before.end + RECOVERY for before, after in itertools.pairwise(own))


@pytest.mark.parametrize("count", [1, 2, 3, 8, 41, 200, 2000])
def test_a_plan_has_as_many_faults_as_were_asked_for(count: int) -> None:
    assert {sum(map(len, make_plan(seed, count, Options(MASTERS, NODES)))) for seed in range(10)} == {count}


def test_backups_are_restored_twice_and_out_of_order() -> None:
    assert [fault.backup for faults in plan_of(1) for fault in faults if fault.kind == RESTORE] == [0, 1, 1, 0]


def test_partitions_go_each_way_between_nodes_and_masters_and_between_masters_also_on_single_ports() -> None:
    directions = set()
    for fault in itertools.chain(*plan_of(1), *plan_of(2)):
        if flow := fault.flow:
            ends = fault.host[0] + flow.peers[0][0]
            directions.add((ends if flow.outbound else ends[::-1], bool(flow.port or flow.source_port)))
    assert directions == set(itertools.product(("nm", "mn", "mm"), (False, True)))
