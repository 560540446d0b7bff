"""Programs that are asked about nodes, and pods that are moved."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping
from typing import Any

import pytest

from kybern.api import resources
from kybern.client.fake import FakeClient
from kybern.clock import LoopClock, run_virtual
from kybern.config.models import SchedulerConfig, SchedulerExtender
from kybern.problems import problems
from master.scheduler.extender import ExtenderError, Extenders
from master.scheduler.plugins.base import Handle
from master.scheduler.profile import standard
from master.scheduler.rebalancer import plan
from tests.unit.master.scheduler.cluster import Cluster
from tests.unit.master.scheduler.objects import info, node, snapshot
from tests.unit.master.scheduler.prerequisites import POD_GROUPS, group

URL = "http://extender.test"


class Program:
    """An extender's answers, as its HTTP server would give them."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, Any]] = []
        self.failing = False

    async def __call__(self, url: str, document: Mapping[str, Any], timeout: float) -> Any:
        self.asked.append((url, document))
        if self.failing:
            raise ExtenderError("no answer in time")
        names = document["nodenames"]
        if url.endswith("/filter"):
            return {"nodenames": [n for n in names if n != "n1"], "failedNodes": {"n1": "node(s) had no licence"}}
        return [{"host": name, "score": 10 if name == "n3" else 0} for name in names]


def extended(**more: Any) -> tuple[Cluster, Program]:
    program = Program()
    extender = SchedulerExtender(url=URL, filter="filter", prioritize="prioritize", **more)
    cluster = Cluster(SchedulerConfig(extenders=[extender]))
    cluster.scheduler.extenders._send = program
    return cluster, program


def test_extender_filters_and_prioritizes_nodes() -> None:
    async def main() -> None:
        cluster, program = extended(weight=10)
        for number in (1, 2, 3):
            cluster.node(f"n{number}")
        async with cluster.running():
            await cluster.pod("a")
            await asyncio.sleep(1)
            assert cluster.where("a") == "n3"
            assert [url for url, _ in program.asked] == [f"{URL}/filter", f"{URL}/prioritize"]
            assert program.asked[0][1]["pod"]["metadata"]["name"] == "a"
            for name in ("n2", "n3"):
                await cluster.client.delete(resources.NODES, name)
            await cluster.pod("b")
            await asyncio.sleep(1)
            assert cluster.condition("b")["message"] == "0/1 nodes are available: 1 node(s) had no licence."

    run_virtual(main())


@pytest.mark.parametrize("ignorable", [True, False])
def test_failing_extender_blocks_pods_unless_ignorable(ignorable: bool) -> None:
    async def main() -> None:
        cluster, program = extended(ignorable=ignorable, resources=["example.com/thing"])
        program.failing = True
        cluster.node("n1", extra={"example.com/thing": "4"})
        async with cluster.running():
            await cluster.pod("plain")
            await cluster.pod("thing", requests={"example.com/thing": "1"})
            await asyncio.sleep(1)
            assert cluster.where("plain") == "n1"
            assert cluster.where("thing") == ("n1" if ignorable else "")
            assert [finding.reason for finding in problems().current()] == (["ExtenderIgnored"] if ignorable else [])
            if not ignorable:
                assert "no answer in time" in cluster.condition("thing")["message"]
                program.failing = False
                cluster.node("n2", extra={"example.com/thing": "4"})
                await asyncio.sleep(5)
                assert cluster.where("thing") == "n2"

    run_virtual(main())


