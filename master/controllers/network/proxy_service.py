"""Puts the built-in proxies behind the Service `kube-system/kybern-ingress`, for one load balancer for all sites.

Writes that Service's EndpointSlices, and events. Each endpoint is a node's own proxy. With `externalTrafficPolicy:
Local`, a node port therefore leads to the proxy of the same node, which sees the load balancer's address.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from kybern import reasons
from kybern.api import wellknown
from kybern.api.helpers.cloud import PROXY_SERVICE
from kybern.api.types import Endpoint, EndpointConditions, EndpointPort, EndpointSlice, Node, Service, ServicePort
from kybern.api.types.ingresses import DEFAULT_PORTS, REPORT_INTERVAL, proxy_listens, proxy_ports
from kybern.api.types.network import LoadBalancerIngress
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.key import Key
from master.controllers.network.endpoints import pod_endpoints, writer
from master.controllers.network.endpoints.pod_endpoints import Group, Groups
from master.controllers.network.endpoints.slices import MANAGED_BY

_MANAGER = "ingress-proxy.kybern.io"
_PROTOCOLS = {port: protocol for protocol, port in DEFAULT_PORTS.items()}


def leads_to_proxies(service: Service) -> bool:
    """Whether the Service's endpoints are the built-in proxies. With a selector, it is an ordinary Service."""
    spec = service.spec
    return service.key == PROXY_SERVICE and not spec.selector and spec.type != "ExternalName" and not service.deleting


def front_of(service: Service | None) -> tuple[LoadBalancerIngress, ...]:
    """The addresses and names of the load balancer in front of the proxies; empty while there is none."""
    if service is None or not leads_to_proxies(service):
        return ()
    return tuple(entry for entry in service.status.load_balancer.ingress if entry.ip or entry.hostname)


def _protocol_of(port: ServicePort) -> str:
    """`HTTP` or `HTTPS`, for the proxy's port that a Service's port leads to; empty for none."""
    target = port.target_port or port.port
    return _PROTOCOLS.get(target, "") if isinstance(target, int) and port.protocol == "TCP" else ""


def endpoints_of(service: Service, nodes: Iterable[Node]) -> Groups:
    """The proxies as the Service's endpoints. The target ports 80 and 443 stand for whichever ports a proxy has."""
    groups: dict[Group, list[Endpoint]] = defaultdict(list)
    for node in sorted(nodes, key=lambda node: node.internal_ip):
        own = proxy_ports(node)
        targets = ((port.name, own.get(_protocol_of(port))) for port in service.spec.ports)
        ports = tuple(EndpointPort(name, "TCP", number) for name, number in targets if number)
        if ports and node.internal_ip:
            state = EndpointConditions(ready=proxy_listens(node), serving=proxy_listens(node), terminating=False)
            endpoint = Endpoint(addresses=(node.internal_ip,), conditions=state, node_name=node.name)
            groups[Group(pod_endpoints.family(node.internal_ip), ports)].append(endpoint)
    return {group: tuple(endpoints) for group, endpoints in groups.items()}


def mistakes_of(service: Service) -> Iterator[str]:
    """Yield what keeps the Service from working as it should."""
    for port in (port for port in service.spec.ports if not _protocol_of(port)):
        yield f"port {port.port} leads nowhere: it needs the protocol TCP, and the targetPort 80 or 443"
    if service.spec.type != "ClusterIP" and service.spec.external_traffic_policy != "Local":
        yield "without externalTrafficPolicy Local, the proxies see a node's address and refuse PROXY headers"


class ProxyServiceController(Controller):
    """Has one key, that of the Service."""

    name = "ingress-service-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._services = self.watch(kinds.SERVICES, lambda s: [s.key] if s.key == PROXY_SERVICE else [])
        self._nodes = self.watch(
            kinds.NODES, lambda _: [PROXY_SERVICE], facts=lambda n: (n.internal_ip, proxy_ports(n), proxy_listens(n))
        )
        self._slices = self.watch(kinds.ENDPOINT_SLICES, lambda s: [PROXY_SERVICE] if _is_managed(s) else [])
        self._slices.index(_MANAGER, lambda s: [""] if _is_managed(s) else [])

    async def reconcile(self, key: Key) -> float | None:
        """Sync the Service's slices with the nodes' proxies."""
        service, existing = self._services.get(key), list(self._slices.indexed(_MANAGER, ""))
        if service is None or not leads_to_proxies(service):
            await writer.remove(self.client, (each for each in existing if not each.deleting))
            return None
        source = writer.Source(service, {wellknown.LABEL_SERVICE_NAME: key.name, MANAGED_BY: _MANAGER})
        await writer.sync_slices(self.client, source, existing, endpoints_of(service, self._nodes.all()))
        if not (mistakes := "; ".join(mistakes_of(service))):
            return None
        self.events.record(service, reasons.PROXY_SERVICE_INVALID, mistakes, type=WARNING)
        return REPORT_INTERVAL


def _is_managed(endpoint_slice: EndpointSlice) -> bool:
    is_ours = endpoint_slice.metadata.labels.get(MANAGED_BY) == _MANAGER
    return is_ours and Key(endpoint_slice.namespace, endpoint_slice.service) == PROXY_SERVICE
