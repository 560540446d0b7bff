"""Host ports of pods, as routes: to the packet filter they are node ports that lead to one pod. Pure."""

from __future__ import annotations

import logging
from collections.abc import Iterator

from kybern.api.types import Pod
from kybern.api.types.pods import ContainerPort
from kybern.config.families import SecondFamily
from kybern.key import Key
from node.network.addresses import Address, parse_any
from node.network.local_pods import PlacedPod
from node.proxy.model import PROTOCOLS, PortRoute, Target

log = logging.getLogger(__name__)

# No namespace has this in its name, so a pod is never taken for a Service.
_PREFIX = "pods/"


def owner_of(pod: Key) -> Key:
    """The key of a pod's routes, distinct from those of Services."""
    return Key(_PREFIX + pod.namespace, pod.name)


def pod_of(owner: Key) -> Key | None:
    """The pod that a key stands for; None for the key of a Service."""
    if not owner.namespace.startswith(_PREFIX):
        return None
    return Key(owner.namespace.removeprefix(_PREFIX), owner.name)


def has_host_ports(pod: Pod) -> bool:
    """Whether any port of the host leads to it."""
    return any(True for _ in _ports(pod))


def host_ports_of(placed: PlacedPod, second: SecondFamily | None = None) -> tuple[PortRoute, ...]:
    """The routes from host ports to the pod; with `second`, the IPv6 ones."""
    own: Address | None = placed.address if second is None else second.address(placed.address)
    if own is None:
        return ()
    owner = owner_of(placed.pod.key)
    found = []
    for port in _ports(placed.pod):
        protocol = port.protocol.lower()
        address = parse_any(port.host_ip) if port.host_ip else type(own)(0)
        if address is not None and address.version != own.version:
            continue
        if protocol not in PROTOCOLS or address is None or address.is_loopback:
            log.warning(
                "pod %s: host port %s/%s on %s cannot be served",
                placed.pod.key,
                port.host_port,
                port.protocol,
                port.host_ip or "all addresses",
            )
            continue
        target = (Target(own, port.container_port),)
        found.append(
            PortRoute(
                # One port may lead to several places, by address.
                service=owner if address.is_unspecified else Key(owner.namespace, f"{owner.name}@{address}"),
                name="",
                protocol=protocol,
                port=port.host_port,
                cluster_ips=(),
                external_ips=() if address.is_unspecified else (address,),
                ingress_ips=(),
                sources=None,
                node_port=port.host_port if address.is_unspecified else 0,
                affinity=0,
                endpoints=target,
                local=target,
                internal_local=False,
                # The pod sees its clients as they are.
                external_local=True,
                here=target,
            )
        )
    return tuple(found)


def _ports(pod: Pod) -> Iterator[ContainerPort]:
    sidecars = (c for c in pod.spec.init_containers if c.restart_policy == "Always")
    for container in (*pod.spec.containers, *sidecars):
        yield from (port for port in container.ports if port.host_port)
