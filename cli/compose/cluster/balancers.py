"""Reads from a Service where its published ports answer, and which of them do not. Pure."""

from __future__ import annotations

import msgspec

from cli.compose.ownership import Document
from kybern.api.types.network import PORTS_ERROR, Service

# The finalizer that a cloud's controller gives each Service whose load balancer it makes.
_OF_A_CLOUD = "service.kubernetes.io/load-balancer-cleanup"


def address_of(document: Document) -> str:
    """Return the address of a cloud's load balancer that has a Service's ports. They do not answer on the nodes."""
    service = msgspec.convert(document, Service)
    entries = service.status.load_balancer.ingress if _OF_A_CLOUD in service.metadata.finalizers else ()
    return next((entry.hostname or entry.ip or "" for entry in entries), "")


def unserved_ports(document: Document) -> set[tuple[str, int]]:
    """Return the protocol and number of each port of a Service that its load balancer does not serve."""
    service = msgspec.convert(document, Service)
    is_refused = any(condition.type == PORTS_ERROR and condition.true for condition in service.status.conditions)
    if not is_refused and _OF_A_CLOUD not in service.metadata.finalizers:
        return set()
    # Each address of the load balancer lists the ports that it refuses. Without an address, no port is served.
    unserved = {(port.protocol, port.port) for port in service.spec.ports}
    return unserved.intersection(*(entry.refused_ports() for entry in service.status.load_balancer.ingress))
