"""Whose place a more important pod takes."""

from __future__ import annotations

import random
from typing import Any

import msgspec

from kybern.api.types import decode
from kybern.config.models import SchedulerProfile
from master.scheduler.plugins.base import Handle, Preemption
from master.scheduler.plugins.preemption import Budgets
from master.scheduler.pods import PodInfo
from master.scheduler.profile import Profile, Shared, make_plugins
from master.scheduler.snapshot import Snapshot
from master.scheduler.volumes import JsonObject
from tests.unit.master.scheduler.decisions import EXPRESSIONS, pod_term
from tests.unit.master.scheduler.objects import info, node, snapshot


def preempt(pod: PodInfo, on: Snapshot, budgets: Budgets | None = None) -> tuple[str, set[str]] | None:
    handle = Handle(rng=random.Random(0))
    profile = Profile(make_plugins(SchedulerProfile(), handle, Shared(budgets or Budgets())), handle)
    before = on.requested.copy(), len(on)
    preemption: Preemption | None = profile.make_room(pod, on)
    assert (on.requested == before[0]).all() and len(on) == before[1]
    return None if preemption is None else (preemption.node, {v.key.name for v in preemption.victims})


def lesser(name: str, priority: int = 0, cpu: str = "1", **more: Any) -> PodInfo:
    return info(name, priority=priority, requests={"cpu": cpu}, **more)


def budget(allowed: int, version: str = "1", **labels: str) -> JsonObject:
    document = {
        "metadata": {"name": "b", "namespace": "default", "uid": "b", "resourceVersion": version},
        "spec": {"selector": {"matchLabels": labels}},
        "status": {"disruptionsAllowed": allowed},
    }
    return decode(msgspec.json.encode(document), JsonObject)


def test_preemption_picks_the_fewest_and_lowest_priority_victims() -> None:
    on = snapshot(node("n1", cpu="4"), node("n2", cpu="4"))
    for number, priority in enumerate((1, 1, 5, 5)):
        on.place(lesser(f"a{number}", priority), "n1")
        on.place(lesser(f"b{number}", 3), "n2")
    assert preempt(lesser("p", 10, "2"), on) == ("n1", {"a0", "a1"})
    assert preempt(lesser("p", 10, "3"), on) == ("n2", {"b1", "b2", "b3"})
    assert preempt(lesser("p", 1), on) is None
    assert preempt(lesser("p", 10, "5"), on) is None
    assert preempt(lesser("p", 10, preemptionPolicy="Never"), on) is None


def test_preemption_violates_pdbs_only_as_a_last_resort() -> None:
    on = snapshot(node("n1", cpu="1"), node("n2", cpu="1"))
    on.place(lesser("guarded", 1, labels={"app": "db"}), "n1")
    on.place(lesser("free", 5), "n2")
    budgets = Budgets()
    budgets.follow(None, budget(0, app="db"))
    assert preempt(lesser("p", 10), on, budgets) == ("n2", {"free"})
    budgets.follow(None, budget(1, "2", app="db"))
    assert preempt(lesser("p", 10), on, budgets) == ("n1", {"guarded"})
    guarded = on.pod("uid-guarded")
    assert guarded is not None
    budgets.take([guarded])
    on.remove_node("n2")
    assert preempt(lesser("p", 10), on, budgets) == ("n1", {"guarded"})


def test_pdb_allowance_is_used_up_by_disruptions_in_flight() -> None:
    on = snapshot(node("n1", cpu="1"), node("n2", cpu="1"), node("n3", cpu="1"))
    for number in (1, 2):
        on.place(lesser(f"db{number}", 1, labels={"app": "db"}), f"n{number}")
    on.place(lesser("free", 5), "n3")
    budgets = Budgets()
    budgets.follow(None, budget(1, app="db"))
    first = on.pod("uid-db1")
    assert first is not None
    budgets.take([first])
    on.remove("uid-db1")
    on.place(lesser("winner", 10), "n1")
    assert preempt(lesser("p", 10), on, budgets) == ("n3", {"free"})


def test_preemption_for_host_ports_and_anti_affinity() -> None:
    ports = [{"containerPort": 80, "hostPort": 80}]
    on = snapshot(node("n1"), node("n2"))
    on.place(info("web1", priority=1, ports=ports), "n1")
    on.place(info("other", priority=1), "n1")
    on.place(info("web2", priority=20, ports=ports), "n2")
    assert preempt(info("p", priority=10, ports=ports), on) == ("n1", {"web1"})
    on = snapshot(node("n1"))
    apart = {"podAntiAffinity": {EXPRESSIONS: [pod_term(app="db")]}}
    on.place(info("db", priority=1, labels={"app": "db"}), "n1")
    on.place(info("other", priority=1), "n1")
    assert preempt(info("p", priority=10, labels={"app": "db"}, affinity=apart), on) == ("n1", {"db"})


def test_preemption_skips_unresolvable_nodes() -> None:
    on = snapshot(node("n1", cpu="1", taints=[{"key": "special", "effect": "NoSchedule"}]))
    on.place(lesser("there"), "n1")
    assert preempt(lesser("p", 10), on) is None


def test_terminating_pods_make_room_without_a_victim() -> None:
    on = snapshot(node("n1", cpu="2"), node("n2", cpu="2"))
    for name, at in (("a", "n1"), ("b", "n2")):
        on.place(lesser(name, 1, "2"), at)
    on.place(lesser("a", 1, "2").leaves(), "n1")
    assert preempt(lesser("p", 10), on) == ("n1", set())
