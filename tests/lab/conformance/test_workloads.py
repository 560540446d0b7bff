"""Workloads and disruption budgets, changed through their subresources and collections while their pods run."""

from __future__ import annotations

from typing import Any

import pytest

from kybern.document import Document
from tests.lab.conformance.spaces import MERGE, Space, conditions, holds
from tests.lab.conformance.specs import BUSYBOX, HELLO, container, pod, template

_SELECTOR = {"matchLabels": {"app": "web"}}


def _workload(space: Space, kind: str, replicas: int = 1) -> None:
    """Start `web`, and wait for its pods. A DaemonSet has two."""
    selector = _SELECTOR["matchLabels"] if kind == "ReplicationController" else _SELECTOR
    spec = {"selector": selector, "template": template(), **({} if kind == "DaemonSet" else {"replicas": replicas})}
    space.create(kind, "web", {"labels": {"test": space.name}}, spec=spec)
    _running(space, 2 if kind == "DaemonSet" else replicas)


def _running(space: Space, count: int, image: str = BUSYBOX) -> list[str]:
    """The names of the namespace's pods, once they are just these."""

    def found() -> list[str]:
        pods = space.items("Pod")
        assert [(each["spec"]["containers"][0]["image"], holds(each, "Ready")) for each in pods] == [
            (image, True)
        ] * count
        assert not any("deletionTimestamp" in each["metadata"] for each in pods)
        return [each["metadata"]["name"] for each in pods]

    return space.until(found, f"{count} pods run {image}")


def _image(image: str) -> Document:
    # A missing image is not looked for in a registry.
    return {"template": {"spec": {"containers": [{"name": "main", "image": image, "imagePullPolicy": "Never"}]}}}


@pytest.mark.parametrize("kind", ["Deployment", "ReplicaSet", "ReplicationController"])
def test_the_scale_subresource_changes_the_number_of_pods(space: Space, kind: str) -> None:
    _workload(space, kind)
    space.wait(kind, "web", lambda found: found["status"]["readyReplicas"] == 1)
    scale = space.get(kind, "web", "scale")
    assert (scale["spec"], scale["status"]) == ({"replicas": 1}, {"replicas": 1, "selector": "app=web"})
    scale["metadata"].pop("resourceVersion")
    space.text("PUT", space.path(kind, "web", "scale"), scale | {"spec": {"replicas": 2}})
    assert space.get(kind, "web")["spec"]["replicas"] == 2
    space.patch(kind, "web", {"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": 3}}, "scale")
    assert space.get(kind, "web")["spec"]["replicas"] == 3
    _running(space, 3)


@pytest.mark.parametrize("kind", ["Deployment", "ReplicaSet", "StatefulSet", "DaemonSet"])
def test_a_running_workloads_status_is_written_and_its_collection_deleted(space: Space, kind: str) -> None:
    _workload(space, kind)
    version = space.get(kind, "web", "status")["metadata"]["resourceVersion"]
    updated = {"type": "Updated", "status": "True", "reason": "Test", "message": "by an update"}
    space.update(kind, "web", lambda found: found["status"].setdefault("conditions", []).append(updated), "status")
    space.patch(kind, "web", {"status": {"conditions": [{"type": "Patched", "status": "True"}]}}, "status", MERGE)
    seen = [
        conditions(event["object"]) for event in space.events_since(kind, version, lambda got: "Patched" in str(got))
    ]
    assert any(updated.items() <= each.get("Updated", {}).items() for each in seen)
    assert any("Patched" in each for each in seen)
    selector = f"test={space.name}"
    assert len(space.items(space.path(kind, everywhere=True), labelSelector=selector)) == 1
    space.delete(kind, labelSelector=selector)
    assert not space.items(space.path(kind, everywhere=True), labelSelector=selector)
    space.until(lambda: not space.items("Pod"), "its pods are gone")


def test_a_replica_set_is_replaced_and_patched(space: Space) -> None:
    _workload(space, "ReplicaSet")
    space.update("ReplicaSet", "web", lambda found: found["spec"].update(replicas=3))
    _running(space, 3)
    space.patch("ReplicaSet", "web", {"metadata": {"labels": {"a": "b"}}, "spec": {"replicas": 2, **_image(HELLO)}})
    found = space.wait(
        "ReplicaSet", "web", lambda found: found["status"]["readyReplicas"] == found["status"]["availableReplicas"] == 2
    )
    assert found["metadata"]["labels"]["a"] == "b"
    assert found["spec"]["template"]["spec"]["containers"][0]["image"] == HELLO


def test_a_patched_stateful_set_grows_and_rolls(space: Space) -> None:
    _workload(space, "StatefulSet")
    space.patch("StatefulSet", "web", {"spec": {"replicas": 2, **_image(HELLO)}})
    assert _running(space, 2, HELLO) == ["web-0", "web-1"]


