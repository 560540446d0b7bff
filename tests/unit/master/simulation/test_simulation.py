"""A small cluster in virtual time: what moves, what waits and why, and the same answer for the same question."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from kybern.client.memory_store import MemoryStore
from kybern.client.store import prefix_end
from kybern.clock import run_virtual
from master.simulation import initial_objects
from master.simulation.cluster import Report, play
from master.simulation.scenario import ScenarioError, of

CLUSTER: dict[str, Any] = {
    "duration": "10m",
    "nodes": [{"count": 4, "zones": ["a", "b"]}],
    "workloads": [{"name": "web", "replicas": 8, "cpu": "500m"}],
    "events": [
        {"at": "1m", "lose": ["node-3"]},
        {"at": "3m", "run": [{"name": "big", "replicas": 4, "cpu": "7500m"}]},
        {"at": "5m", "restore": ["node-3"], "drain": ["node-1"]},
        {"at": "7m", "add": [{"count": 4}]},
    ],
}


def simulated(**changes: Any) -> Report:
    return run_virtual(play(of({**CLUSTER, **changes}, Path()), [], lambda _: None))


def test_simulation_report_is_deterministic() -> None:
    report = simulated()
    assert (report.nodes, report.pods, report.seconds) == (8, 12, 600)
    lost, started, emptied, grown = report.events
    (web,) = lost.moved
    assert (web.workload, web.gone, web.came, web.left) == ("default/deployment/web", 2, 2, {"node-3": 2})
    # Silence is noticed after the grace period of 8 s, of which the last interval may have passed; then pods start.
    assert web.whole is not None
    assert 6 < web.whole < 20
    (waiting,) = started.waiting
    assert waiting.pods == 4
    assert "3 Insufficient cpu" in waiting.reason
    assert {m.workload: m.left for m in emptied.moved}["default/deployment/web"].keys() == {"node-1"}
    assert not grown.waiting
    assert msgspec.json.encode(simulated()) == msgspec.json.encode(report)


def test_simulation_from_a_cluster_snapshot_keeps_its_state(tmp_path: Path) -> None:
    """Pods that run in the copy stay where they are, and are moved when their node is lost."""
    moment = "2026-03-01T10:00:00Z"
    nodes = list(initial_objects.nodes(of({"nodes": [{"count": 2}]}, tmp_path).nodes[0], 1, initial_objects.newest([])))
    pod = {
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "alone", "namespace": "default", "uid": "1", "creationTimestamp": moment},
        "spec": {"nodeName": "node-1", "containers": [{"name": "main", "image": "a"}]},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    }  # fmt: skip
    scenario = of({"duration": "2m", "events": [{"at": 10, "lose": ["node-1"]}]}, tmp_path)
    report = run_virtual(play(scenario, [*nodes, pod], lambda _: None))
    assert (report.beginning.moved, report.beginning.ready) == ([], 1)
    # Nobody makes a pod anew that belongs to nobody.
    (moved,) = report.events[0].moved
    assert (moved.workload, moved.gone, moved.came, moved.whole) == ("default/pod/alone", 1, 0, None)
    assert [(h.workload, h.pods) for h in report.events[0].held] == [("default/pod/alone", 1)]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"duration": "soon"}, "'soon' is not a duration (write it like 10s, 500ms or 1h30m)"),
        ({"nodes": [{"cont": 4}]}, "Object contains unknown field `cont`"),
        ({"nodes": [{"count": 20000}]}, "nodes: at most 10000 can be simulated"),
        ({"workloads": [{"name": "web", "cpu": "much"}]}, "workloads: web.cpu: quantities must match"),
        ({"events": [{"at": "1h", "lose": ["node-1"]}]}, "events: at 3600 s is not within the duration, 600 s"),
        ({"events": [{"lose": ["n9"]}]}, "there is no node n9"),
        ({"events": [{"apply": ["none.yaml"]}]}, "cannot read none.yaml"),
        ({"events": [{"scale": [{"name": "nobody", "replicas": 1}]}]}, "nobody is refused"),
    ],
)
def test_invalid_scenarios(changes: dict[str, Any], message: str) -> None:
    with pytest.raises(ScenarioError) as raised:
        simulated(**{"nodes": [{"count": 1}], "workloads": [], **changes})
    assert message in str(raised.value)


async def test_metrics_do_not_take_the_place_of_their_nodes():
    store = MemoryStore()
    nodes = [
        {"apiVersion": version, "kind": kind, "metadata": {"name": "n1"}}
        for version, kind in (("v1", "Node"), ("metrics.k8s.io/v1beta1", "NodeMetrics"))
    ]
    assert await initial_objects.put(store, nodes) == 1
    (stored,) = (await store.range(b"/registry/", prefix_end(b"/registry/"))).items
    assert b'"Node"' in stored.value
    await store.close()
