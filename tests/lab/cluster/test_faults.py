"""Leaders that are killed, nodes that are cut off, masters that are stopped. Times are printed, not asserted."""

from __future__ import annotations

import pytest

from tests.lab.cluster.clusters import Cluster
from tests.lab.cluster.writes import kept, names, write

__all__ = ["kept"]

pytestmark = pytest.mark.lab


@pytest.mark.parametrize("daemon", ["store", "master"])
@pytest.mark.failover
def test_the_loss_of_a_leader_loses_no_object(cluster: Cluster, kept: set[str], daemon: str) -> None:
    lost = cluster.kill_leader(daemon)
    cluster.until(lambda: write(cluster), f"writes after the loss of the {daemon}'s leader")
    assert names(cluster) == kept

    def another_leads() -> bool:
        leading = [host for (host, name), one in cluster.command.status().items() if name == daemon and one["leader"]]
        return len(leading) == 1 and leading != [lost]

    cluster.until(another_leads, f"another {daemon} leads")
    cluster.command("start", lost, daemon)
    assert names(cluster) == kept


@pytest.mark.failover
def test_all_stores_killed_at_once_lose_nothing(cluster: Cluster, kept: set[str]) -> None:
    for master in cluster.lab.file.masters:
        cluster.command("kill", master, "store")
    cluster.command("up", timeout=300)
    cluster.until(lambda: write(cluster), "writes after all stores were killed")
    assert names(cluster) == kept


@pytest.mark.failover
def test_a_node_that_is_cut_off_is_replaced_and_nothing_runs_twice(hello: Cluster) -> None:
    hello.command("cut", "n1")
    hello.until(lambda: list(hello.ready_nodes()) == ["n2"], "n1 is NotReady")
    hello.until(lambda: hello.placed("app=hello")["n2"] == 4, "all four run on n2")
    hello.command("heal", "n1")
    hello.until(lambda: set(hello.ready_nodes()) == {"n1", "n2"}, "n1 is ready again")
    hello.until(lambda: len(hello.pods("app=hello")) == 4, "the lost pods are gone")
    hello.until(lambda: len(hello.containers("kybern/hello:1")) == 4, "nothing runs twice")
    # Its routing follows by a watch of its own; nothing puts that before the end of its pods.
    hello.until_routed()
    assert hello.unanswered(20) == []


def test_a_killed_agent_adopts_what_runs(hello: Cluster) -> None:
    assert set(hello.placed("app=hello")) == {"n1", "n2"}
    # A killed agent leaves the routes as they are.
    hello.until_routed()
    before = sorted(hello.containers("kybern/hello:1"))
    hello.command("kill", "n1", "node")
    assert hello.unanswered(20) == []
    hello.command("start", "n1", "node")
    hello.until(lambda: sum(hello.placed("app=hello").values()) == 4, "four are ready")
    assert sorted(hello.containers("kybern/hello:1")) == before
    assert {c["restartCount"] for p in hello.pods("app=hello") for c in p["status"]["containerStatuses"]} == {0}


@pytest.mark.failover
def test_a_paused_leader_is_fenced_when_it_resumes(hello: Cluster) -> None:
    stopped = hello.kill_leader("master", "--signal", "STOP")
    hello.until(lambda: write(hello), "writes while the leading master is stopped")
    # The balancer may not have noticed yet, although a write has gone to another master.
    hello.after_failover("scale", "deployment", "hello", "--replicas=6", "--request-timeout=10s")
    hello.until(lambda: sum(hello.placed("app=hello").values()) == 6, "six replicas")
    hello.command("kill", stopped, "master", "--signal", "CONT")
    hello.kubectl("scale", "deployment", "hello", "--replicas=3")
    hello.until(lambda: len(hello.pods("app=hello")) == 3, "three replicas")
    hello.until(lambda: len(hello.containers("kybern/hello:1")) == 3, "three containers")
