"""The annotations and labels with which objects ask nodes to imitate a Docker network. Pure.

`kybern compose up` writes them, and so can any tenant. A node that does not know them serves the objects as
Kubernetes does. docs/design/compose.md says what each one means.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from kybern.api.types.base import Object

# On a Pod: the pod resolves names as a Docker container does, and has a DNS server at `RESOLVER_ADDRESS` too.
DOCKER_DNS: Final = "kybern.io/docker-dns"
# On a Pod with `DOCKER_DNS`: the names that resolve to the address of the pod's node.
HOST_GATEWAY_NAMES: Final = "kybern.io/host-gateway-names"
# On a Pod with `HOST_GATEWAY_NAMES`: a Service of its namespace whose pods are on the host's network. The names resolve
# to a node that has such a pod, if there is one.
HOST_GATEWAY_SERVICE: Final = "kybern.io/host-gateway-service"
# On a Pod with `DOCKER_DNS`: the DNS servers for names outside the cluster, as addresses or names of Services.
DNS_SERVERS: Final = "kybern.io/dns-servers"
# On a headless Service: other Services, whose cluster IPs are the answer when a Pod with `DOCKER_DNS` looks up this
# Service's name.
STABLE_ADDRESSES: Final = "kybern.io/stable-addresses"
# On a Service: its cluster IP leads to its pods with every protocol and on every port.
ALL_PORTS: Final = "kybern.io/all-ports"
# On a Service: its ports also answer on 127.0.0.1 of each node.
LOCALHOST: Final = "kybern.io/localhost"
# On a Service: groups of TCP ports, as in `8080=3000`, on which different releases of one program listen. If a pod does
# not declare a port of a group, connections to it are sent to the port of that group which the pod does declare.
MOVED_PORTS: Final = "kybern.io/moved-ports"
# On a NetworkPolicy: the policy also admits traffic from all nodes, and thus from their Ingress proxies.
ADMIT_NODES: Final = "kybern.io/admit-nodes"
# On a NetworkPolicy: a rule for ingress that names no peers admits no pod, unless that has connected to a node's or a
# load balancer's address. So the Service's list of addresses applies to pods too.
FROM_OUTSIDE: Final = "kybern.io/from-outside"
# A label that no pod has. In the `podSelector` of a NetworkPolicy it marks a *default policy*, which nodes apply as if
# the label were not there, with two differences. It gives way: it applies to no pod that another policy isolates, and
# so cannot widen what a user has restricted. And it keeps out only pods. Where the label is not known, as in another
# Kubernetes, the policy selects nothing, and so does not shut out that cluster's Ingress controller.
DEFAULT_POLICY: Final = "kybern.io/default-policy"
# The prefix of a label on a Namespace. Its pods reach the Compose projects in the namespace that the rest names.
REACHES: Final = "reaches.kybern.io/"
# A label on a Service, which its EndpointSlices inherit. The Ingress proxy then ignores `publishNotReadyAddresses`, and
# makes requests wait while the Service's pods are being replaced.
INGRESS_READY_ONLY: Final = "kybern.io/ingress-ready-only"
# The label that the masters put on those EndpointSlices while the pods are being replaced. Its value is the start time,
# in seconds since 1970.
REPLACING_SINCE: Final = "kybern.io/replacing-since"
# The prefix of a label whose rest names a network that several namespaces share. On a Pod or a Service the label counts
# only if the Namespace has it too, because tenants cannot label a Namespace.
SHARED_NETWORK: Final = "shared-network.kybern.io/"
# A pod's label with its Compose service, and the prefix of one for each of its networks. Only a project that separates
# its services has the latter.
SERVICE: Final = "compose.kybern.io/service"
NETWORK: Final = "network.compose.kybern.io/"

RESOLVER_ADDRESS: Final = "127.0.0.11"
MAX_NAMES: Final = 32
MAX_DNS_SERVERS: Final = 3
_MAX_NAME_LENGTH = 254


def field_manager(project: str) -> str:
    """Return a project's field manager. Each has its own, so that it cannot take another's objects by accident."""
    return f"kybern-compose-{project}"


def asks_for(source: Object, annotation: str) -> bool:
    """Return whether an object has this annotation with the value `true`."""
    return source.metadata.annotations.get(annotation) == "true"


def is_ready_only(source: Object) -> bool:
    """Return whether a Service or an EndpointSlice has the label `INGRESS_READY_ONLY` set to `true`."""
    return source.metadata.labels.get(INGRESS_READY_ONLY) == "true"


def is_default_policy(pod_selector: Mapping[str, Any]) -> bool:
    """Return whether a NetworkPolicy with this `podSelector` is a default policy."""
    return DEFAULT_POLICY in (pod_selector.get("matchLabels") or ())


def shared_networks(source: Object) -> set[str]:
    """Return the `SHARED_NETWORK` labels that are set to `true` on an object."""
    return {key for key, value in source.metadata.labels.items() if value == "true" and key.startswith(SHARED_NETWORK)}


def names_in(source: Object, annotation: str) -> list[str]:
    """Return the first `MAX_NAMES` names, in lower case, from an annotation that holds a comma-separated list."""
    text = source.metadata.annotations.get(annotation, "")[: MAX_NAMES * _MAX_NAME_LENGTH]
    return [name for name in text.lower().split(",", MAX_NAMES)[:MAX_NAMES] if name]


def moved_ports(annotation: str) -> list[list[int]]:
    """Parse a value of `MOVED_PORTS` into groups of ports. Words that are not numbers are skipped."""
    groups = (group.split("=")[:MAX_NAMES] for group in annotation[:_MAX_NAME_LENGTH].split(",")[:MAX_NAMES])
    numbers = ([int(word) for word in group if word.isascii() and word.isdecimal()] for group in groups)
    return [group for group in numbers if len(group) > 1]
