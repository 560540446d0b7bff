"""Runs a pod on every eligible node. Writes Pods, revisions of the template, and DaemonSets' status.

Pods are placed by the scheduler; node affinity pins each to its node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial

import msgspec

from kybern.api import selectors, wellknown
from kybern.api.helpers.pods.node_affinity import matches_node_affinity, tolerates
from kybern.api.kinds.apps import CONTROLLER_REVISIONS, DAEMON_SETS
from kybern.api.metadata import copy_json
from kybern.api.types import Node, Pod, PodSpec
from kybern.api.types.workloads import ControllerRevision, DaemonSet
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import NORMAL, WARNING
from kybern.client.kinds import Kind
from kybern.document import Document
from kybern.key import Key
from master.controllers.util import controller_ref, indices, pods
from master.controllers.util.pod_control import BURST, COUNTING_CACHE_WAIT, PodControl, burst, pod_from_template
from master.controllers.workloads import controller_revisions
from master.controllers.workloads.deployments.scaling import Bounds, share

_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_SECONDS = "tolerationSeconds"
# Initial and maximum backoff in seconds for replacing a failed pod; a node that rejects it once will again.
_INITIAL_BACKOFF = 1.0
_MAX_BACKOFF = 900.0
# Daemon pods also run on unhealthy and cordoned nodes.
_TOLERATED = (
    (wellknown.TAINT_NOT_READY, "NoExecute"), (wellknown.TAINT_UNREACHABLE, "NoExecute"),
    (wellknown.TAINT_DISK_PRESSURE, "NoSchedule"), (wellknown.TAINT_MEMORY_PRESSURE, "NoSchedule"),
    (wellknown.TAINT_PID_PRESSURE, "NoSchedule"), (wellknown.TAINT_UNSCHEDULABLE, "NoSchedule"),
)  # fmt: skip


def node_of(pod: Pod) -> str:
    """The node that a daemon's pod is on or for."""
    if pod.spec.node_name:
        return pod.spec.node_name
    required = ((pod.spec.affinity or {}).get("nodeAffinity") or {}).get(_REQUIRED) or {}
    for term in required.get("nodeSelectorTerms") or ():
        for field_ in term.get("matchFields") or ():
            if field_.get("key") == "metadata.name" and field_.get("values"):
                return str(field_["values"][0])
    return ""


def new_pod(owner: DaemonSet, node: str, revision: str) -> Document:
    """The pod for a node."""
    document = pod_from_template(
        owner, owner.spec.template, labels={controller_revisions.HASH: controller_revisions.hash_of(revision)}
    )
    spec = copy_json(document["spec"])
    document["spec"] = spec
    affinity = spec.setdefault("affinity", {}).setdefault("nodeAffinity", {})
    by_name = [{"key": "metadata.name", "operator": "In", "values": [node]}]
    terms = (affinity.get(_REQUIRED) or {}).get("nodeSelectorTerms") or [{}]
    affinity[_REQUIRED] = {"nodeSelectorTerms": [{**t, "matchFields": by_name} for t in terms]}
    more = [{"key": k, "operator": "Exists", "effect": e} for k, e in _TOLERATED]
    if spec.get("hostNetwork"):
        more.append({"key": wellknown.TAINT_NETWORK_UNAVAILABLE, "operator": "Exists", "effect": "NoSchedule"})
    # A time limit of the template's would evict the pod, only for its successor to be put on the same node.
    own = (t for t in spec.get("tolerations") or () if {k: v for k, v in t.items() if k != _SECONDS} not in more)
    spec["tolerations"] = [*own, *more]
    return document


@dataclass(frozen=True, slots=True)
class Placement:
    """Nodes that should have a pod, nodes that may keep the one they have, and the pods by node, oldest first."""

    wanted: frozenset[str]
    allowed: frozenset[str]
    pods_by_node: Mapping[str, Sequence[Pod]]


@dataclass(frozen=True, slots=True)
class Plan:
    """The next step: nodes that get a pod, and pods to delete."""

    create: list[str] = field(default_factory=list)
    delete: list[Pod] = field(default_factory=list)


