"""Host ports of pods, as routes: to the packet filter they are node ports that lead to one pod. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from kybern.api.types import Pod
from kybern.api.types.pods import ContainerPort
from kybern.config.rules.dualstack import Ipv6Ranges
from kybern.key import Key
from node.network.ipam import Address, parse_any
from node.network.local_pods import PlacedPod
from node.proxy.model import PROTOCOLS, PortRoute, Target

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
    return any(True for _ in declared_ports(pod))


def host_ports_of(
    placed: PlacedPod, ipv6: Ipv6Ranges | None = None, problems: list[str] | None = None
) -> tuple[PortRoute, ...]:
    """The routes from host ports to the pod; with `ipv6`, the IPv6 ones. `problems` gets what is left out."""
    problems = [] if problems is None else problems
    own: Address | None = placed.address if ipv6 is None else ipv6.address(placed.address)
    if own is None:
        return ()
    owner = owner_of(placed.pod.key)
    routes: dict[tuple[Address, str, int], PortRoute] = {}
    for port in declared_ports(placed.pod):
        protocol = port.protocol.lower()
        address = parse_any(port.host_ip) if port.host_ip else type(own)(0)
        if address is not None and address.version != own.version:
            continue
        if address is not None and address.is_loopback and protocol in ("tcp", "udp"):
            # See `node.proxy.loopback`.
            continue
        valid = protocol in PROTOCOLS and all(0 < number < 65536 for number in (port.host_port, port.container_port))
        if not valid or address is None or address.is_loopback:
            where = port.host_ip[:64] or "all addresses"
            problems.append(f"hostPort {port.host_port}/{port.protocol[:16]} cannot be served on {where}")
            continue
        target = (Target(own, port.container_port),)
        routes.setdefault(
            (address, protocol, port.host_port),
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
            ),
        )
    return tuple(routes.values())


def declared_ports(pod: Pod) -> Iterator[ContainerPort]:
    """The ports with a `hostPort`."""
    sidecars = (c for c in pod.spec.init_containers if c.restart_policy == "Always")
    for container in (*pod.spec.containers, *sidecars):
        yield from (port for port in container.ports if port.host_port)
