"""Evicts pods from nodes whose taints they do not tolerate (effect NoExecute), when their time is up.

Deletes Pods; writes their DisruptionTarget condition first. Stateless replicas of a failed node get the failover
condition before that, see failover.py. There is a monotonic timer per pod and taint, which starts when this process
first sees both and is cleared with the taint.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from kybern.api.helpers import conditions
from kybern.api.helpers.pods.tolerations import FAILOVER_CONDITION, WAITING_EVENT
from kybern.api.types import Condition, Node, Pod, Taint
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING, EventRecorder
from kybern.client.fenced import FencedClient
from kybern.clock import Clock
from kybern.key import Key
from master.controllers.nodes import taints
from master.controllers.nodes.failover import FailoverPolicy
from master.controllers.util import indices
from master.controllers.util.pod_removal import disrupt, write_conditions

# Seconds between two looks for a node that could take a waiting replica.
_RECHECK_INTERVAL = 5.0
# Seconds that a replica has to become ready again after its node is back, before it counts as any other.
_RECOVERY_TIMEOUT = 60.0
# Seconds that a controller's pod stays at least if it was put on a node that is tainted already (`nodeName`): its
# successor goes to the same node, so evicting at once would be a busy loop.
_MIN_STAY = 10.0


@dataclass
class _Timers:
    """What is remembered of one pod on a tainted node."""

    uid: str
    since: dict[taints.Trouble, float] = field(default_factory=dict)
    min_stay: float = 0.0
    # The reason in its last event about waiting.
    reported: str = ""
    returned_at: float | None = None


class TaintEvictionController(Controller):
    """Reconciles one Pod per key."""

    name = "taint-eviction-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._timers: dict[Key, _Timers] = {}
        self._policy = FailoverPolicy(self)
        self._nodes = self.read(kinds.NODES)
        self._pods = self.watch(kinds.PODS, self._of_pod)
        indices.by_node(self._pods)
        self.watch(kinds.NODES, self._on_node, facts=lambda n: (n.spec.taints, n.ready))
        # Clear timers immediately: by the time the pod is reconciled, the taint may be back.
        self._endings.append(self._nodes.on_change(self._clear_timers))
        self._endings.append(self._pods.on_change(self._note_arrival))

    def _clear_timers(self, old: Node | None, new: Node | None) -> None:
        """Clear the timers of taints that were removed."""
        removed = {taints.trouble(t) for t in _evicting(old)} - {taints.trouble(t) for t in _evicting(new)}
        if old is None or not removed:
            return
        for pod in indices.on_node(self._pods, old.name):
            if (timers := self._timers.get(pod.key)) is not None:
                timers.reported = ""
                for taint in removed:
                    timers.since.pop(taint, None)

    def _note_arrival(self, old: Pod | None, new: Pod | None) -> None:
        if old is None and new is not None and new.controller is not None and _evicting(self._node_of(new)):
            self._timers[new.key] = _Timers(new.uid, min_stay=0.0 if new.status.start_time else _MIN_STAY)

    def _node_of(self, pod: Pod) -> Node | None:
        return self._nodes.get(Key("", pod.spec.node_name)) if pod.spec.node_name else None

    def _on_node(self, node: Node) -> Iterable[Key]:
        return [p.key for p in indices.on_node(self._pods, node.name)]

    def _of_pod(self, pod: Pod) -> Iterable[Key]:
        concerned = _evicting(self._node_of(pod)) or pod.key in self._timers or pod.condition(FAILOVER_CONDITION)
        return (pod.key,) if concerned else ()

    async def reconcile(self, key: Key) -> float | None:
        """Evict a pod if its time is up, or have it replaced early; otherwise requeue it for then."""
        pod = self._pods.get(key)
        node = self._node_of(pod) if pod is not None else None
        present = _evicting(node)
        # The pod garbage collector handles pods of deleted nodes.
        idle = pod is None or pod.deleting or pod.finished or not (present or pod.condition(FAILOVER_CONDITION))
        if pod is None or node is None or idle:
            self._timers.pop(key, None)
            return None
        timers = self._timers.get(key)
        if timers is None or timers.uid != pod.uid:
            timers = self._timers[key] = _Timers(pod.uid)
        left = self._left(pod, present, timers)
        if left is not None and left <= 0:
            await evict(self.client, self.events, self.clock, pod)
            return None
        failure = next((t for t in present if t.key in (taints.NOT_READY, taints.UNREACHABLE)), None)
        again = await (self._fail_over(pod, failure, timers) if failure else self._recover(pod, node, timers))
        return min((wait for wait in (left, again) if wait is not None), default=None)

    def _left(self, pod: Pod, present: tuple[Taint, ...], timers: _Timers) -> float | None:
        """Seconds until the pod has to go; None when it may stay."""
        now, tolerations = self.clock.monotonic(), self._policy.tolerations(pod)
        rests = []
        for taint in present:
            began = timers.since.setdefault(taints.trouble(taint), now)
            tolerated_for = taints.toleration_seconds(tolerations, (taint,))
            if tolerated_for is not None:
                rests.append(began + max(tolerated_for, timers.min_stay) - now)
        return min(rests, default=None)

    async def _fail_over(self, pod: Pod, taint: Taint, timers: _Timers) -> float | None:
        """Ask for a replacement of a stateless replica when it is due; tell any other pod why it waits."""
        timers.returned_at = None
        mark, seconds = pod.condition(FAILOVER_CONDITION), self._policy.failover_seconds(pod, taint)
        if seconds is None or (mark is not None and mark.true):
            return None
        if (wait := timers.since[taints.trouble(taint)] + seconds - self.clock.monotonic()) > 0:
            return wait
        stateful = self._policy.why_stateful(pod)
        if reason := stateful or self._policy.why_pinned(pod):
            if reason != timers.reported:
                timers.reported = reason
                text = f"Waits up to {self._policy.default_seconds} s for node {pod.spec.node_name}, because {reason}"
                self.events.record(pod, WAITING_EVENT, text, type=WARNING)
            return None if stateful else _RECHECK_INTERVAL
        text = f"Node {pod.spec.node_name} has failed; this pod stays at least until a replacement is ready"
        await self._mark(pod, Condition(FAILOVER_CONDITION, "True", "NodeFailed", text))
        self.events.record(pod, "Failover", text, type=WARNING)
        return None

    async def _recover(self, pod: Pod, node: Node, timers: _Timers) -> float | None:
        """Withdraw the failover condition once the node is back. The taint also goes when the masters are cut off."""
        mark = pod.condition(FAILOVER_CONDITION)
        if mark is None or not node.ready:
            return None
        if mark.true:
            await self._mark(pod, Condition(FAILOVER_CONDITION, "False", "NodeReturned"))
            return None
        if timers.returned_at is None:
            timers.returned_at = self.clock.monotonic()
        if (wait := timers.returned_at + _RECOVERY_TIMEOUT - self.clock.monotonic()) > 0:
            return wait
        await write_conditions(self.client, pod, conditions.without(pod.status.conditions, FAILOVER_CONDITION))
        return None

    async def _mark(self, pod: Pod, mark: Condition) -> None:
        new_conditions = conditions.with_condition(pod.status.conditions, mark, self.clock.now())
        await write_conditions(self.client, pod, new_conditions)


async def evict(client: FencedClient, events: EventRecorder, clock: Clock, pod: Pod) -> None:
    """Delete a pod because of its node's taint.

    Raises:
        StatusError: a write was refused, for example because the pod has changed.
    """
    await disrupt(client, clock, pod, "DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint")
    events.record(pod, "TaintManagerEviction", f"Marking for deletion Pod {pod.key}")


def _evicting(node: Node | None) -> tuple[Taint, ...]:
    return tuple(t for t in node.spec.taints if t.effect == taints.NO_EXECUTE) if node is not None else ()
