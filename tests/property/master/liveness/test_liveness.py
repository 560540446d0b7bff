"""No healthy node is lost, each dead one is lost in time, and none is while all are silent."""

from __future__ import annotations

import inspect
import textwrap
from typing import Any

import pytest

from master.controllers.nodes.liveness import Liveness
from master.controllers.nodes.monitor import NodeMonitor
from master.heartbeats import Heartbeats
from tests.property.master.liveness import faults
from tests.property.master.liveness.faults import simulate


@pytest.mark.parametrize(
    ("size", "seeds"),
    [
        (3, range(10)),
        (300, [0]),
        pytest.param(3, range(10, 30), marks=pytest.mark.slow),
        pytest.param(300, range(1, 4), marks=pytest.mark.slow),
        pytest.param(5000, [0], marks=pytest.mark.slow),
    ],
)
def test_random_faults_lose_the_dead_nodes_and_no_others(size, seeds):
    assert {seed: found for seed in seeds if (found := simulate(size, seed))} == {}


def mutate(monkeypatch: pytest.MonkeyPatch, method: Any, old: str, new: str) -> None:
    source = textwrap.dedent(inspect.getsource(method))
    assert old in source
    scope = dict(method.__globals__)
    exec(f"from __future__ import annotations\n{source.replace(old, new)}", scope)
    monkeypatch.setattr(scope[method.__qualname__.partition(".")[0]], method.__name__, scope[method.__name__])


HEALTHY, LATE = "the healthy node", "was not lost within"
# A rule, the change that breaks it, and the size, the fault and the violation that show it.
MUTANTS = {
    "stopwatch": (Liveness._advance, "min(now, self._runs_until)", "now", 3, "store_fails_for_long", HEALTHY),
    "leadership": (NodeMonitor.run, "self._leadership_is_renewed()", "True", 3, "store_fails_for_long", HEALTHY),
    "kubelet": (Liveness.heard, "max(grace, node.requested)", "grace", 300, "no_fault", HEALTHY),
    "witness": (Liveness.tick, "if witnessed", "if True", 3, "all_are_cut_off", "all nodes were silent"),
    "end of silence": (Liveness.heard, "self._end_silence()", "pass", 300, "all_are_cut_off", HEALTHY),
    "silent time": (
        Liveness._end_silence,
        "min(self._time, self._all_late)",
        "self._time",
        3,
        "all_are_cut_off",
        HEALTHY,
    ),
    "kubelet as witness": (Liveness.heard, "silence >= usual", "False", 3, "all_are_cut_off", HEALTHY),
    "silent master": (
        NodeMonitor._follow,
        "reported_at is not None",
        "False",
        5000,
        "masters_are_partitioned",
        HEALTHY,
    ),
    "patience": (Heartbeats.receive, "* 2 / 3", "* 2", 3, "masters_are_partitioned", HEALTHY),
    "acknowledgement": (
        Heartbeats.reports,
        "yield",
        "self._acknowledged = now; yield",
        3,
        "masters_are_partitioned",
        HEALTHY,
    ),
    "counting": (Heartbeats.receive, "* 2 / 3", "/ 6", 3, "no_fault", "renewed their Leases"),
    "backlog": (Liveness.heard, "+ BACKLOG_DELAY", "", 300, "admission_is_slow", HEALTHY),
    "limit": (Liveness._deadline, "+ limit", "+ math.inf", 3, "a_master_flaps", "keep a dead node alive"),
    "ages": (NodeMonitor._take, "now, age)", "now)", 3, "no_fault", LATE),
    "tick at the deadline": (NodeMonitor._sleep, "min(delay, max(left, _MIN_DELAY))", "delay", 3, "no_fault", LATE),
}


@pytest.mark.parametrize("rule", MUTANTS)
@pytest.mark.slow
def test_the_simulation_notices_a_broken_rule(rule, monkeypatch):
    method, old, new, size, fault, violation = MUTANTS[rule]
    mutate(monkeypatch, method, old, new)
    runs = (simulate(size, seed, [getattr(faults, fault)]) for seed in range(300))
    assert any(violation in found for run in runs for found in run)
