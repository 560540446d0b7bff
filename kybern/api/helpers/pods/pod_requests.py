"""What a pod takes of a node: resources and host ports. The scheduler and the node must count them the same way."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from kybern.api import quantity
from kybern.api.pod_resources import of_whole_pod
from kybern.api.types import Container, Pod

CPU = "cpu"
MEMORY = "memory"
PODS = "pods"

_ALL_ADDRESSES = "0.0.0.0"
# No node has this much of anything (16 PiB), and hundreds of such requests add up without overflowing 64 bits.
UNSATISFIABLE_AMOUNT = 2**54


@dataclass(frozen=True, slots=True)
class HostPort:
    """A port of the node that the pod takes."""

    address: str
    protocol: str
    port: int

    def conflicts(self, address: str) -> bool:
        """Whether the same port at another pod's address is the same socket."""
        return _ALL_ADDRESSES in (self.address, address) or self.address == address


def total_requests(pod: Pod) -> dict[str, int]:
    """What the pod asks of a node.

    Its containers together, or its largest init container if that is more; what the pod asks for as a whole counts
    instead.
    """
    running: dict[str, int] = {}
    allocated = allocated_requests(pod)
    for container in pod.spec.containers:
        _add(running, _larger(pod, _requests(container), allocated.get(container.name)))
    sidecars: dict[str, int] = {}
    starting: dict[str, int] = {}
    for container in pod.spec.init_containers:
        requests = _larger(pod, _requests(container), allocated.get(container.name))
        if container.restart_policy == "Always":
            _add(sidecars, requests)
            requests = {}
        _add(requests, sidecars)
        for name, amount in requests.items():
            starting[name] = max(starting.get(name, 0), amount)
    _add(running, sidecars)
    total = {name: max(running.get(name, 0), starting.get(name, 0)) for name in {*running, *starting}}
    total |= _pod_level_requests(pod, total)
    _add(total, {name: amount_of(name, value) for name, value in pod.spec.overhead.items()})
    total[PODS] = 1
    return {name: min(amount, UNSATISFIABLE_AMOUNT) for name, amount in total.items()}


def allocated_requests(pod: Pod) -> Mapping[str, Mapping[str, str | int | float]]:
    """What the node has set aside for containers, where that is not what they ask for: while they are resized."""
    if not pod.status.container_statuses and not pod.status.init_container_statuses:
        return {}
    requested = {c.name: c.resources.requests for c in (*pod.spec.containers, *pod.spec.init_containers)}
    autoscaler_statuses = (*pod.status.container_statuses, *pod.status.init_container_statuses)
    allocated = {
        status.name: status.allocated_resources for status in autoscaler_statuses if status.allocated_resources
    }
    return {name: amounts for name, amounts in allocated.items() if amounts != requested.get(name)}


def _larger(pod: Pod, requested: dict[str, int], allocated: Mapping[str, str | int | float] | None) -> dict[str, int]:
    """The larger of what a container asks for and what it has; what the node can never give does not count."""
    if not allocated:
        return requested
    pending = pod.condition("PodResizePending")
    impossible = pending is not None and pending.true and pending.reason == "Infeasible"
    return {
        name: max(0 if impossible and name in allocated else amount, amount_of(name, allocated.get(name, 0)))
        for name, amount in requested.items()
    }


def _pod_level_requests(pod: Pod, containers: Mapping[str, int]) -> dict[str, int]:
    """Amounts that the pod states for all of its containers; a limit stands for a request that nobody states."""
    resources = of_whole_pod(pod.spec)
    pod_amounts = {n: v for n, v in resources.limits.items() if not containers.get(n)} | resources.requests
    return {n: amount_of(n, v) for n, v in pod_amounts.items() if n in (CPU, MEMORY) or n.startswith("hugepages-")}


def amount_of(resource: str, value: str | int | float) -> int:
    """A quantity as an integer: millicores for CPU, whole units otherwise.

    Raises:
        ValueError: it is not a quantity.
    """
    return quantity.milli(value) if resource == CPU else quantity.whole(value)


def _requests(container: Container) -> dict[str, int]:
    return {name: amount_of(name, value) for name, value in container.resources.requests.items()}


def _add(total: dict[str, int], more: Mapping[str, int]) -> None:
    for name, amount in more.items():
        total[name] = total.get(name, 0) + amount


def host_ports(pod: Pod) -> tuple[HostPort, ...]:
    """The host ports of the pod's containers and sidecars."""
    containers = (*pod.spec.containers, *(c for c in pod.spec.init_containers if c.restart_policy == "Always"))
    return tuple(
        HostPort(port.host_ip or _ALL_ADDRESSES, port.protocol, port.host_port)
        for container in containers
        for port in container.ports
        if port.host_port
    )
