"""Rejects new pods that do not fit this node, with the kubelet's reasons.

The scheduler checks the same, but a pod that sets `nodeName` bypasses it, and two schedulers can race. A pod that has
started here is never checked again, so restarting the agent with other labels or limits stops nothing.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import islice
from typing import Any

from kybern.api.helpers import sysctls
from kybern.api.helpers.pods import node_affinity
from kybern.api.helpers.pods.pod_requests import PODS, HostPort, amount_of, host_ports, total_requests
from kybern.api.records.compose import like_docker
from kybern.api.types import Node, Pod
from kybern.api.wellknown import POD_REJECTED
from kybern.clock import rfc3339
from node.agent.devices.manager import DeviceManager
from node.agent.state.model import SYSTEM_CRITICAL_PRIORITY
from node.agent.staticpods.file_source import is_static

# Seconds before a rejection is final. The scheduler may have seen a change to the Node before we have, and a controller
# that replaces each rejected pod must not spin.
RECHECK_DELAY = 2.0
# Each change of a container makes the agent go through all containers of its pod, and write all their statuses.
MAX_CONTAINERS = 200
_WILDCARD = "0.0.0.0"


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
            "message": POD_REJECTED + self.message,
            "startTime": rfc3339(now),
            "conditions": [{"type": "PodScheduled", "status": "True", "lastTransitionTime": rfc3339(now)}],
        }


def rejection_of(pod: Pod, node: Node, others: Sequence[Pod], allowed_sysctls: Sequence[str] = ()) -> Rejection | None:
    """The first reason why the pod cannot join the others on the node, or None. Pure."""
    if pod.spec.os and pod.spec.os.get("name") != "linux":
        return Rejection("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS")
    if pod.spec.security_context.supplemental_groups_policy == "Strict":
        return Rejection("SupplementalGroupsPolicyNotSupported", "this node cannot enforce the policy Strict")
    if why := forbidden_sysctl(pod, allowed_sysctls):
        return Rejection("SysctlForbidden", why)
    if (count := len(pod.spec.containers) + len(pod.spec.init_containers)) > MAX_CONTAINERS:
        return Rejection("TooManyContainers", f"it has {count} containers, and a pod may have {MAX_CONTAINERS}")
    if pod.spec.priority < SYSTEM_CRITICAL_PRIORITY and (shortage := _insufficient_resource(pod, node, others)):
        return shortage
    if not node_affinity.matches_node_affinity(pod, node):
        return Rejection(
            "NodeAffinity", "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector"
        )
    if (port := _conflicting_host_port(pod, others)) is not None:
        return Rejection("NodePorts", f"Predicate NodePorts failed: port {port.port}/{port.protocol} is in use")
    return None


def forbidden_sysctl(pod: Pod, allow_list: Sequence[str]) -> str:
    """Why the node does not set one of the pod's sysctls; empty if it sets all."""
    shared = {sysctls.NETWORK: pod.spec.host_network, sysctls.IPC: pod.spec.host_ipc}
    for name in (sysctl.name for sysctl in pod.spec.security_context.sysctls):
        namespace = sysctls.namespace_of(name)
        # Docker sets whatever the kernel confines. Pod Security still refuses these wherever it refuses privileges.
        if not (namespace and like_docker.is_requested(pod)) and not sysctls.is_allowed(name, allow_list):
            advice = "see allowed_unsafe_sysctls in the cluster file or node.yaml"
            return f'forbidden sysctl: "{name}" not allowlisted; {advice}'
        if shared.get(namespace, True):
            return f'forbidden sysctl: "{name}" not allowed with host {namespace} enabled'
    return ""


def _conflicting_host_port(pod: Pod, others: Sequence[Pod]) -> HostPort | None:
    requested_ports = host_ports(pod)
    taken: defaultdict[tuple[str, int], set[str]] = defaultdict(set)
    for other_port in (port for other in others for port in host_ports(other)) if requested_ports else ():
        taken[other_port.protocol, other_port.port].add(other_port.address)
    for port in requested_ports:
        addresses = taken[port.protocol, port.port]
        # Only the same address and the wildcard can conflict, unless this one is the wildcard itself.
        candidates = (*(addresses & {port.address, _WILDCARD}), *islice(addresses, 1))
        if any(port.conflicts(address) for address in candidates):
            return port
    return None


def _insufficient_resource(pod: Pod, node: Node, others: Sequence[Pod]) -> Rejection | None:
    for name, requested in sorted(total_requests(pod).items()):
        # An extended resource that the node does not list belongs to the cluster: a scheduler extender counts it.
        if not requested or ("/" in name and name not in node.status.allocatable):
            continue
        capacity = amount_of(name, node.status.allocatable.get(name, 0))
        used = len(others) if name == PODS else sum(total_requests(other).get(name, 0) for other in others)
        if used + requested > capacity:
            amounts = f"requested: {requested}, used: {used}, capacity: {capacity}"
            return Rejection(f"OutOf{name}", f"Node didn't have enough resource: {name}, {amounts}")
    return None


class PodAdmitter:
    """Admits pods in the order in which they ask."""

    def __init__(
        self,
        node: Callable[[], Awaitable[Node]],
        pods: Callable[[], Iterable[Pod]],
        in_runtime: Callable[[str], bool],
        devices: DeviceManager,
        allowed_sysctls: Sequence[str] = (),
    ) -> None:
        """`pods` lists those bound to the node; `in_runtime` tells by uid whether a pod has a sandbox or containers."""
        self._node = node
        self._pods = pods
        self._in_runtime = in_runtime
        self._devices = devices
        self._allowed_sysctls = allowed_sysctls
        self._admitted: set[str] = set()

    async def admit(self, pod: Pod) -> Rejection | None:
        """Reserve room for the pod, or say why it must not start."""
        if pod.finished or pod.deleting or is_static(pod) or self._is_admitted(pod):
            return None
        await self._devices.wait_for_plugins(pod)
        if await self._try(pod):
            await asyncio.sleep(RECHECK_DELAY)
            if rejection := await self._try(pod):
                return rejection
        if why := await self._devices.admit(pod):
            self._admitted.discard(pod.uid)
            return Rejection("UnexpectedAdmissionError", why)
        return None

    async def _try(self, pod: Pod) -> Rejection | None:
        node = await self._node()
        others = [p for p in self._pods() if p.uid != pod.uid and not p.finished and self._is_admitted(p)]
        rejection = rejection_of(pod, node, others, self._allowed_sysctls)
        if rejection is None:
            self._admitted = {pod.uid, *(other.uid for other in others)}
        return rejection

    def _is_admitted(self, pod: Pod) -> bool:
        return pod.uid in self._admitted or pod.status.start_time is not None or self._in_runtime(pod.uid)
