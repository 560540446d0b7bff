"""Fields and well-known keys that no other test of the scheduler sets."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from kybern.api.types import Pod
from master.scheduler.pods import compile_pod
from master.scheduler.rebalancer import movable
from master.scheduler.volumes import JsonObject, reachable
from tests.unit.master.scheduler.objects import info, node, pod_document, snapshot
from tests.unit.master.scheduler.questions import ask

WEB = {"labelSelector": {"matchLabels": {"app": "web"}}, "topologyKey": "kubernetes.io/hostname"}
NEW = {"app": "web", "version": "2"}


def fits(**spec: Any) -> bool:
    """Whether a pod of version 2 may join one of version 1 on n1; n2 is empty, but not for it."""
    on = snapshot(node("n1"), node("n2"))
    on.place(info("old", labels={"app": "web", "version": "1"}), "n1")
    return bool(ask(on, pods=[info("new", labels=NEW, nodeSelector={"kubernetes.io/hostname": "n1"}, **spec)]).placed)


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ({}, True),
        ({"nodeAffinityPolicy": "Ignore"}, False),
        ({"nodeAffinityPolicy": "Ignore", "matchLabelKeys": ["version"]}, True),
    ],
)
def test_which_nodes_and_pods_count_for_spreading(more: dict[str, Any], expected: bool) -> None:
    assert fits(topologySpreadConstraints=[{**WEB, "maxSkew": 1, **more}]) is expected


@pytest.mark.parametrize(
    ("more", "expected"), [({}, False), ({"matchLabelKeys": ["version"]}, True), ({"namespaces": ["other"]}, True)]
)
def test_which_pods_count_for_anti_affinity(more: dict[str, Any], expected: bool) -> None:
    terms = {"requiredDuringSchedulingIgnoredDuringExecution": [{**WEB, **more}]}
    assert fits(affinity={"podAntiAffinity": terms}) is expected


@pytest.mark.parametrize(("safe", "expected"), [("true", True), ("false", False)])
def test_a_pod_that_is_not_safe_to_evict_is_not_rebalanced(safe: str, expected: bool) -> None:
    document = pod_document("p", owner="rs")
    document["metadata"]["annotations"] = {"cluster-autoscaler.kubernetes.io/safe-to-evict": safe}
    assert movable(compile_pod(msgspec.convert(document, Pod), lambda _: frozenset())) is expected


@pytest.mark.parametrize(
    ("of_volume", "of_node"),
    [
        ("topology.kubernetes.io/region", "topology.kubernetes.io/region"),
        ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
        ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ],
)
def test_a_volume_is_reachable_only_where_its_labels_say(of_volume: str, of_node: str) -> None:
    choice = reachable(msgspec.convert({"metadata": {"name": "pv", "labels": {of_volume: "a"}}}, JsonObject))
    assert [choice.matches({of_node: place}, "n1") for place in "ab"] == [True, False]
