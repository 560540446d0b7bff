"""Views of nodes, namespaces, leases and events."""

from __future__ import annotations

from datetime import datetime

import msgspec

from kybern.api.types.base import Condition, Object, View


class Taint(View):
    """Keeps pods off a node unless they tolerate it."""

    key: str
    value: str = ""
    # NoSchedule, PreferNoSchedule or NoExecute.
    effect: str = ""
    time_added: datetime | None = None


# Keeps pods off a node until the cloud has initialized it. A cloud's controller touches no other node.
CLOUD_UNINITIALIZED = "node.cloudprovider.kubernetes.io/uninitialized"
# On a Node: the public addresses that the masters have granted it, with commas between them.
PUBLIC_ADDRESSES = "kybern.io/public-addresses"


class NodeSpec(View):
    """The desired state of a node."""

    pod_cidr: str = msgspec.field(default="", name="podCIDR")
    pod_cidrs: tuple[str, ...] = msgspec.field(default=(), name="podCIDRs")
    taints: tuple[Taint, ...] = ()
    unschedulable: bool = False
    # The machine, as the cloud knows it.
    provider_id: str = msgspec.field(default="", name="providerID")


class NodeAddress(View):
    """One address of a node; `type` is InternalIP, ExternalIP or Hostname."""

    type: str
    address: str


class DaemonEndpoint(View):
    """A port that a daemon on the node listens on."""

    port: int = msgspec.field(default=0, name="Port")


class DaemonEndpoints(View):
    """The daemons on the node that listen."""

    kubelet_endpoint: DaemonEndpoint = msgspec.field(default_factory=DaemonEndpoint)


class ContainerImage(View):
    """An image that a node has."""

    names: tuple[str, ...] = ()
    size_bytes: int = 0


class NodeSystemInfo(View):
    """What runs on a node."""

    boot_id: str = msgspec.field(default="", name="bootID")
    system_uuid: str = msgspec.field(default="", name="systemUUID")
    kubelet_version: str = ""
    container_runtime_version: str = ""


class AttachedVolume(View):
    """A volume that a driver has attached to a node."""

    name: str = ""


class NodeStatus(View):
    """The observed state of a node. Quantities stay strings; kybern.api.quantity parses them."""

    capacity: dict[str, str] = {}
    allocatable: dict[str, str] = {}
    conditions: tuple[Condition, ...] = ()
    addresses: tuple[NodeAddress, ...] = ()
    images: tuple[ContainerImage, ...] = ()
    daemon_endpoints: DaemonEndpoints = msgspec.field(default_factory=DaemonEndpoints)
    # What the node's runtime and kernel can do, and others may not.
    declared_features: tuple[str, ...] = ()
    # Attached volumes that may be mounted.
    volumes_in_use: tuple[str, ...] = ()
    volumes_attached: tuple[AttachedVolume, ...] = ()
    node_info: NodeSystemInfo = msgspec.field(default_factory=NodeSystemInfo)


class Node(Object):
    """A machine that runs pods."""

    spec: NodeSpec = msgspec.field(default_factory=NodeSpec)
    status: NodeStatus = msgspec.field(default_factory=NodeStatus)

    @property
    def internal_ip(self) -> str:
        """The address at which other hosts reach the node; empty until it is reported."""
        return next((a.address for a in self.status.addresses if a.type == "InternalIP"), "")

    @property
    def public_ips(self) -> tuple[str, ...]:
        """The addresses at which the internet reaches the node. Unlike its ExternalIP, a node cannot choose them."""
        return tuple(filter(None, self.metadata.annotations.get(PUBLIC_ADDRESSES, "").split(",")))

    @property
    def visitor_ips(self) -> tuple[str, ...]:
        """The addresses to send visitors to: the public ones, or else the internal one."""
        return self.public_ips or (self.internal_ip,)

    @property
    def serving_ips(self) -> tuple[str, ...]:
        """The addresses at which load balancers answer: the public ones and the internal one."""
        return (*self.public_ips, self.internal_ip)

    @property
    def ready(self) -> bool:
        """Whether its agent has recently reported that it can run pods."""
        return any(c.type == "Ready" and c.true for c in self.status.conditions)


class NamespaceSpec(View):
    """Finalizers of the namespace's content."""

    finalizers: tuple[str, ...] = ()


class NamespaceStatus(View):
    """`Active` or `Terminating`."""

    phase: str = ""


class Namespace(Object):
    """A scope for names."""

    spec: NamespaceSpec = msgspec.field(default_factory=NamespaceSpec)
    status: NamespaceStatus = msgspec.field(default_factory=NamespaceStatus)


class LeaseSpec(View):
    """Who holds the lease, and until when."""

    holder_identity: str = ""
    lease_duration_seconds: int = 0
    acquire_time: datetime | None = None
    renew_time: datetime | None = None
    lease_transitions: int = 0


class Lease(Object):
    """A sign of life, or a leadership."""

    spec: LeaseSpec = msgspec.field(default_factory=LeaseSpec)


class ObjectReference(View):
    """Points to an object."""

    api_version: str = ""
    kind: str = ""
    namespace: str = ""
    name: str = ""
    uid: str = ""
    resource_version: str = ""
    field_path: str = ""


class Event(Object):
    """Something that happened to an object."""

    involved_object: ObjectReference = msgspec.field(default_factory=ObjectReference)
    reason: str = ""
    message: str = ""
    type: str = ""
    count: int = 0
    first_timestamp: datetime | None = None
    last_timestamp: datetime | None = None
    event_time: datetime | None = None
    reporting_instance: str = ""
