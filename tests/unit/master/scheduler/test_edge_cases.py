"""Rarely used fields, extreme values and faulty plugins."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.types import ObjectMeta
from kybern.clock import run_virtual
from kybern.config.models import SchedulerConfig, SchedulerProfile
from master.scheduler.plugins.base import Handle
from master.scheduler.pods import PodInfo
from master.scheduler.profile import Profile, Shared, check_profiles, make_plugins, standard
from master.scheduler.snapshot import Snapshot
from master.scheduler.volumes import JsonObject
from tests.property.master.checker import REQUIRED
from tests.unit.master.scheduler.cluster import Cluster
from tests.unit.master.scheduler.objects import NAMESPACE, info, node, snapshot

WEB = {"app": "web"}
TERM: dict[str, Any] = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": WEB}}


@pytest.mark.parametrize("resource", ["cpu", "memory"])
def test_a_huge_request_does_not_overflow(resource: str) -> None:
    on = snapshot(node("n1"))
    on.place(info("small", requests={resource: "1"}), "n1")
    assert f"Insufficient {resource}" in str(standard().decide(info("huge", requests={resource: "8Ei"}), on))


def test_mismatch_label_keys_keep_tenants_apart() -> None:
    affinity = {"podAntiAffinity": {REQUIRED: [{**TERM, "mismatchLabelKeys": ["tenant"]}]}}
    on = snapshot(node("a"), node("b"))
    for tenant in "ab":
        on.place(info(tenant, labels={**WEB, "tenant": tenant}, affinity=affinity), tenant)
    assert standard().decide(info("new", labels={**WEB, "tenant": "b"}, affinity=affinity), on) == "b"


@pytest.mark.parametrize(("kind", "host"), [("podAffinity", "small"), ("podAntiAffinity", "large")])
def test_the_preferences_of_placed_pods_count(kind: str, host: str) -> None:
    wish = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 50, "podAffinityTerm": TERM}]}
    on = snapshot(node("small"), node("large", cpu="64", memory="128Gi"))
    on.place(info("first", affinity={kind: wish}), host)
    assert standard().decide(info("other"), on) == "large"
    assert standard().decide(info("web", labels=WEB), on) == "small"


def test_a_soft_spread_does_not_favour_nodes_without_the_label() -> None:
    spread = [{**TERM, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway"}]
    on = snapshot(node("zoned", labels={"zone": "a"}), node("bare"))
    on.place(info("first", labels=WEB), "zoned")
    assert standard().decide(info("second", labels=WEB, topologySpreadConstraints=spread), on) == "zoned"


def test_preemption_finds_the_only_node_without_pdb_violation() -> None:
    on, shared = snapshot(*(node(f"n{n}") for n in range(300))), Shared()
    for n in range(299):
        on.place(info(f"p{n}", requests={"cpu": "3"}, labels=WEB), f"n{n}")
    on.place(info("unprotected", requests={"cpu": "4"}), "n299")
    budget = JsonObject(metadata=ObjectMeta(namespace=NAMESPACE), spec={"selector": {"matchLabels": WEB}})
    shared.budgets.follow(None, budget)
    profile = Profile(make_plugins(SchedulerProfile(), Handle(), shared), Handle())
    idea = profile.make_room(info("urgent", requests={"cpu": "2"}, priority=10), on)
    assert idea is not None
    assert idea.node == "n299"


def test_a_namespace_selector_follows_the_labels() -> None:
    async def main() -> None:
        cluster = Cluster()
        cluster.node("n1")
        term = {**TERM, "namespaceSelector": {"matchLabels": {"team": "a"}}}
        async with cluster.running():
            await cluster.pod("web", labels=WEB)
            await cluster.pod("near", affinity={"podAffinity": {REQUIRED: [term]}})
            await asyncio.sleep(5)
            assert not cluster.where("near")
            cluster.client.put(resources.NAMESPACES, {"metadata": {"name": NAMESPACE, "labels": {"team": "a"}}})
            await asyncio.sleep(5)
            assert cluster.where("near") == "n1"

    run_virtual(main())


class Careless:
    """Takes two labels for granted."""

    name = "Careless"

    def __init__(self, handle: Handle) -> None:
        pass

    def pre_filter(self, pod: PodInfo, snapshot: Snapshot) -> str:
        return pod.labels["early"]

    async def permit(self, pod: PodInfo, node: str) -> None:
        assert not pod.labels["late"]


def test_a_plugin_that_fails_on_one_pod_does_not_stop_the_others() -> None:
    async def main() -> None:
        cluster = Cluster(SchedulerConfig([SchedulerProfile(enabled=[f"{__name__}:Careless"])]))
        cluster.node("n1")
        async with cluster.running():
            await cluster.pod("early")
            await cluster.pod("late", labels={"early": ""})
            await cluster.pod("good", labels={"early": "", "late": ""})
            await asyncio.sleep(5)
            assert cluster.where("good") == "n1"
            for name in ("early", "late"):
                assert f"a plugin failed: KeyError('{name}')" in cluster.condition(name)["message"]

    run_virtual(main())


def test_a_profile_needs_a_binder() -> None:
    with pytest.raises(ValueError, match="no plugin binds"):
        check_profiles(SchedulerConfig([SchedulerProfile(disabled=["DefaultBinder"])]))


def test_a_pod_is_not_started_without_the_devices_it_claims() -> None:
    async def main() -> None:
        cluster = Cluster()
        cluster.node("n1")
        async with cluster.running():
            await cluster.pod("gpu", resourceClaims=[{"name": "gpu", "resourceClaimName": "gpu"}])
            await asyncio.sleep(5)
            assert "not supported" in cluster.condition("gpu")["message"]

    run_virtual(main())
