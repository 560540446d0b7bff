"""How nodes are asked."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator
from itertools import pairwise

import pytest

from kybern.api import errors
from kybern.clock import LoopClock, run_virtual
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.timing import MIN_USAGE_INTERVAL as INTERVAL
from master.interface import PodLocation
from master.usage.history import TIERS, Subject
from master.usage.scraper import STALE_INTERVALS, Scraper
from tests.background import background
from tests.unit.master.usage.readings import reading, running


class Nodes:
    """Nodes that are all alike, on virtual time."""

    def __init__(self, *names: str) -> None:
        self.clock = LoopClock()
        self.there = {name: PodLocation(name, f"{name}:10250", "", "") for name in names}
        self.silent: set[str] = set()
        self.asked: list[tuple[float, str]] = []
        self.meter = Scraper(lambda: self.there, self.clock, namespace_uid=lambda _: "u1")

    async def ask(self, location: PodLocation) -> pb.StatsResponse:
        now = self.clock.monotonic()
        self.asked.append((now, location.node))
        if location.node in self.silent:
            await asyncio.sleep(5)
            raise errors.unavailable("no answer")
        return reading(now + 1, running(f"on-{location.node}", 0.5 * (now + 1)), cores=2)

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with background(self.meter.run(self.ask)):
            yield


def test_nodes_are_scraped_in_turn_and_have_metrics_within_seconds() -> None:
    async def scenario() -> None:
        nodes = Nodes("n1", "n2", "n3")
        async with nodes.running():
            await asyncio.sleep(INTERVAL + 1)
            pod_usage = nodes.meter.pod("n3", "default", "on-n3")
            assert pod_usage is not None
            assert pod_usage[1].containers[0].cpu == pytest.approx(0.5)
            await asyncio.sleep(10 * INTERVAL)
            later = [(at, node) for at, node in nodes.asked if at > 2 * INTERVAL]
            assert len(later) == pytest.approx(27, abs=3)
            assert min(b[0] - a[0] for a, b in pairwise(later)) == pytest.approx(INTERVAL / 3)

    run_virtual(scenario())


def test_unresponsive_node_loses_its_metrics_and_blocks_no_other() -> None:
    async def scenario() -> None:
        nodes = Nodes("n1", "n2")
        async with nodes.running():
            await asyncio.sleep(60)
            nodes.silent.add("n1")
            await asyncio.sleep((STALE_INTERVALS + 1) * INTERVAL)
            assert nodes.meter.span("n1") is None
            assert nodes.meter.span("n2") is not None
            nodes.silent.clear()
            await asyncio.sleep(INTERVAL + 1)
            assert nodes.meter.span("n1") is not None
            del nodes.there["n1"]
            await asyncio.sleep(INTERVAL + 1)
            assert nodes.meter.span("n1") is None

    run_virtual(scenario())


def test_the_history_has_a_point_per_minute() -> None:
    async def scenario() -> None:
        nodes = Nodes("n1")
        async with nodes.running():
            await asyncio.sleep(600)
        history = nodes.meter.history
        assert set(history.subjects()) == {Subject("", "n1"), Subject("default", "on-n1", "u1")}
        (node, pod) = history.series([Subject("", "n1"), Subject("default", "on-n1", "u1")], TIERS["1h"])
        assert node.values["cpu"][-7:] == pytest.approx([2] * 7, rel=1e-2)
        assert node.values["received"][-7:] == pytest.approx([1000] * 7, rel=1e-2)
        assert pod.values["cpu"][-7:] == pytest.approx([0.5] * 7, rel=1e-2)

    run_virtual(scenario())


@pytest.mark.parametrize("count", [200, 3000])
def test_a_master_that_starts_lets_its_nodes_reconnect_first_and_then_connects_to_50_a_second(count: int) -> None:
    async def scenario() -> None:
        nodes = Nodes(*(f"n{number}" for number in range(count)))
        async with nodes.running():
            await asyncio.sleep(count / 50 + max(count / 50, INTERVAL) + 1)
        first = {node: at for at, node in reversed(nodes.asked)}
        assert len(first) == count
        assert min(first.values()) >= count / 50
        assert max(Counter(int(at) for at in first.values()).values()) <= 50

    run_virtual(scenario())
