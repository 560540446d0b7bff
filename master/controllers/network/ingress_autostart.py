"""Decides whether the built-in proxy is needed, and which nodes have their ports free for it. Pure.

A cluster may run another controller, which must lose neither its ports nor the Ingresses that name no class.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from kybern.api.types import Node, Pod, Service
from kybern.api.types.ingresses import CLASS_ANNOTATION, DEFAULT_PORTS, OWN_CONTROLLER, Ingress, IngressClass
from master.controllers.network.proxy_service import leads_to_proxies

_PORTS = frozenset(DEFAULT_PORTS.values())


def class_name(ingress: Ingress) -> str | None:
    """The class that an Ingress names, in its spec or by the older annotation."""
    return ingress.spec.ingress_class_name or ingress.metadata.annotations.get(CLASS_ANNOTATION)


def has_other_controller(ingresses: Iterable[Ingress], classes: Collection[IngressClass]) -> bool:
    """Whether one shows before our class exists: by a class, or by the address that it gave an Ingress without one."""
    if any(c.spec.controller != OWN_CONTROLLER for c in classes):
        return True
    return any(class_name(i) is None and i.status.load_balancer.ingress for i in ingresses)


def host_ports(pod: Pod) -> set[int]:
    """The proxy's ports that a pod has on its node. The API sets `hostPort` for pods in the host's network."""
    if pod.finished or not pod.spec.node_name:
        return set()
    containers = (*pod.spec.init_containers, *pod.spec.containers)
    return {p.host_port for c in containers for p in c.ports if p.host_port in _PORTS and p.protocol == "TCP"}


def service_ports(service: Service) -> set[int]:
    """The proxy's ports that a Service has, or waits for, on addresses outside of the cluster."""
    spec = service.spec
    if leads_to_proxies(service) or (spec.type not in ("LoadBalancer", "NodePort") and not spec.external_ips):
        return set()
    return {number for p in spec.ports if p.protocol == "TCP" for number in (p.port, p.node_port)} & _PORTS


def held_by_services(
    nodes: Collection[Node], services: Iterable[Service], *, balancers_use_nodes: bool
) -> dict[str, str]:
    """Why each node cannot have the proxy, for those whose ports a Service has."""
    reasons: dict[str, str] = {}
    for service in sorted(services, key=lambda s: s.key):
        spec = service.spec
        addresses = {*spec.external_ips, *(entry.ip for entry in service.status.load_balancer.ingress)}
        # Which nodes a load balancer has changes with their health and with its pods.
        balanced = balancers_use_nodes and spec.type == "LoadBalancer" and not spec.load_balancer_class
        for port in (port for port in spec.ports if port.protocol == "TCP"):
            for node in nodes:
                outside = balanced or any(entry.address in addresses for entry in node.status.addresses)
                if taken := _PORTS & {port.node_port, port.port if outside else 0}:
                    reasons.setdefault(node.name, f"Service {service.key} has port {min(taken)}")
    return reasons


def summary(reasons: Mapping[str, str]) -> str:
    """The reasons of nodes as one text of bounded length."""
    names: dict[str, list[str]] = {}
    for name, reason in sorted(reasons.items()):
        names.setdefault(reason, []).append(name)
    shown = {reason: ", ".join([*nodes[:3], "others"] if len(nodes) > 3 else nodes) for reason, nodes in names.items()}
    return "; ".join(f"on {nodes}, {reason}" for reason, nodes in list(shown.items())[:3])