def placement(owner: DaemonSet, owned: Collection[Pod], nodes: Collection[Node]) -> Placement:
    """Where a DaemonSet's pods belong, and where they are."""
    sample = Pod(spec=msgspec.convert(new_pod(owner, "", "")["spec"], PodSpec, strict=False))
    plain = Pod(spec=msgspec.convert(owner.spec.template.get("spec") or {}, PodSpec, strict=False))
    fitting = [
        n for n in nodes if plain.spec.node_name in ("", n.name) and matches_node_affinity(plain, n) and not n.deleting
    ]
    allowed = [n for n in fitting if tolerates(sample, n, "NoExecute")]
    by_node: dict[str, list[Pod]] = {}
    for pod in sorted(owned, key=lambda p: (str(p.metadata.creation_timestamp), p.name)):
        by_node.setdefault(node_of(pod), []).append(pod)
    desired = frozenset(n.name for n in allowed if tolerates(sample, n, "NoSchedule"))
    return Placement(desired, frozenset(n.name for n in allowed), by_node)


def bounds(owner: DaemonSet, nodes: int) -> Bounds:
    """The rollout's maxSurge and maxUnavailable, in nodes."""
    if owner.spec.update_strategy.type != "RollingUpdate":
        return Bounds(0, 0)
    rolling = owner.spec.update_strategy.rolling_update
    surge = share(rolling.max_surge or 0, nodes, up=True)
    return Bounds(surge, 0 if surge else max(1, share(rolling.max_unavailable or 1, nodes, up=True)))


def plan(owner: DaemonSet, where: Placement, newest: str, now: datetime) -> Plan:
    """One step towards one pod of the newest revision on each wanted node, within the strategy's bounds."""
    limits, mark = bounds(owner, len(where.wanted)), controller_revisions.hash_of(newest)
    rolling = owner.spec.update_strategy.type == "RollingUpdate"

    def serves(pod: Pod | None) -> bool:
        return pod is not None and pods.available(pod, owner.spec.min_ready_seconds, now)

    step, unavailable, doubled = Plan(), 0, 0
    outdated: list[Pod] = []
    for node in sorted(where.wanted | where.pods_by_node.keys()):
        node_pods = where.pods_by_node.get(node, ())
        alive = sorted((p for p in node_pods if pods.live(p) and node in where.allowed), key=lambda p: not serves(p))
        new = next((p for p in alive if p.metadata.labels.get(controller_revisions.HASH) == mark), None)
        old = next((p for p in alive if p.metadata.labels.get(controller_revisions.HASH) != mark), None)
        # An old pod goes once its successor serves, or at once if it does not serve itself.
        if serves(new) or (rolling and node in where.wanted and not serves(old)):
            old = None
        step.delete.extend(p for p in node_pods if not p.deleting and p is not old and p is not new)
        if old is not None and new is not None:
            doubled += 1
        if node not in where.wanted:
            continue
        if not serves(old) and not serves(new):
            unavailable += 1
        # A DaemonSet that may surge can have two pods on a node, so it need not wait for one to stop.
        if all(p.deleting and (p.finished or limits.surge) for p in node_pods):
            step.create.append(node)
        elif old is not None and all(p is old or p.deleting for p in node_pods):
            outdated.append(old)
        elif old is not None and new is None:
            doubled += 1  # until the extra pod is deleted
    step.create.extend(node_of(p) for p in outdated[: max(0, limits.surge - doubled)])
    step.delete.extend(outdated[: max(0, limits.unavailable - unavailable)])
    return step


def status(owner: DaemonSet, where: Placement, newest: str, now: datetime) -> Document:
    """Compute the status."""
    mark = controller_revisions.hash_of(newest)
    # A node counts by its oldest pod, until that has stopped.
    present = ((n, [p for p in pods if not (p.finished and p.deleting)]) for n, pods in where.pods_by_node.items())
    oldest = {node: node_pods[0] for node, node_pods in present if node_pods}
    scheduled = [pod for node, pod in oldest.items() if node in where.wanted]
    available = sum(pods.available(p, owner.spec.min_ready_seconds, now) for p in scheduled)
    updated = sum(p.metadata.labels.get(controller_revisions.HASH) == mark for p in scheduled)
    return {
        "observedGeneration": owner.metadata.generation or None,
        "desiredNumberScheduled": len(where.wanted),
        "currentNumberScheduled": len(scheduled),
        "numberMisscheduled": len(oldest) - len(scheduled),
        "numberReady": sum(p.ready for p in scheduled),
        "updatedNumberScheduled": updated or None,
        "numberAvailable": available or None,
        "numberUnavailable": len(where.wanted) - available or None,
    }


