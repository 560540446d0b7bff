"""Views of Services and their endpoints."""

from __future__ import annotations

import msgspec

from kybern.api import wellknown
from kybern.api.types.base import Condition, Object, View
from kybern.api.types.cluster import ObjectReference


class ServicePort(View):
    """One port of a Service."""

    port: int
    name: str = ""
    protocol: str = "TCP"
    # Number or name of the pods' port; the Service's own port when absent.
    target_port: int | str | None = None
    node_port: int = 0
    app_protocol: str | None = None


class ClientIP(View):
    """Affinity by the client's address."""

    timeout_seconds: int = 10800


class SessionAffinityConfig(View):
    """Settings of the affinity."""

    client_ip: ClientIP | None = msgspec.field(default=None, name="clientIP")


class ServiceSpec(View):
    """What a Service offers, and which pods serve it."""

    type: str = "ClusterIP"
    selector: dict[str, str] = {}
    ports: tuple[ServicePort, ...] = ()
    cluster_ip: str = msgspec.field(default="", name="clusterIP")
    cluster_ips: tuple[str, ...] = msgspec.field(default=(), name="clusterIPs")
    ip_families: tuple[str, ...] = ()
    external_ips: tuple[str, ...] = msgspec.field(default=(), name="externalIPs")
    external_name: str = ""
    # Client ranges that a load balancer address is open to; empty for all.
    load_balancer_source_ranges: tuple[str, ...] = ()
    session_affinity: str = "None"
    session_affinity_config: SessionAffinityConfig | None = None
    # The load balancer implementation; the built-in one when absent.
    load_balancer_class: str | None = None
    # The address that is asked for.
    load_balancer_ip: str = msgspec.field(default="", name="loadBalancerIP")
    # Where load balancers ask a node whether it has endpoints.
    health_check_node_port: int = 0
    external_traffic_policy: str = ""
    internal_traffic_policy: str = "Cluster"
    publish_not_ready_addresses: bool = False
    # `PreferSameNode`, `PreferSameZone` or its older name `PreferClose`; empty for no preference.
    traffic_distribution: str = ""

    @property
    def headless(self) -> bool:
        """Whether the Service is headless."""
        return self.cluster_ip == "None"


# An entry in `Node.status.declaredFeatures`: the node does not route ports whose PortStatus has an error.
PORT_ERRORS = "LoadBalancerPortErrors"
# Type of the condition of Services with such ports.
PORTS_ERROR = "LoadBalancerPortsError"
# Reasons of a node's events about an object whose rules it leaves out, and then has again. The first is repeated after
# this many seconds for as long as it holds.
RULES_REFUSED = "NetworkRulesRefused"
RULES_APPLIED = "NetworkRulesApplied"
RULES_REFUSED_INTERVAL = 300.0
# An annotation of the first event: the object is right, and the node cannot carry it out.
FAULT_OF_NODE = "kybern.io/fault-of-node"
# Type of the condition of a node whose rules or routes are not as they should be.
NETWORK_DEGRADED = "NetworkDegraded"
# The form of `loadBalancerSourceRanges` that is older than the field.
SOURCE_RANGES = "service.beta.kubernetes.io/load-balancer-source-ranges"


class PortStatus(View):
    """One port at an address of a load balancer. `error` is a word for why it is not served there."""

    port: int
    protocol: str = "TCP"
    error: str | None = None


class LoadBalancerIngress(View):
    """One address of a load balancer. `ip_mode` says whether packets arrive with it (`VIP`) or not (`Proxy`)."""

    ip: str = ""
    hostname: str = ""
    ip_mode: str = "VIP"
    # All ports of the Service, or none while each is served.
    ports: tuple[PortStatus, ...] = ()

    def serves(self, port: ServicePort) -> bool:
        """Whether clients of this address reach a port of the Service."""
        return (port.protocol, port.port) not in self.refused_ports()

    def refused_ports(self) -> set[tuple[str, int]]:
        """Protocol and number of the ports that are not served here; for callers that ask about many."""
        return {(port.protocol, port.port) for port in self.ports if port.error}


class LoadBalancerStatus(View):
    """What a load balancer gave the Service."""

    ingress: tuple[LoadBalancerIngress, ...] = ()


class ServiceStatus(View):
    """The observed state of a Service."""

    load_balancer: LoadBalancerStatus = msgspec.field(default_factory=LoadBalancerStatus)
    conditions: tuple[Condition, ...] = ()


class Service(Object):
    """A stable name and address for a set of pods."""

    spec: ServiceSpec = msgspec.field(default_factory=ServiceSpec)
    status: ServiceStatus = msgspec.field(default_factory=ServiceStatus)

    @property
    def source_ranges(self) -> tuple[str, ...]:
        """The client ranges that its load balancer is open to, as written; empty for all."""
        annotated = self.metadata.annotations.get(SOURCE_RANGES, "").strip()
        texts = self.spec.load_balancer_source_ranges or (annotated.split(",") if annotated else ())
        return tuple(text.strip() for text in texts)


class EndpointConditions(View):
    """What an endpoint can do now. Absent means: ready and serving, not terminating."""

    ready: bool | None = None
    serving: bool | None = None
    terminating: bool | None = None


class Hint(View):
    """A zone or a node."""

    name: str = ""


class EndpointHints(View):
    """Where the clients are that should prefer an endpoint."""

    for_zones: tuple[Hint, ...] = ()
    for_nodes: tuple[Hint, ...] = ()


class Endpoint(View):
    """One address that serves."""

    addresses: tuple[str, ...] = ()
    conditions: EndpointConditions = msgspec.field(default_factory=EndpointConditions)
    hostname: str | None = None
    node_name: str | None = None
    target_ref: ObjectReference | None = None
    zone: str | None = None
    hints: EndpointHints | None = None


class EndpointPort(View):
    """One port that every endpoint of a slice serves."""

    name: str = ""
    protocol: str = "TCP"
    port: int | None = None
    app_protocol: str | None = None


class EndpointSlice(Object):
    """Some of the endpoints of a Service."""

    address_type: str = "IPv4"
    endpoints: tuple[Endpoint, ...] = ()
    ports: tuple[EndpointPort, ...] = ()

    @property
    def service(self) -> str:
        """Name of the Service that it belongs to; empty when it belongs to none."""
        return self.metadata.labels.get(wellknown.LABEL_SERVICE_NAME, "")
