"""A plugin of the administrator's is obeyed with any one hook, or refused before the master starts."""

from __future__ import annotations

import asyncio
import re
import sys
from types import ModuleType
from typing import Any

import pytest

from kybern.clock import run_virtual
from kybern.config.models import SchedulerConfig, SchedulerProfile
from master.scheduler.plugins.base import FilterPlugin, Preemption, UnfitError
from master.scheduler.profile import check_profiles
from tests.manual import block_with
from tests.unit.master.scheduler.cluster import Cluster

SETTINGS = SchedulerConfig([SchedulerProfile(enabled=["own:Rule"])])


@pytest.fixture
def own(monkeypatch: pytest.MonkeyPatch) -> Any:
    """The module `own`."""
    monkeypatch.setitem(sys.modules, "own", module := ModuleType("own"))
    return module


def rule(*bases: type, **members: object) -> type:
    return type("Rule", bases, {"__init__": lambda _self, _handle: None, **members})


def outcome(settings: SchedulerConfig = SETTINGS, **pod: Any) -> str:
    """A pod's node among n1 to n4, or the message that it waits with."""

    async def main() -> str:
        check_profiles(settings)
        cluster = Cluster(settings)
        for name in ("n1", "n2", "n3", "n4"):
            cluster.node(name, labels={"licence": name})
        async with cluster.running():
            await cluster.pod("p", **pod)
            await asyncio.sleep(0.5)
            return cluster.where("p") or str(cluster.condition("p")["message"])

    return run_virtual(main())


def unfit(*_: object) -> None:
    raise UnfitError("it says no")


async def unfit_later(*_: object) -> None:
    unfit()


def only_n4(_self: object, _pod: object, snapshot: Any) -> list[int]:
    return [int(node is not None and node.name == "n4") for node in snapshot.nodes]


def nowhere(_self: object, _pod: object, snapshot: Any) -> list[bool]:
    return [False] * len(snapshot.nodes)


@pytest.mark.parametrize(
    ("plugin", "expected"),
    [
        (rule(filter=only_n4), "n4"),
        (rule(filter=nowhere), "4 node(s) were ruled out by Rule"),
        (rule(FilterPlugin, filter=nowhere, name="Named"), "4 node(s) were ruled out by Named"),
        (rule(filter=lambda *_: False), "Rule must return None, or one value for each entry of snapshot.nodes"),
        (rule(score=lambda _self, _pod, snapshot, rows: [100 * (row == snapshot.rows["n2"]) for row in rows]), "n2"),
        (rule(hold=lambda *_: ("Held", "it says no")), "it says no"),
        (rule(pre_filter=lambda *_: "it says no"), "it says no"),
        (rule(reserve=unfit), "it says no"),
        (rule(permit=unfit_later), "it says no"),
        (rule(pre_bind=unfit_later), "it says no"),
        (rule(bind=unfit_later), "it says no"),
    ],
)
def test_a_plugin_with_one_hook_is_obeyed(own: Any, plugin: type, expected: str) -> None:
    own.Rule = plugin
    assert expected in outcome()


def test_a_post_filter_is_asked_although_no_pod_has_a_lower_priority(own: Any) -> None:
    asked: list[str] = []

    def post_filter(_self: object, pod: Any, *_: object) -> Preemption | None:
        asked.append(pod.key.name)
        return None

    own.Rule = rule(post_filter=post_filter)
    assert "Insufficient cpu" in outcome(requests={"cpu": "1000"})
    assert "p" in asked


def test_a_plugin_with_order_sorts_the_queue(own: Any) -> None:
    async def main() -> list[str]:
        cluster = Cluster(SETTINGS)
        cluster.node("n1", cpu="1")
        for name in "abc":
            await cluster.pod(name, requests={"cpu": "1"})
        async with cluster.running():
            await asyncio.sleep(1)
            return [name for name in "abc" if cluster.where(name)]

    own.Rule = rule(order=lambda _self, pod: (pod.key.name != "b",))
    assert run_virtual(main()) == ["b"]
    with pytest.raises(ValueError, match=r"profile late: plugin Rule: .*the first profile must enable it"):
        check_profiles(SchedulerConfig([SchedulerProfile(), SchedulerProfile(name="late", enabled=["own:Rule"])]))


@pytest.mark.parametrize(
    ("plugin", "problem"),
    [
        (rule(), "it has none of the methods order, hold, pre_filter, filter"),
        (rule(FilterPlugin, Filter=nowhere, explain=lambda *_: None), "it has none of the methods"),
        (rule(filter=lambda _self, _pod: None), "its method must be `def filter(self, pod, snapshot)`"),
        (rule(filter=True), "its method must be `def filter(self, pod, snapshot)`"),
        (rule(filter=unfit_later), "its method must be `def filter(self, pod, snapshot)`"),
        (rule(filter=nowhere, explain=nowhere), "its method must be `def explain(self, pod, snapshot, rows)`"),
        (rule(permit=unfit), "its method must be `async def permit(self, pod, node)`"),
        (rule(filter=nowhere, __init__=unfit), "it says no"),
    ],
)
def test_a_plugin_that_would_never_work_is_refused(own: Any, plugin: type, problem: str) -> None:
    own.Rule = plugin
    with pytest.raises(ValueError, match=re.escape(f"profile default-scheduler: plugin own:Rule: {problem}")):
        check_profiles(SETTINGS)


def test_the_plugin_of_the_manual(own: Any) -> None:
    exec(block_with("docs/placement.md", "class Licences"), vars(own))
    own.Rule = own.Licences
    assert outcome(labels={"licence": "n4"}) == "n4"
    assert outcome() in ("n1", "n2", "n3", "n4")
    assert "node(s) were ruled out by Rule" in outcome(labels={"licence": "other"})
