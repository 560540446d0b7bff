"""Keeps `replicas` live pods per ReplicaSet. Writes Pods (creates, deletes, owners) and ReplicaSets' status.

Pods that are on their way out do not count, so what a lost node held is replaced without its word.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, ClassVar

from typing_extensions import override

from kybern.api import selectors
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core_workloads import REPLICATION_CONTROLLERS
from kybern.api.selectors import Selector
from kybern.api.types import Condition, Pod, ReplicaSet
from kybern.backoff import Backoff
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.key import Key
from master.controllers import conditions, indices, ownership, pods
from master.controllers.hands import BURST, COUNTING_CACHE_WAIT, Hands, pod_of, refusal

_FAILURE = "ReplicaFailure"
# Every change of the status triggers another attempt, and a webhook may word each refusal differently.
_FAILURE_STANDS = timedelta(seconds=10)
_LONGEST_PAUSE = 300.0
_PHASES = {"Pending": 0, "Unknown": 1, "Running": 2}


@dataclass(frozen=True, slots=True)
class Plan:
    """How many pods to create, and which to delete; one of the two is empty."""

    create: int = 0
    delete: tuple[Pod, ...] = ()


def plan(wanted: int, owned: Collection[Pod], neighbours: Mapping[str, int], now: datetime) -> Plan:
    """The step to the wanted count. `neighbours` counts, by node, the live pods of the same workload."""
    living = [p for p in owned if pods.live(p)]
    surplus = len(living) - wanted
    if surplus <= 0:
        return Plan(create=min(-surplus, BURST))
    living.sort(key=lambda pod: _worth(pod, neighbours, now))
    return Plan(delete=tuple(living[: min(surplus, BURST)]))


def pause(owner: ReplicaSet, owned: Collection[Pod], now: datetime) -> float:
    """Seconds to wait before creating pods.

    Pods with a `nodeName` bypass the scheduler, so a node that is lost or rejects them gets their replacements too. The
    wait doubles with each round of such pods, and ends when they are gone.
    """
    if not pods.pinned(owner.spec.template):
        return 0.0
    lost = [p for p in owned if p.status.phase == "Failed" or pods.disrupted(p)]
    if not lost:
        return 0.0
    wait = Backoff(base=1.0, cap=_LONGEST_PAUSE, jitter=0.0, failures=len(lost) // max(owner.spec.replicas, 1)).next()
    newest = max(p.metadata.creation_timestamp or now for p in lost)
    return max(0.0, wait - (now - newest).total_seconds())


def _worth(pod: Pod, neighbours: Mapping[str, int], now: datetime) -> tuple[object, ...]:
    """Sorts the least useful pods first, as Kubernetes does."""
    since = pods.ready_since(pod)
    created = pod.metadata.creation_timestamp
    return (
        bool(pod.spec.node_name),
        _PHASES.get(pod.status.phase, 0),
        pod.ready,
        pods.deletion_cost(pod),
        -neighbours.get(pod.spec.node_name, 0) if pod.spec.node_name else 0,
        (now - since).total_seconds() if since is not None else 0.0,
        -pods.restarts(pod),
        (now - created).total_seconds() if created is not None else 0.0,
        pod.name,
    )


def status(owner: ReplicaSet, owned: Collection[Pod], failure: Condition | None, now: datetime) -> dict[str, Any]:
    """The status for the current pods. Zero fields are omitted, so they are None in a patch."""
    living = [p for p in owned if pods.live(p)]
    ready = [p for p in living if p.ready]
    labels = ((owner.spec.template.get("metadata") or {}).get("labels") or {}).items()
    kept = conditions.without(owner.status.conditions, _FAILURE)
    if failure is not None:
        reported = conditions.find(owner.status.conditions, _FAILURE)
        stands = reported is not None and _stands(reported, failure, now)
        kept = tuple(owner.status.conditions) if stands else conditions.with_condition(kept, failure, now)
    return {
        "replicas": len(living),
        "fullyLabeledReplicas": sum(labels <= p.metadata.labels.items() for p in living) or None,
        "readyReplicas": len(ready) or None,
        "availableReplicas": sum(pods.available(p, owner.spec.min_ready_seconds, now) for p in ready) or None,
        "observedGeneration": owner.metadata.generation or None,
        "conditions": [conditions.document(c) for c in kept] or None,
    }


def _stands(reported: Condition, failure: Condition, now: datetime) -> bool:
    """Whether the reported failure stays in the status: it is the same one, or too recent to be replaced."""
    since = reported.last_transition_time
    same = (reported.reason, reported.message) == (failure.reason, failure.message)
    return since is not None and (same or now - since < _FAILURE_STANDS)


def differs(owner: ReplicaSet, new: Mapping[str, Any]) -> bool:
    """Whether a status differs from the stored one."""
    old = owner.status
    return (
        (new["replicas"], new["fullyLabeledReplicas"] or 0, new["readyReplicas"] or 0)
        != (old.replicas, old.fully_labeled_replicas, old.ready_replicas)
        or (new["availableReplicas"] or 0, new["observedGeneration"] or 0)
        != (old.available_replicas, old.observed_generation)
        or (new["conditions"] or []) != [conditions.document(c) for c in old.conditions]
    )


class ReplicaSetController(Controller):
    """One key is one ReplicaSet."""

    name = "replicaset-controller"
    cache_wait = COUNTING_CACHE_WAIT
    kind: ClassVar[Kind[ReplicaSet]] = kinds.REPLICA_SETS

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._sets = self.watch(self.kind)
        indices.by_namespace(self._sets)
        self._pods = self.watch(kinds.PODS, self._concerned)
        indices.by_controller(self._sets)
        indices.by_controller(self._pods)
        self._hands = Hands(self.client, self.events)

    def _concerned(self, pod: Pod) -> Iterable[Key]:
        controller = pod.controller
        if controller is not None:
            return (Key(pod.namespace, controller.name),) if controller.kind == self.kind.resource.kind else ()
        if pod.deleting:
            return ()
        return [s.key for s in indices.in_namespace(self._sets, pod.namespace) if self._selects(s, pod)]

    def selector(self, owner: ReplicaSet) -> Selector | None:
        """What selects the pods of an owner; nothing when that is everything."""
        selector = selectors.from_label_selector(owner.spec.selector)
        return None if selector is None or selector.empty else selector

    def _selects(self, owner: ReplicaSet, pod: Pod) -> bool:
        selector = self.selector(owner)
        return selector is not None and selector.matches(pod.metadata.labels)

    async def reconcile(self, key: Key) -> float | None:
        """Adopt and release pods, create or delete to reach the count, then update the status."""
        owner = self._sets.get(key)
        if owner is None:
            return None
        selector = self.selector(owner)
        if selector is None:
            return None
        owned, changed = await ownership.claim(self.client, self.kind.resource, owner, selector, self._pods)
        now = self.clock.now()
        refused: list[StatusError] = []
        creating, wait = True, 0.0
        if not changed and not owner.deleting:
            step = plan(owner.spec.replicas, owned, self._neighbours(owner), now)
            creating = step.create > 0
            if creating and (wait := pause(owner, owned, now)):
                step = Plan()
            refused = await self._hands.create(owner, [pod_of(owner, owner.spec.template)] * step.create)
            refused += await self._hands.delete(owner, step.delete)
        failure = _failure(refused, owner, creating) if refused else None
        await self._say(owner, status(owner, owned, failure, now))
        if refused:
            raise refused[0]
        available = pods.next_available([p for p in owned if pods.live(p)], owner.spec.min_ready_seconds, now)
        return min(wait, available or wait) if wait else available

    async def _say(self, owner: ReplicaSet, new: Mapping[str, Any]) -> None:
        if differs(owner, new):
            patch = {"metadata": {"uid": owner.uid}, "status": new}
            try:
                await self.client.patch(self.kind.resource, owner.name, patch, owner.namespace, subresource="status")
            except StatusError as error:
                if error.reason != Reason.NOT_FOUND:
                    raise

    def _neighbours(self, owner: ReplicaSet) -> Mapping[str, int]:
        """Live pods by node, of this set and of its siblings under the same Deployment."""
        above = owner.controller
        family = indices.controlled(self._sets, above.uid) if above is not None else (owner,)
        counts: dict[str, int] = {}
        for member in family:
            for pod in indices.controlled(self._pods, member.uid):
                if pod.spec.node_name and pods.live(pod):
                    counts[pod.spec.node_name] = counts.get(pod.spec.node_name, 0) + 1
        return counts


def _failure(refused: Sequence[StatusError], owner: ReplicaSet, creating: bool) -> Condition:
    reason = "FailedCreate" if creating else "FailedDelete"
    message = refusal(refused[0], f"{owner.name}-") if creating else str(refused[0])
    return Condition(type=_FAILURE, status="True", reason=reason, message=message)


class ReplicationControllerController(ReplicaSetController):
    """The same for ReplicationControllers, whose selector is a plain map."""

    name = "replication-controller"
    kind = Kind(REPLICATION_CONTROLLERS, ReplicaSet)

    @override
    def selector(self, owner: ReplicaSet) -> Selector | None:
        return selectors.from_mapping(owner.spec.selector)
