"""What network policies need to know of all pods of the cluster: a view that keeps little of each."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from kybern.api import resources
from kybern.api.types import Pod
from kybern.api.types.base import Object, View
from kybern.client.kinds import Kind
from node.network.ipam import parse_address
from node.network.local_pods import PlacedPod
from node.network.policies.compiler import PolicyPod


class _Port(View):
    container_port: int
    name: str = ""
    protocol: str = "TCP"


class _Container(View):
    ports: tuple[_Port, ...] = ()


class _Spec(View):
    containers: tuple[_Container, ...] = ()
    init_containers: tuple[_Container, ...] = ()
    host_network: bool = False


class _Status(View):
    phase: str = ""
    pod_ip: str = msgspec.field(default="", name="podIP")


class PeerPod(Object):
    """A pod as its peers see it."""

    spec: _Spec = msgspec.field(default_factory=_Spec)
    status: _Status = msgspec.field(default_factory=_Status)


PEER_PODS = Kind(resources.PODS, PeerPod)


def of_peer(pod: PeerPod) -> PolicyPod | None:
    """The compiler's view of a pod; None if it has no address, has finished, or uses the host network."""
    address = parse_address(pod.status.pod_ip)
    if address is None or pod.spec.host_network or pod.status.phase in ("Succeeded", "Failed"):
        return None
    containers = (*pod.spec.containers, *pod.spec.init_containers)
    return PolicyPod(pod.key, pod.metadata.labels, address, _named(p for c in containers for p in c.ports))


def of_local(placed: PlacedPod) -> PolicyPod:
    """A pod of this node for the compiler."""
    pod: Pod = placed.pod
    containers = (*pod.spec.containers, *pod.spec.init_containers)
    ports = (_Port(p.container_port, p.name, p.protocol) for c in containers for p in c.ports)
    return PolicyPod(pod.key, pod.metadata.labels, placed.address, _named(ports))


def _named(ports: Iterable[_Port]) -> tuple[tuple[str, str, int], ...]:
    return tuple((port.name, port.protocol, port.container_port) for port in ports if port.name)
