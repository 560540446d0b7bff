"""Evicts pods from nodes whose taints they do not tolerate (effect NoExecute), when their time is up.

Deletes Pods; writes their DisruptionTarget condition first. There is a monotonic timer per pod and taint, which starts
when this process first sees both and is cleared with the taint.
"""

from __future__ import annotations

from collections.abc import Iterable

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Condition, Node, Pod, Taint
from kybern.client import kinds
from kybern.client.acting import LeadershipLost
from kybern.client.controller import Controller, ControllerContext
from kybern.key import Key
from master.controllers import conditions, indices
from master.controllers.nodes import taints


class TaintEvictionController(Controller):
    """Reconciles one Pod per key."""

    name = "taint-eviction-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        # Since when each pod has been under each trouble (see `taints.trouble`), by the pod's key and uid.
        self._since: dict[Key, tuple[str, dict[taints.Trouble, float]]] = {}
        self._nodes = self.watch(kinds.NODES, self._on_node, facts=lambda n: n.spec.taints)
        self._pods = self.watch(kinds.PODS, self._of_pod)
        indices.by_node(self._pods)
        # Clear timers immediately: by the time the pod is reconciled, the taint may be back.
        self._endings.append(self._nodes.on_change(self._relieve))

    def _relieve(self, old: Node | None, new: Node | None) -> None:
        """Clear the timers of taints that were removed."""
        before = {taints.trouble(t) for t in _evicting(old)} if old is not None else set()
        after = {taints.trouble(t) for t in _evicting(new)} if new is not None else set()
        if old is None or not before - after:
            return
        for pod in indices.on_node(self._pods, old.name):
            _, since = self._since.get(pod.key, ("", {}))
            for trouble in before - after:
                since.pop(trouble, None)

    def _on_node(self, node: Node) -> Iterable[Key]:
        return [p.key for p in indices.on_node(self._pods, node.name)]

    def _of_pod(self, pod: Pod) -> Iterable[Key]:
        node = self._nodes.get(Key("", pod.spec.node_name)) if pod.spec.node_name else None
        return (pod.key,) if node is not None and _evicting(node) else ()

    async def reconcile(self, key: Key) -> float | None:
        """Evict a pod if its time is up; otherwise requeue it for then."""
        pod = self._pods.get(key)
        node = self._nodes.get(Key("", pod.spec.node_name)) if pod is not None and pod.spec.node_name else None
        # The pod garbage collector handles pods of deleted nodes.
        present = _evicting(node) if node is not None else ()
        if pod is None or pod.deleting or pod.finished or not present:
            self._since.pop(key, None)
            return None
        left = self._left(pod, present)
        if left is None or left > 0:
            return left
        await self._evict(pod)
        return None

    def _left(self, pod: Pod, present: tuple[Taint, ...]) -> float | None:
        """Seconds until the pod has to go; None when it may stay."""
        now = self.clock.monotonic()
        uid, since = self._since.get(pod.key, ("", {}))
        if uid != pod.uid:
            self._since[pod.key] = pod.uid, (since := {})
        rests = []
        for taint in present:
            began = since.setdefault(taints.trouble(taint), now)
            patience = taints.patience(pod.spec.tolerations, (taint,))
            if patience is not None:
                rests.append(began + patience - now)
        return min(rests, default=None)

    async def _evict(self, pod: Pod) -> None:
        self.events.record(pod, "TaintManagerEviction", f"Marking for deletion Pod {pod.key}")
        try:
            await self._say_why(pod)
            await self.client.delete(resources.PODS, pod.name, pod.namespace, uid=pod.uid)
        except StatusError as error:
            if isinstance(error, LeadershipLost) or error.reason != Reason.NOT_FOUND:
                raise

    async def _say_why(self, pod: Pod) -> None:
        if pod.condition("DisruptionTarget") is not None:
            return
        reason = Condition(
            "DisruptionTarget", "True", "DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint"
        )
        stated = conditions.with_condition(pod.status.conditions, reason, self.clock.now())
        patch = {
            "metadata": {"uid": pod.uid, "resourceVersion": pod.metadata.resource_version},
            "status": {"conditions": [conditions.document(c) for c in stated]},
        }
        await self.client.patch(resources.PODS, pod.name, patch, pod.namespace, subresource="status")


def _evicting(node: Node) -> tuple[Taint, ...]:
    return tuple(t for t in node.spec.taints if t.effect == taints.NO_EXECUTE)