@pytest.mark.parametrize(
    ("answer", "where"),
    [
        ({"Nodes": None, "NodeNames": ["n2"], "FailedNodes": None, "Error": ""}, "n2"),
        ({"Nodes": {"metadata": {}, "items": [{"metadata": {"name": "n2"}}]}, "NodeNames": None}, "n2"),
        ({"Nodes": None, "NodeNames": None}, ""),
        ({"NodeNames": ["n2"], "Error": "out of licences"}, ""),
        ({"NodeNames": 5}, ""),
    ],
)
def test_answers_as_go_writes_them_and_an_extender_that_binds(answer: Any, where: str) -> None:
    async def main() -> None:
        cluster, _ = extended(bind="bind", node_cache_capable=False)
        bound = []

        async def send(url: str, document: Mapping[str, Any], timeout: float) -> Any:
            if url.endswith("/bind"):
                bound.append(document["node"])
                return {"Error": ""}
            assert document["nodes"]["items"][0]["status"]["allocatable"]
            return answer if url.endswith("/filter") else "nonsense"

        cluster.scheduler.extenders._send = send
        cluster.node("n1", cpu="64")
        cluster.node("n2")
        async with cluster.running():
            await cluster.pod("a")
            await asyncio.sleep(1)
            assert bound == ([where] if where else [])
            assert not cluster.where("a")
            assert where or URL in cluster.condition("a")["message"]

    run_virtual(main())


def test_extenders_apply_to_gangs_and_preemption() -> None:
    async def main() -> None:
        cluster, _ = extended()
        cluster.node("n1", cpu="3")
        cluster.node("n2", cpu="3")
        cluster.client.put(POD_GROUPS, group("train", 3))
        for name in "abc":
            await cluster.pod(name, requests={"cpu": "1"}, schedulingGroup={"podGroupName": "train"})
        async with cluster.running():
            await asyncio.sleep(5)
            assert [cluster.where(name) for name in "abc"] == ["n2"] * 3
            await cluster.pod("filler", requests={"cpu": "3"}, nodeName="n1")
            await cluster.pod("urgent", requests={"cpu": "1"}, priority=10)
            await asyncio.sleep(5)
            assert cluster.scheduler.snapshot.node_of(cluster.client.all(resources.PODS)[-1]["metadata"]["uid"]) == "n2"

    run_virtual(main())


def test_a_cordon_moves_nothing() -> None:
    on = snapshot(node("n1", unschedulable=True), node("n2"))
    on.place(info("owned", owner="rs"), "n1")
    assert not plan(on, lambda _: standard())


def test_no_requests_without_extenders() -> None:
    assert not Extenders((), FakeClient(LoopClock())).concerns_pod(info("p"))


def test_pods_move_from_full_nodes_and_from_those_they_may_not_be_on() -> None:
    on = snapshot(node("n1", cpu="4"), node("n2", cpu="4"))
    profile = standard(Handle(rng=random.Random(0)))
    for number in range(4):
        on.place(info(f"p{number}", requests={"cpu": "1"}, owner="rs"), "n1")
    before = on.requested.copy()
    moves = plan(on, lambda _: profile)
    assert (on.requested == before).all()
    assert {(m.node, m.to) for m in moves} == {("n1", "n2")}
    assert len(moves) == 2
    on = snapshot(node("n1", taints=[{"key": "special", "effect": "NoSchedule"}]), node("n2"))
    on.place(info("owned", owner="rs"), "n1")
    on.place(info("alone"), "n1")
    assert [(m.info.key.name, m.to) for m in plan(on, lambda _: profile)] == [("owned", "n2")]


def test_rebalancing_asks_for_evictions_and_is_off_by_default() -> None:
    async def main() -> None:
        for interval, expected_evictions in ((None, 0), (60.0, 1)):
            cluster = Cluster(SchedulerConfig(rebalance_interval=interval))
            cluster.node("n1")
            async with cluster.running():
                await cluster.pod("web", owner="rs", requests={"cpu": "1"})
                await asyncio.sleep(2)
                cluster.node("n1", taints=[{"key": "special", "effect": "NoSchedule"}])
                cluster.node("n2")
                await asyncio.sleep(70)
                assert len([c for c in cluster.client.calls if c.subresource == "eviction"]) == expected_evictions

    run_virtual(main())