def _revisions(space: Space) -> dict[int, Document]:
    return {each["revision"]: each for each in space.items("ControllerRevision", labelSelector="app=web")}


def test_a_daemon_set_rolls_to_a_new_image(space: Space) -> None:
    _workload(space, "DaemonSet")
    space.patch("DaemonSet", "web", {"spec": _image(HELLO)})
    _running(space, 2, HELLO)
    revisions, key = _revisions(space), "controller-revision-hash"
    assert sorted(revisions) == [1, 2]
    assert {each["metadata"]["labels"][key] for each in space.items("Pod")} == {revisions[2]["metadata"]["labels"][key]}


def test_a_daemon_set_rolls_back_and_spares_the_pod_that_it_had_not_replaced(space: Space) -> None:
    _workload(space, "DaemonSet")
    before, original = set(_running(space, 2)), space.get("DaemonSet", "web")["spec"]["template"]
    space.patch("DaemonSet", "web", {"spec": _image("kybern/missing:1")})
    space.until(lambda: {each["metadata"]["name"] for each in space.items("Pod")} - before, "one pod is replaced")
    (spared,) = before & {each["metadata"]["name"] for each in space.items("Pod") if holds(each, "Ready")}
    space.update("DaemonSet", "web", lambda found: found["spec"].update(template=original))
    assert spared in _running(space, 2)


def test_a_daemon_sets_revisions_are_changed_by_others_and_numbered_on(space: Space) -> None:
    _workload(space, "DaemonSet")
    first = _revisions(space)[1]
    name, kept = first["metadata"]["name"], {key: first["metadata"][key] for key in ("labels", "ownerReferences")}
    assert (
        space.patch("ControllerRevision", name, {"metadata": {"labels": {"a": "b"}}})["metadata"]["labels"]["a"] == "b"
    )
    space.create("ControllerRevision", "second", kept, data=first["data"], revision=2)
    space.until(lambda: 2 in _revisions(space), "the second revision is listed")
    space.request("DELETE", space.path("ControllerRevision", name))
    space.until(lambda: list(_revisions(space)) == [2], "only the second revision is left")
    space.update("ControllerRevision", "second", lambda found: found["metadata"]["labels"].update(updated="yes"))
    space.patch("DaemonSet", "web", {"spec": {"template": {"spec": {"terminationGracePeriodSeconds": 1}}}})
    space.until(lambda: sorted(_revisions(space)) == [2, 3], "the change has made a third")
    space.delete("ControllerRevision", labelSelector="updated=yes")
    space.until(lambda: list(_revisions(space)) == [3], "only the third is left")


def _allowed(space: Space, disruptions: int) -> None:
    def observed(found: Any) -> bool:
        status = found["status"]
        return (status["observedGeneration"], status["disruptionsAllowed"]) == (
            found["metadata"]["generation"],
            disruptions,
        )

    space.wait("PodDisruptionBudget", "web", observed)


def test_a_disruption_budget_blocks_evictions_until_it_is_changed_or_deleted(space: Space) -> None:
    def refused(name: str) -> None:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        code, text = space.request("POST", space.path("Pod", name, "eviction"), eviction)
        assert (code, '"DisruptionBudget"' in text) == (429, True), text

    space.create("PodDisruptionBudget", "web", spec={"selector": _SELECTOR, "minAvailable": 3})
    _workload(space, "ReplicaSet", 3)
    space.wait("PodDisruptionBudget", "web", lambda found: found["status"]["currentHealthy"] == 3)
    refused(first := _running(space, 3)[0])
    space.update("PodDisruptionBudget", "web", lambda found: found["spec"].update(minAvailable=2))
    _allowed(space, 1)
    space.evict(first)
    space.gone("Pod", first)
    space.patch("PodDisruptionBudget", "web", {"spec": {"minAvailable": None, "maxUnavailable": 0}}, media_type=MERGE)
    _allowed(space, 0)
    refused(second := _running(space, 3)[0])
    space.delete("PodDisruptionBudget", "web")
    space.evict(second)


def test_a_disruption_budgets_status_is_updated_and_patched(space: Space) -> None:
    space.create("PodDisruptionBudget", "web", spec={"selector": _SELECTOR, "minAvailable": "1%"})
    space.start("a", pod(container()), labels={"app": "web"})
    space.wait("PodDisruptionBudget", "web", lambda found: found["status"]["currentHealthy"] == 1)
    disrupted = {"a": space.get("Pod", "a")["status"]["startTime"]}
    space.update("PodDisruptionBudget", "web", lambda found: found["status"].update(disruptedPods=disrupted), "status")
    assert space.get("PodDisruptionBudget", "web", "status")["status"]["disruptedPods"] == disrupted
    space.patch("PodDisruptionBudget", "web", {"status": {"disruptedPods": None}}, "status", MERGE)
    assert not space.get("PodDisruptionBudget", "web", "status")["status"].get("disruptedPods")
