"""Removes pods on deleted nodes, deleted pods that were never scheduled, and excess finished pods.

Deletes Pods at once (grace period 0); writes the phase Failed of pods that were lost with their node. A pod that is
Terminating on a node which is only unreachable stays until the node confirms termination or the Node is deleted: it may
still run there.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Node, Pod
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.clock import MAX_CLOCK_SKEW
from kybern.key import Key
from master.controllers.nodes import taints
from master.controllers.util import batches, indices
from master.controllers.util.pod_removal import remove_now

# Finished pods beyond this number are deleted, oldest first.
TERMINATED_LIMIT = 12500
_SWEEP_INTERVAL = 20.0
# Seconds that a pod stays if it was created for a node known to be missing: its owner would replace it at once.
_QUARANTINE = 40.0
# The queue key for the periodic sweep; not a valid pod name.
_SWEEP = Key("", "*")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def surplus(finished: Sequence[Pod], limit: int) -> Sequence[Pod]:
    """The oldest finished pods beyond the limit."""
    over = len(finished) - limit
    if over <= 0:
        return ()
    return sorted(finished, key=lambda p: (p.metadata.creation_timestamp or _EPOCH, p.namespace, p.name))[:over]


def time_left(pod: Pod, missing: float, grace: float, now: datetime) -> float:
    """Seconds until a pod is removed whose node has been missing for `missing` seconds."""
    age = (now - (pod.metadata.creation_timestamp or _EPOCH)).total_seconds()
    if -MAX_CLOCK_SKEW < age < missing and not pod.deleting:
        return max(grace - missing, _QUARANTINE - age)
    return grace - missing


class PodGarbageCollector(Controller):
    """One key is one Pod; one more is the sweep over ended pods."""

    name = "pod-garbage-collector"

    def __init__(self, context: ControllerContext, *, limit: int = TERMINATED_LIMIT) -> None:
        super().__init__(context)
        self._limit = limit
        # Since when a node was missing; a Node may appear later than the pods that were bound to it.
        self._missing: dict[str, float] = {}
        self._pods = self.watch(kinds.PODS, self._of_pod)
        self._nodes = self.watch(kinds.NODES, self._on_node, facts=lambda n: (n.spec.taints, n.ready))
        indices.by_node(self._pods)
        self._pods.index("finished", lambda p: ("yes",) if p.finished and not p.deleting else ())

    async def run(self) -> None:
        """Reconcile until cancelled, with a periodic sweep."""
        self.queue.add(_SWEEP)
        await super().run()

    def _of_pod(self, pod: Pod) -> Iterable[Key]:
        if not pod.spec.node_name:
            return (pod.key,) if pod.deleting else ()
        node = self._nodes.get(Key("", pod.spec.node_name))
        return (pod.key,) if node is None or (pod.deleting and _out_of_service(node)) else ()

    def _on_node(self, node: Node) -> Iterable[Key]:
        # Asked before and after each change; the state after a deletion is seen by the reconciliation itself.
        return [p.key for p in indices.on_node(self._pods, node.name)]

    async def reconcile(self, key: Key) -> float | None:
        """Remove one pod if nobody else will."""
        if key == _SWEEP:
            await self._sweep()
            return _SWEEP_INTERVAL
        pod = self._pods.get(key)
        if pod is None:
            return None
        if not pod.spec.node_name:
            if pod.deleting:
                await self._remove(pod)
            return None
        node = self._nodes.get(Key("", pod.spec.node_name))
        if node is None:
            return await self._orphaned(pod)
        self._missing.pop(node.name, None)
        if pod.deleting and _out_of_service(node):
            await self._remove(pod, "DeletionByPodGC", "PodGC: node has the out-of-service taint")
        return None

    async def _orphaned(self, pod: Pod) -> float | None:
        name = pod.spec.node_name
        since = self._missing.setdefault(name, self.clock.monotonic())
        left = time_left(pod, self.clock.monotonic() - since, self.context.cluster.node_grace_period, self.clock.now())
        if left > 0:
            return left
        try:
            await self.client.get(resources.NODES, name)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            await self._remove(pod, "DeletionByPodGC", "PodGC: node no longer exists")
            return None
        return self.context.cluster.node_grace_period

    async def _sweep(self) -> None:
        too_many = surplus(list(self._pods.indexed("finished", "yes")), self._limit)
        refused = await batches.gather_bounded(self._remove(pod) for pod in too_many)
        if refused:
            raise refused[0]

    async def _remove(self, pod: Pod, reason: str = "", message: str = "") -> None:
        await remove_now(self.client, self.clock, pod, reason, message)


def _out_of_service(node: Node) -> bool:
    return not node.ready and any(t.key == taints.OUT_OF_SERVICE for t in node.spec.taints)
