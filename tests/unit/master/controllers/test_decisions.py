"""The pure parts of controllers: taints, signs of life, owners, revisions, conditions."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from kybern.api.helpers import conditions
from kybern.api.helpers.pods.tolerations import tolerates
from kybern.api.records.compose import like_docker
from kybern.api.types import (
    Condition,
    Deployment,
    DeploymentSpec,
    Node,
    NodeSpec,
    NodeStatus,
    Object,
    ObjectMeta,
    OwnerReference,
    ReplicaSet,
    Taint,
    Toleration,
)
from kybern.api.types.apps import ReplicaSetSpec
from kybern.client.interface import Propagation
from master.controllers.garbage_collector.references import Action, GcDecision, OwnerState, decide
from master.controllers.nodes import taints
from master.controllers.nodes.eviction_rate import (
    EVICTION_RATE,
    SECONDARY_EVICTION_RATE,
    EvictionRateLimiter,
    eviction_rate,
)
from master.controllers.workloads.deployments import revisions, scaling

NOW = datetime(2026, 1, 1, tzinfo=UTC)
GONE = Taint("node.kubernetes.io/unreachable", "", "NoExecute")


# --- taints


@pytest.mark.parametrize(
    ("toleration", "fits"),
    [
        (Toleration(operator="Exists"), True),
        (Toleration(key=GONE.key, operator="Exists"), True),
        (Toleration(key=GONE.key, operator="Exists", effect="NoExecute"), True),
        (Toleration(key=GONE.key, operator="Exists", effect="NoSchedule"), False),
        (Toleration(key="other", operator="Exists"), False),
        (Toleration(key=GONE.key), True),
        (Toleration(key=GONE.key, value="x"), False),
        (Toleration(), False),
    ],
)
def test_tolerations(toleration: Toleration, fits: bool) -> None:
    assert tolerates(toleration, GONE) is fits


def test_the_shortest_toleration_counts_and_a_taint_without_one_evicts_at_once() -> None:
    other = Taint("other", "", "NoExecute")
    long, short = (Toleration(GONE.key, "Exists", toleration_seconds=s) for s in (60, 5))
    ever = Toleration("other", "Exists")
    assert taints.toleration_seconds([], [GONE]) == 0
    assert taints.toleration_seconds([long, short], [GONE]) == 5
    assert taints.toleration_seconds([long], [GONE, other]) == 0
    assert taints.toleration_seconds([long, ever], [GONE, other]) == 60
    assert taints.toleration_seconds([ever], [other]) is None
    assert taints.toleration_seconds([Toleration("other", "Exists", toleration_seconds=-3)], [other]) == 0


def node(ready: str | None, *present: Taint, unschedulable: bool = False, **pressures: str) -> Node:
    stated = [Condition("Ready", ready)] if ready is not None else []
    stated += [Condition(kind, value) for kind, value in pressures.items()]
    return Node(
        metadata=ObjectMeta(name="n1"),
        spec=NodeSpec(taints=present, unschedulable=unschedulable),
        status=NodeStatus(conditions=tuple(stated)),
    )


def test_taints_follow_the_state_and_leave_those_of_others() -> None:
    theirs = Taint("dedicated", "db", "NoExecute")
    assert taints.merged(node("True", theirs), taints.desired_taints(node("True"), evict=False), NOW) is None
    sick = node("Unknown", theirs, unschedulable=True, DiskPressure="True", MemoryPressure="False")
    after = taints.merged(sick, taints.desired_taints(sick, evict=True), NOW)
    assert after is not None
    assert after[0] == theirs
    assert {(t.key.rpartition("/")[2], t.effect) for t in after[1:]} == {
        ("unreachable", "NoSchedule"),
        ("unreachable", "NoExecute"),
        ("unschedulable", "NoSchedule"),
        ("disk-pressure", "NoSchedule"),
    }
    well = node("True", *after)
    assert taints.merged(well, taints.desired_taints(well, evict=False), NOW) == (theirs,)
    assert taints.problem(node("False")) == taints.problem(node(None)) == taints.NOT_READY


# --- eviction rates


def test_eviction_rate_drops_in_an_unhealthy_zone() -> None:
    assert eviction_rate(10, 2, elsewhere=False) == EVICTION_RATE
    assert eviction_rate(3, 2, elsewhere=False) == EVICTION_RATE
    assert eviction_rate(10, 6, elsewhere=True) == 0
    assert eviction_rate(100, 60, elsewhere=True) == SECONDARY_EVICTION_RATE
    assert eviction_rate(100, 10, elsewhere=False) == EVICTION_RATE
    assert eviction_rate(10, 10, elsewhere=True) == EVICTION_RATE
    assert eviction_rate(10, 10, elsewhere=False) == 0
    bucket = EvictionRateLimiter()
    assert bucket.take(0.1, now=100) == 0
    assert bucket.take(0.1, now=104) == 6
    assert bucket.take(0.1, now=110) == 0
    assert bucket.take(0.0, now=1000) > 0


# --- owners


def ref(uid: str, *, blocks: bool = False) -> OwnerReference:
    return OwnerReference("v1", "ConfigMap", uid, uid, block_owner_deletion=blocks)


def item(*refs: OwnerReference, uid: str = "me", finalizers: tuple[str, ...] = (), deleting: bool = False) -> Object:
    meta = ObjectMeta(
        uid=uid, owner_references=refs, finalizers=finalizers, deletion_timestamp=NOW if deleting else None
    )
    return Object(metadata=meta)


def test_garbage_collector_keeps_a_dependent_with_one_owner_left() -> None:
    a, b, c = ref("a"), ref("b"), ref("c")
    mine = item(a, b, c)
    assert (
        decide(mine, [(a, OwnerState.THERE), (b, OwnerState.THERE), (c, OwnerState.THERE)], []).action is Action.NOTHING
    )
    loose = decide(mine, [(a, OwnerState.GONE), (b, OwnerState.THERE), (c, OwnerState.WAITING)], [])
    assert loose == GcDecision(Action.LOOSEN, keep=(b,))
    assert decide(item(), [], []).action is Action.NOTHING


def test_garbage_collector_keeps_dependents_of_an_unserved_kind() -> None:
    a, b = ref("a"), ref("b")
    assert decide(item(a), [(a, OwnerState.UNKNOWN)], []).action is Action.NOTHING
    assert decide(item(a, b), [(a, OwnerState.UNKNOWN), (b, OwnerState.GONE)], []) == GcDecision(
        Action.LOOSEN, keep=(a,)
    )


def test_propagation_policy_passes_to_dependents() -> None:
    a = ref("a")
    gone = [(a, OwnerState.GONE)]
    assert decide(item(a), gone, []) == GcDecision(Action.DELETE, propagation=Propagation.BACKGROUND)
    assert decide(item(a, finalizers=("orphan",)), gone, []).propagation is Propagation.ORPHAN
    waiting = [(a, OwnerState.WAITING)]
    child = item(ref("me"), uid="child")
    assert decide(item(a), waiting, [child]).propagation is Propagation.FOREGROUND
    assert decide(item(a), waiting, []).propagation is Propagation.BACKGROUND


def test_foreground_deletion_waits_for_blocking_dependents() -> None:
    owner = item(finalizers=("foregroundDeletion",), deleting=True)
    blocking = item(ref("me", blocks=True), uid="child")
    assert decide(owner, [], [blocking]).action is Action.NOTHING
    assert decide(owner, [], [item(ref("me"), uid="child")]).action is Action.RELEASE_FOREGROUND
    assert decide(item(finalizers=("orphan",), deleting=True), [], [blocking]).action is Action.ORPHAN_DEPENDENTS
    assert decide(item(deleting=True), [], [blocking]).action is Action.NOTHING


# --- revisions


def template(image: str, **labels: str) -> dict[str, object]:
    return {"metadata": {"labels": {"app": "web", **labels}}, "spec": {"containers": [{"name": "c", "image": image}]}}


def test_hashes_are_stable_and_depend_on_template_and_collisions_alone() -> None:
    first = revisions.template_hash(template("v1"), 0)
    assert first == "xqmpsvwjm4"
    assert revisions.template_hash(template("v1", **{revisions.HASH: "abc"}), 0) == first
    assert revisions.template_hash(template("v2"), 0) != first
    assert revisions.template_hash(template("v1"), 1) != first


def test_a_template_is_the_same_without_its_empty_values() -> None:
    plain = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c"}]}}
    stored_before = {
        "metadata": {"labels": {"a": "b"}},
        "spec": {"containers": [{"name": "c", "env": []}], "hostPID": False},
    }
    assert revisions.same_template(plain, stored_before)
    assert not revisions.same_template(plain, {**stored_before, "spec": {"containers": [{"name": "d"}]}})


def test_oldest_matching_replica_set_is_the_new_replica_set() -> None:
    def made(name: str, image: str, age: int) -> ReplicaSet:
        meta = ObjectMeta(name=name, creation_timestamp=NOW - timedelta(days=age))
        return ReplicaSet(metadata=meta, spec=ReplicaSetSpec(template=template(image, **{revisions.HASH: name})))

    web = Deployment(spec=DeploymentSpec(template=template("v1")))
    current = revisions.rollout(web, [made("a", "v1", 1), made("b", "v1", 2), made("c", "v0", 3)])
    assert current.new is not None
    assert current.new.name == "b"
    assert [s.name for s in current.old] == ["c", "a"]


def test_annotations_are_inherited_but_for_those_that_are_the_deployments_own() -> None:
    annotations = {
        "kubernetes.io/change-cause": "set image",
        "kubectl.kubernetes.io/last-applied-configuration": "{}",
        revisions.REVISION: "7",
    }
    web = Deployment(metadata=ObjectMeta(annotations=annotations))
    assert revisions.inherited(web) == {"kubernetes.io/change-cause": "set image"}


# --- conditions


def test_last_transition_time_changes_only_with_the_status() -> None:
    before = conditions.with_condition((), Condition("Ready", "True", "A"), NOW)
    later = NOW + timedelta(minutes=1)
    same = conditions.with_condition(before, Condition("Ready", "True", "B"), later)
    assert (same[0].reason, same[0].last_transition_time) == ("B", NOW)
    changed = conditions.with_condition(same, Condition("Ready", "False", "C"), later)
    assert changed[0].last_transition_time == later
    assert conditions.to_document(changed[0]) == {
        "type": "Ready",
        "status": "False",
        "reason": "C",
        "lastTransitionTime": "2026-01-01T00:01:00Z",
    }
    assert conditions.to_document(Condition("Ready"))["status"] == "Unknown"


@pytest.mark.parametrize(("is_compose", "ready", "sizes"), [(True, 0, [0]), (True, 1, []), (False, 0, [])])
def test_an_old_pod_of_compose_stays_beside_an_unhealthy_new_one_only_while_it_is_healthy(is_compose, ready, sizes):
    def replica_set(name, ready):
        status = {"replicas": 1, "readyReplicas": ready, "availableReplicas": ready}
        return msgspec.convert({"metadata": {"name": name}, "spec": {"replicas": 1}, "status": status}, ReplicaSet)

    spec = {"template": {"metadata": {"annotations": {like_docker.ANNOTATION: "{}"} if is_compose else {}}}}
    deployment = msgspec.convert({"metadata": {"name": "web"}, "spec": spec}, Deployment)
    rollout = revisions.Rollout(deployment, replica_set("new", 0), (replica_set("old", ready),))
    assert [size for _, size in scaling.shrink_old(rollout)] == sizes
