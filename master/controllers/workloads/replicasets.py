"""Keeps `replicas` live pods per ReplicaSet. Writes Pods (creates, deletes, owners) and ReplicaSets' status.

Pods that are on their way out do not count, and neither do those stranded on a failed node (nodes/failover.py), so what
a lost node held is replaced without its confirmation.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, ClassVar

from typing_extensions import override

from kybern import backoff
from kybern.api import selectors
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import conditions
from kybern.api.helpers.pods.tolerations import FAILOVER_CONDITION
from kybern.api.kinds.core.workloads import REPLICATION_CONTROLLERS
from kybern.api.selectors import Selector
from kybern.api.types import Condition, Pod, ReplicaSet
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.key import Key
from master.controllers.nodes import taint_eviction
from master.controllers.util import batches, controller_ref, indices, pods
from master.controllers.util.pod_control import (
    BURST,
    COUNTING_CACHE_WAIT,
    PodControl,
    pod_from_template,
    rejection_message,
)

_FAILURE = "ReplicaFailure"
# Every change of the status triggers another attempt, and a webhook may word each refusal differently.
_FAILURE_STANDS = timedelta(seconds=10)
_MAX_BACKOFF = 300.0
# A pod that was rejected longer ago says nothing about the next one, and is deleted when another is created.
_REJECTION_MEMORY = timedelta(minutes=30)
# While more pods than this are starting or stopping, their progress is written once in so many seconds. A write for
# each pod, and the Deployment's that follows it, would cost more than the pods' own.
_MANY_IN_PROGRESS = 5
_PROGRESS_INTERVAL = 1.0
# Seconds after which a resized set is counted again, in case no change of a pod has caused that.
_RECOUNT_DELAY = 0.05


@dataclass(frozen=True, slots=True)
class Plan:
    """How many pods to create and which to delete, and the stranded pods whose replacements are ready."""

    create: int = 0
    delete: tuple[Pod, ...] = ()
    evict: tuple[Pod, ...] = ()


def plan(desired: int, owned: Collection[Pod], neighbours: Mapping[str, int], now: datetime) -> Plan:
    """The step to the wanted count. `neighbours` counts, by node, the live pods of the same workload."""
    active = _counted(owned)
    evict = _replaced(desired, [p for p in owned if pods.stranded(p)], active)
    surplus = len(active) - desired
    if surplus <= 0:
        stale = [p for p in owned if _is_long_rejected(p, now) and not p.deleting] if surplus else []
        return Plan(min(-surplus, BURST), tuple(stale[:BURST]), evict)
    if any(p.condition(FAILOVER_CONDITION) for p in active):
        # A node is back: its pods keep running, and their replacements, the youngest pods, go.
        active.sort(key=lambda pod: (pod.ready, bool(pod.condition(FAILOVER_CONDITION)), _age(pod, now), pod.name))
    else:
        active.sort(key=lambda pod: _deletion_rank(pod, neighbours, now))
    return Plan(delete=tuple(active[: min(surplus, BURST)]), evict=evict)


def _counted(owned: Collection[Pod]) -> list[Pod]:
    return [p for p in owned if pods.live(p) and not pods.stranded(p)]


def _replaced(desired: int, stranded: Sequence[Pod], others: Collection[Pod]) -> tuple[Pod, ...]:
    """The stranded pods that are not needed even if their node returns. Those with scratch data stay their time."""
    if not stranded:
        return ()
    spare = len(stranded) - max(0, desired - sum(p.ready for p in others))
    beyond_count = len(stranded) - desired
    ranked = sorted(stranded, key=lambda p: (pods.has_scratch_data(p), p.name))[: max(0, min(spare, BURST))]
    return tuple(p for at, p in enumerate(ranked) if at < beyond_count or not pods.has_scratch_data(p))


def _age(pod: Pod, now: datetime) -> float:
    return (now - (pod.metadata.creation_timestamp or now)).total_seconds()


def pause(owner: ReplicaSet, owned: Collection[Pod], now: datetime) -> float:
    """Seconds to wait before creating pods.

    The scheduler does not know why a node rejects a pod, and a pod with a `nodeName` goes to its node whatever has
    happened there. So their replacements would fail too. The wait doubles with each round of such pods, and ends when
    they are gone.
    """
    pinned = pods.pinned(owner.spec.template)
    lost = (p for p in owned if p.rejected or (pinned and (p.status.phase == "Failed" or pods.disrupted(p))))
    ages = [_age(p, now) for p in lost if not _is_long_rejected(p, now)]
    # So would that of a pod that is evicted for its own use of the disk.
    evicted = (_age(p, now) for p in owned if p.status.reason == "Evicted" and not pinned)
    ages += [age for age in evicted if age < _REJECTION_MEMORY.total_seconds()]
    if not ages:
        return 0.0
    missing = max(1, owner.spec.replicas - len(_counted(owned)))
    # The pods of one round are created in the same second, unless they are many.
    rounds = min(len(set(ages)), len(ages) // missing)
    return max(0.0, backoff.delay(rounds, 1.0, _MAX_BACKOFF) - min(ages))


def _is_long_rejected(pod: Pod, now: datetime) -> bool:
    return pod.rejected and _age(pod, now) > _REJECTION_MEMORY.total_seconds()


def _deletion_rank(pod: Pod, neighbours: Mapping[str, int], now: datetime) -> tuple[object, ...]:
    """Sorts the least useful pods first, as Kubernetes does."""
    since = pods.ready_since(pod)
    return (
        *pods.progress(pod),
        pods.deletion_cost(pod),
        -neighbours.get(pod.spec.node_name, 0) if pod.spec.node_name else 0,
        (now - since).total_seconds() if since is not None else 0.0,
        -pods.restarts(pod),
        _age(pod, now),
        pod.name,
    )


def status(owner: ReplicaSet, owned: Collection[Pod], failure: Condition | None, now: datetime) -> dict[str, Any]:
    """The status for the current pods. Zero fields are omitted, so they are None in a patch."""
    active = _counted(owned)
    ready = [p for p in active if p.ready]
    labels = ((owner.spec.template.get("metadata") or {}).get("labels") or {}).items()
    kept = conditions.without(owner.status.conditions, _FAILURE)
    if failure is not None:
        reported = conditions.find(owner.status.conditions, _FAILURE)
        stands = reported is not None and _stands(reported, failure, now)
        kept = tuple(owner.status.conditions) if stands else conditions.with_condition(kept, failure, now)
    terminating = {"terminatingReplicas": sum(p.deleting and not p.finished for p in owned)}
    return {
        **({} if owner.kind == REPLICATION_CONTROLLERS.kind else terminating),
        "replicas": len(active),
        "fullyLabeledReplicas": sum(labels <= p.metadata.labels.items() for p in active) or None,
        "readyReplicas": len(ready) or None,
        "availableReplicas": sum(pods.available(p, owner.spec.min_ready_seconds, now) for p in ready) or None,
        "observedGeneration": owner.metadata.generation or None,
        "conditions": [conditions.to_document(c) for c in kept] or None,
    }


def _stands(reported: Condition, failure: Condition, now: datetime) -> bool:
    """Whether the reported failure stays in the status: it is the same one, or too recent to be replaced."""
    since = reported.last_transition_time
    same = (reported.reason, reported.message) == (failure.reason, failure.message)
    return since is not None and (same or abs(now - since) < _FAILURE_STANDS)


def differs(owner: ReplicaSet, new: Mapping[str, Any]) -> bool:
    """Whether a status differs from the stored one."""
    old = owner.status
    return (
        (new["replicas"], new["fullyLabeledReplicas"] or 0, new["readyReplicas"] or 0)
        != (old.replicas, old.fully_labeled_replicas, old.ready_replicas)
        or (new["availableReplicas"] or 0, new["observedGeneration"] or 0)
        != (old.available_replicas, old.observed_generation)
        or new.get("terminatingReplicas") != old.terminating_replicas
        or (new["conditions"] or []) != [conditions.to_document(c) for c in old.conditions]
    )


def may_wait(owner: ReplicaSet, new: Mapping[str, Any]) -> bool:
    """Whether a status only tells of progress, with much more to come. A loss never waits: rollouts go by the count."""
    old = owner.status
    ready, available = new["readyReplicas"] or 0, new["availableReplicas"] or 0
    return (
        max(new["replicas"] - available, new.get("terminatingReplicas", 0)) > _MANY_IN_PROGRESS
        and (new["replicas"], new["observedGeneration"] or 0) == (old.replicas, old.observed_generation)
        and ready >= old.ready_replicas
        and available >= old.available_replicas
        and not (new["conditions"] or old.conditions)
    )


class ReplicaSetController(Controller):
    """One key is one ReplicaSet."""

    name = "replicaset-controller"
    cache_wait = COUNTING_CACHE_WAIT
    kind: ClassVar[Kind[ReplicaSet]] = kinds.REPLICA_SETS

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._sets = self.watch(self.kind)
        indices.by_selector(self._sets, lambda owner: indices.required_labels(self.selector(owner)))
        self._pods = self.watch(kinds.PODS, self._affected_keys)
        indices.by_controller(self._sets)
        indices.by_controller(self._pods)
        self._pod_control = PodControl(self.client, self.events)
        self._status_written_at: dict[Key, float] = {}
        # The sets whose last reconciliation left the status to the next one.
        self._recounting: set[Key] = set()

    def _affected_keys(self, pod: Pod) -> Iterable[Key]:
        controller = pod.controller
        if controller is not None:
            return (Key(pod.namespace, controller.name),) if controller.kind == self.kind.resource.kind else ()
        if pod.deleting:
            return ()
        return [s.key for s in indices.may_select(self._sets, pod) if self._selects(s, pod)]

    def selector(self, owner: ReplicaSet) -> Selector | None:
        """What selects the pods of an owner; nothing when that is everything."""
        selector = selectors.from_label_selector(owner.spec.selector)
        return None if selector is None or selector.empty else selector

    def _selects(self, owner: ReplicaSet, pod: Pod) -> bool:
        selector = self.selector(owner)
        return selector is not None and selector.matches(pod.metadata.labels)

    async def reconcile(self, key: Key) -> float | None:
        """Adopt and release pods, create or delete to reach the count, then update the status."""
        recounting = key in self._recounting
        self._recounting.discard(key)
        owner = self._sets.get(key)
        if owner is None:
            self._status_written_at.pop(key, None)
            return None
        selector = self.selector(owner)
        if selector is None:
            return None
        owned, changed = await controller_ref.claim(
            self.client, self.kind.resource, owner, selector, self._pods, adoptable=pods.live, releasable=pods.live
        )
        now = self.clock.now()
        refused: list[StatusError] = []
        creating, wait = True, 0.0
        if not changed and not owner.deleting:
            family = self._pods_of_family(owner)
            step = await self.decide(key, len(owned), lambda: plan(owner.spec.replicas, owned, _by_node(family), now))
            creating = step.create > 0
            if creating and (wait := pause(owner, owned, now)):
                step = Plan()
            refused = await self._pod_control.create(
                owner, [pod_from_template(owner, owner.spec.template)] * step.create, owned
            )
            refused += await self._pod_control.delete(owner, step.delete)
            evictions = (taint_eviction.evict(self.client, self.events, self.clock, pod) for pod in step.evict)
            refused += await batches.gather_bounded(evictions)
            resized = (step.create or step.delete) and owner.status.observed_generation < owner.metadata.generation
            if resized and not refused and not recounting:
                # `owned` is outdated, and a rollout waits for the new count. Only once, or pods that keep failing
                # would hold the status back for good.
                self._recounting.add(key)
                return _RECOUNT_DELAY
        failure = _failure(refused, owner, creating) if refused else None
        new = await self.decide(key, len(owned), lambda: status(owner, owned, failure, now))
        postponed = await self._update_status(owner, new)
        if refused:
            raise refused[0]
        available = pods.next_available([p for p in owned if pods.live(p)], owner.spec.min_ready_seconds, now)
        return min((delay for delay in (wait or None, available, postponed) if delay is not None), default=None)

    async def _update_status(self, owner: ReplicaSet, new: Mapping[str, Any]) -> float | None:
        """Write a changed status, or return the seconds for which it waits."""
        if not differs(owner, new):
            return None
        now = self.clock.monotonic()
        left = self._status_written_at.get(owner.key, -math.inf) + _PROGRESS_INTERVAL - now
        if left > 0 and may_wait(owner, new):
            return left
        self._status_written_at[owner.key] = now
        patch = {"metadata": {"uid": owner.uid}, "status": new}
        try:
            await self.client.patch(self.kind.resource, owner.name, patch, owner.namespace, subresource="status")
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
        return None

    def _pods_of_family(self, owner: ReplicaSet) -> list[Pod]:
        """The pods of this set and of its siblings under the same Deployment."""
        above = owner.controller
        family = indices.controlled(self._sets, above.uid) if above is not None else (owner,)
        return [pod for member in family for pod in indices.controlled(self._pods, member.uid)]


def _by_node(family: Iterable[Pod]) -> Mapping[str, int]:
    """How many live pods each node has."""
    return Counter(pod.spec.node_name for pod in family if pod.spec.node_name and pods.live(pod))


def _failure(refused: Sequence[StatusError], owner: ReplicaSet, creating: bool) -> Condition:
    reason = "FailedCreate" if creating else "FailedDelete"
    message = rejection_message(refused[0], f"{owner.name}-") if creating else str(refused[0])
    return Condition(type=_FAILURE, status="True", reason=reason, message=message)


class ReplicationControllerController(ReplicaSetController):
    """The same for ReplicationControllers, whose selector is a plain map."""

    name = "replication-controller"
    kind = Kind(REPLICATION_CONTROLLERS, ReplicaSet)

    @override
    def selector(self, owner: ReplicaSet) -> Selector | None:
        return selectors.from_mapping(owner.spec.selector)