class DaemonSetController(Controller):
    """Reconciles one DaemonSet per key."""

    name = "daemonset-controller"
    cache_wait = COUNTING_CACHE_WAIT

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._sets = self.watch(Kind(DAEMON_SETS, DaemonSet))
        indices.by_namespace(self._sets)
        self._pods = self.watch(kinds.PODS, self._owner)
        self._nodes = self.watch(kinds.NODES, lambda _: [s.key for s in self._sets.all()], facts=_facts, delay=0.1)
        self._revisions = self.read(Kind(CONTROLLER_REVISIONS, ControllerRevision))
        indices.by_controller(self._pods)
        indices.by_controller(self._revisions)
        self._pod_control = PodControl(self.client, self.events)
        # By DaemonSet: its generation, and for each node the length and the end of the pause after a failed pod.
        self._backoffs: dict[Key, tuple[int, dict[str, tuple[float, float]]]] = {}

    def _owner(self, pod: Pod) -> Iterable[Key]:
        owner_ref = pod.controller
        if owner_ref is not None:
            return (Key(pod.namespace, owner_ref.name),) if owner_ref.kind == DAEMON_SETS.kind else ()
        return [s.key for s in indices.in_namespace(self._sets, pod.namespace)]

    async def reconcile(self, key: Key) -> float | None:
        """Take the next step, then update the status."""
        owner = self._sets.get(key)
        selector = selectors.from_label_selector(owner.spec.selector) if owner is not None else None
        if owner is None or owner.deleting or selector is None or selector.empty:
            self._backoffs.pop(key, None)
            return None
        owned, changed = await controller_ref.claim(self.client, DAEMON_SETS, owner, selector, self._pods)
        revisions, adopted = await controller_ref.claim(
            self.client, DAEMON_SETS, owner, selector, self._revisions, partial(controller_revisions.named_after, owner)
        )
        if changed or adopted:
            return 0.0
        used = {
            controller_revisions.name_of(owner, p.metadata.labels.get(controller_revisions.HASH, "")) for p in owned
        }
        todo = controller_revisions.plan(owner, owner.spec.template, revisions, used, owner.spec.revision_history_limit)
        await controller_revisions.keep(self.client, owner, todo)
        now = self.clock.now()
        nodes = list(self._nodes.all())
        where = await self.decide(key, len(nodes), partial(placement, owner, owned, nodes))
        step = await self.decide(key, len(nodes), partial(plan, owner, where, todo.name, now))
        waits = {p.uid: self._failure_backoff(owner, p) for p in step.delete[:BURST] if p.finished}
        refused = await self._pod_control.delete(owner, [p for p in step.delete[:BURST] if not waits.get(p.uid)])
        if not refused:
            first = step.create[: burst(owner.spec.template)] if step.create else ()
            refused = await self._pod_control.create(owner, [new_pod(owner, n, todo.name) for n in first])
        await self._update_status(
            owner, await self.decide(key, len(nodes), partial(status, owner, where, todo.name, now))
        )
        if refused:
            raise refused[0]
        available_in = pods.next_available(owned, owner.spec.min_ready_seconds, now)
        return min(filter(None, (available_in, *waits.values())), default=None)

    def _failure_backoff(self, owner: DaemonSet, failed: Pod) -> float:
        """Seconds until a failed pod may be replaced; when that is 0, the next one on its node waits twice as long."""
        now, node = self.clock.monotonic(), node_of(failed)
        generation, pauses = self._backoffs.get(owner.key, (-1, {}))
        if generation != owner.metadata.generation:
            self._backoffs[owner.key] = owner.metadata.generation, (pauses := {})
        length, end = pauses.get(node, (0.0, now))
        if now < end:
            return end - now
        length = min(2 * length, _MAX_BACKOFF) if length and now - end < _MAX_BACKOFF else _INITIAL_BACKOFF
        pauses[node] = length, now + length
        kind, reason = (
            (NORMAL, "SucceededDaemonPod") if failed.status.phase == "Succeeded" else (WARNING, "FailedDaemonPod")
        )
        self.events.record(owner, reason, f"Replacing the daemon pod that ended on {node}", type=kind)
        return 0.0

    async def _update_status(self, owner: DaemonSet, new: Document) -> None:
        old = msgspec.to_builtins(owner.status)
        if all((old.get(k) or 0) == (v or 0) for k, v in new.items()):
            return
        patch = {"metadata": {"uid": owner.uid}, "status": new}
        await self.client.patch(DAEMON_SETS, owner.name, patch, owner.namespace, subresource="status")


def _facts(node: Node) -> object:
    """What decides whether daemons belong on a node; heartbeats do not."""
    return node.metadata.labels, node.spec.taints, node.spec.unschedulable, node.deleting
