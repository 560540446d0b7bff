"""Rejects new pods that do not fit this node, with the kubelet's reasons.

The scheduler checks the same, but a pod that sets `nodeName` bypasses it, and two schedulers can race. A pod that has
started here is never checked again, so restarting the agent with other labels or limits stops nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from kybern.api import node_choice
from kybern.api.pod_requests import PODS, amount_of, host_ports, total_requests
from kybern.api.types import Node, Pod
from kybern.clock import rfc3339
from node.agent.model import CRITICAL
from node.agent.static_pods import is_static

# Seconds before a rejection is final. The scheduler may have seen a change to the Node before we have, and a controller
# that replaces each rejected pod must not spin.
SECOND_LOOK = 2.0


@dataclass(frozen=True, slots=True)
class Rejection:
    """Why a pod cannot run here."""

    reason: str
    message: str

    def status(self, now: datetime) -> dict[str, Any]:
        """The pod's final status. It lists no containers, so that `kubectl get pods` shows the reason."""
        return {
            "phase": "Failed",
            "reason": self.reason,
            "message": f"Pod was rejected: {self.message}",
            "startTime": rfc3339(now),
            "conditions": [{"type": "PodScheduled", "status": "True", "lastTransitionTime": rfc3339(now)}],
        }


def rejection_of(pod: Pod, node: Node, others: Sequence[Pod]) -> Rejection | None:
    """The first reason why the pod cannot join the others on the node, or None. Pure."""
    if pod.spec.os and pod.spec.os.get("name") != "linux":
        return Rejection("PodOSNotSupported", f"the pod needs {pod.spec.os.get('name')}, but the node runs linux")
    if pod.spec.security_context.supplemental_groups_policy == "Strict":
        return Rejection("SupplementalGroupsPolicyNotSupported", "this node cannot enforce the policy Strict")
    if pod.spec.priority < CRITICAL and (shortage := _shortage(pod, node, others)):
        return shortage
    if not node_choice.chosen(pod, node):
        return Rejection("NodeAffinity", "Predicate NodeAffinity failed: the node does not match the pod's selector")
    for port in host_ports(pod):
        taken = (theirs for other in others for theirs in host_ports(other))
        if any((t.protocol, t.port) == (port.protocol, port.port) and port.conflicts(t.address) for t in taken):
            return Rejection("NodePorts", f"Predicate NodePorts failed: port {port.port}/{port.protocol} is in use")
    return None


def _shortage(pod: Pod, node: Node, others: Sequence[Pod]) -> Rejection | None:
    for name, wanted in sorted(total_requests(pod).items()):
        # An extended resource that the node does not list belongs to the cluster: a scheduler extender counts it.
        if not wanted or ("/" in name and name not in node.status.allocatable):
            continue
        capacity = amount_of(name, node.status.allocatable.get(name, 0))
        used = len(others) if name == PODS else sum(total_requests(other).get(name, 0) for other in others)
        if used + wanted > capacity:
            figures = f"requested: {wanted}, used: {used}, capacity: {capacity}"
            return Rejection(f"OutOf{name}", f"Node didn't have enough resource: {name}, {figures}")
    return None


class Admission:
    """Admits pods in the order in which they ask."""

    def __init__(
        self,
        node: Callable[[], Awaitable[Node]],
        pods: Callable[[], Iterable[Pod]],
        in_runtime: Callable[[str], bool],
    ) -> None:
        """`pods` lists those bound to the node; `in_runtime` tells by uid whether a pod has a sandbox or containers."""
        self._node = node
        self._pods = pods
        self._in_runtime = in_runtime
        self._admitted: set[str] = set()

    async def admit(self, pod: Pod) -> Rejection | None:
        """Reserve room for the pod, or say why it must not start."""
        if pod.finished or pod.deleting or is_static(pod) or self._holds_room(pod) or not await self._try(pod):
            return None
        await asyncio.sleep(SECOND_LOOK)
        return await self._try(pod)

    async def _try(self, pod: Pod) -> Rejection | None:
        node = await self._node()
        others = [p for p in self._pods() if p.uid != pod.uid and not p.finished and self._holds_room(p)]
        rejection = rejection_of(pod, node, others)
        if rejection is None:
            self._admitted = {pod.uid, *(other.uid for other in others)}
        return rejection

    def _holds_room(self, pod: Pod) -> bool:
        return pod.uid in self._admitted or pod.status.start_time is not None or self._in_runtime(pod.uid)
