"""Which pods leave a node next, and whether their workloads have recovered. Reads caches and writes nothing.

A workload loses one ready pod at a time, and the next only when that is replaced. So it stays available without a
disruption budget, even if all its pods are on the node.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from kybern.api.helpers.reboots import Turn, Workload
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.workloads import REPLICATION_CONTROLLERS
from kybern.api.types import Pod, ReplicaSet
from kybern.api.types.workloads import StatefulSet
from kybern.client import kinds
from kybern.client.controller import Controller
from kybern.client.informer import Informer
from kybern.client.kinds import Kind
from kybern.formatting import several
from kybern.host.drain import should_evict
from kybern.key import Key
from master.controllers.nodes.failover import FailoverPolicy
from master.controllers.util import indices
from master.controllers.util.pods import pinned


@dataclass(frozen=True, slots=True)
class DrainStep:
    """What to do next on a node."""

    evict: list[Pod]
    # The pods that stay and stop with the machine. Their budgets are asked once nothing else is left to do.
    ask: list[Pod]
    # What else is waited for; empty if nothing.
    note: str


class Drains:
    """Answers from the caches of the controller that it is given."""

    def __init__(self, controller: Controller) -> None:
        self._pods = controller.read(kinds.PODS)
        self._nodes = controller.read(kinds.NODES)
        self._policy = FailoverPolicy(controller)
        self._scaled: Mapping[str, Informer[Any]] = {
            "ReplicaSet": controller.read(kinds.REPLICA_SETS),
            "ReplicationController": controller.read(Kind(REPLICATION_CONTROLLERS, ReplicaSet)),
            "StatefulSet": controller.read(Kind(STATEFUL_SETS, StatefulSet)),
        }
        indices.by_node(self._pods)
        indices.by_controller(self._pods)

    def pods_on(self, node: str) -> list[Pod]:
        """The node's pods that have not ended, always in the same order."""
        return sorted((pod for pod in indices.on_node(self._pods, node) if not pod.finished), key=lambda pod: pod.key)

    def workloads_on(self, node: str) -> tuple[Workload, ...]:
        """The workloads with a ready pod on the node. A Job's pods need not become ready again."""
        workloads: dict[str, Workload] = {}
        for pod in self.pods_on(node):
            owner = pod.controller
            if pod.ready and owner is not None and owner.kind not in ("Job", "Node") and owner.uid not in workloads:
                workloads[owner.uid] = Workload(
                    owner.uid, owner.kind, pod.namespace, owner.name, *self._count(owner.uid)
                )
        return tuple(workloads.values())

    def next_step(self, node: str, turn: Turn, now: datetime, *, patient: bool) -> DrainStep:
        """The next step of a drain. Unless it is `patient`, it does not wait for replacements."""
        pods = self.pods_on(node)
        # One that outlasts its grace period ends with the machine.
        ending = [str(pod.key) for pod in pods if (end := pod.metadata.deletion_timestamp) is not None and now < end]
        pods = [pod for pod in pods if not pod.deleting and should_evict(pod)]
        movable = set(turn.pods or ()) if self._has_other_node(node) else set()
        leaving = {pod.uid for pod in pods if pod.uid in movable and not self._why_staying(pod)}
        short = [one for one in self._short(turn, node_is_open=False) if patient and one.kind != "DaemonSet"]
        evict, busy = [], {workload.uid for workload in short}
        for pod in pods:
            if pod.uid in leaving and pod.controller is not None and not (pod.ready and pod.controller.uid in busy):
                evict.append(pod)
                busy.add(pod.controller.uid)
        note = _lacking(short) or (f"pods are ending: {several(ending)}" if ending else "")
        return DrainStep(evict, [] if note else [pod for pod in pods if pod.uid not in leaving], note)

    def recovery_note(self, turn: Turn, *, node_is_open: bool) -> str:
        """Which workloads have fewer ready pods than before the drain; empty if none."""
        return _lacking(list(self._short(turn, node_is_open=node_is_open)))

    def outages(self, node: str) -> Iterator[str]:
        """The pods that nothing stands in for during the node's reboot, in words."""
        pods = [pod for pod in self.pods_on(node) if pod.ready and should_evict(pod)]
        if pods and not self._has_other_node(node):
            yield f"all pods on {node} are down while it reboots: no other node can take them"
            return
        for pod in pods:
            owner = pod.controller
            replicas = indices.controlled(self._pods, owner.uid) if owner is not None else ()
            if any(replica.ready and replica.spec.node_name != node for replica in replicas):
                continue
            if why := self._why_staying(pod) or self._policy.why_pinned(pod):
                yield f"pod {pod.key} is down while {node} reboots: {why}"
            elif len(replicas) == 1:
                yield f"pod {pod.key} is down until it has started on another node: it is the only replica"

    def _has_other_node(self, node: str) -> bool:
        """Without one, pods stay: they start again sooner in place, and need no admission webhook that is down too."""
        return any(n.name != node and n.ready and not n.spec.unschedulable for n in self._nodes.all())

    def _why_staying(self, pod: Pod) -> str:
        if pod.controller is None:
            return "no controller would replace it"
        workload = self._policy.workload(pod)
        return "its template names that node" if workload is not None and pinned(workload.spec.template) else ""

    def _short(self, turn: Turn, *, node_is_open: bool) -> Iterator[Workload]:
        """While the node is closed, a replacement that finds no other node is not waited for."""
        for before in turn.workloads:
            ready, unschedulable = self._count(before.uid)
            has_no_room = not node_is_open and unschedulable > before.unschedulable
            if ready < min(before.ready, self._wanted(before)) and not has_no_room:
                yield before

    def _count(self, owner: str) -> tuple[int, int]:
        """The pods that are ready, and those that find no node."""
        pods = [pod for pod in indices.controlled(self._pods, owner) if not pod.finished and not pod.deleting]
        conditions = (pod.condition("PodScheduled") for pod in pods if not pod.spec.node_name)
        return sum(pod.ready for pod in pods), sum(c is not None and not c.true for c in conditions)

    def _wanted(self, workload: Workload) -> int:
        """It may have been scaled down or deleted meanwhile. Of other kinds, only their pods are known."""
        if workload.kind not in self._scaled:
            return sum(not pod.finished for pod in indices.controlled(self._pods, workload.uid))
        current = self._scaled[workload.kind].get(Key(workload.namespace, workload.name))
        return 0 if current is None or current.uid != workload.uid or current.deleting else int(current.spec.replicas)


def _lacking(workloads: list[Workload]) -> str:
    names = [f"{workload.kind.lower()} {workload.namespace}/{workload.name}" for workload in workloads]
    return f"not all pods are ready again in {several(names)}" if names else ""
