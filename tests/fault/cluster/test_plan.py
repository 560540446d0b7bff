"""The plan of faults."""

from __future__ import annotations

import itertools

import pytest

from tests.fault.cluster.plan import KINDS, MAX_DURATION, MIN_DURATION, RECOVERY, Fault, make_plan

MASTERS = dict.fromkeys(("m1", "m2", "m3"), ("store", "master"))
NODES = {f"n{number}": ("containerd", "node") for number in range(1, 7)}


def plan_of(seed: int) -> list[Fault]:
    return make_plan(seed, 200, MASTERS, NODES, MAX_DURATION)


def test_the_seed_decides_the_plan() -> None:
    assert plan_of(1) == plan_of(1) != plan_of(2)


@pytest.mark.parametrize("seed", range(5))
def test_every_kind_strikes_masters_and_nodes_and_each_host_recovers_in_between(seed: int) -> None:
    plan = plan_of(seed)
    assert len(plan) == 200
    assert {(fault.kind, fault.host[0]) for fault in plan} == set(itertools.product(KINDS, "mn"))
    assert all(MIN_DURATION <= fault.duration <= MAX_DURATION for fault in plan)
    overlapping = [(a.host, b.host) for a, b in itertools.combinations(plan, 2) if b.start < a.end]
    assert {(a[0], b[0]) for a, b in overlapping} == set(itertools.product("mn", "mn"))
    for host in (*MASTERS, *NODES):
        own = [fault for fault in plan if fault.host == host]
        assert all(after.start >= before.end + RECOVERY for before, after in itertools.pairwise(own))
