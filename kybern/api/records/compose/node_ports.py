"""Tells for which Services the cluster decides whether they get node ports. Pure.

A Compose file asks for one port, and a node port would open a second. But a cloud's load balancer needs it, and only
the masters know whether there is one. So the manifest of a published port says nothing about node ports.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from kybern.api.records.compose.isolation import project_of

ALLOCATE: Final = "allocateLoadBalancerNodePorts"
# Of any Service. All claims of an object must fit into one transaction (`master.storage.store.MAX_OPERATIONS`).
MAX_NODE_PORTS: Final = 120


def is_left_to_cluster(service: Mapping[str, Any]) -> bool:
    """Return whether a Service is a Compose project's load balancer, and nobody has set a field about node ports."""
    spec = service.get("spec") or {}
    if not project_of(service) or spec.get("type") != "LoadBalancer" or spec.get("loadBalancerClass"):
        return False
    entries = service["metadata"].get("managedFields") or ()
    owned = [(entry.get("fieldsV1") or {}).get("f:spec") or {} for entry in entries]
    ports = (port for fields in owned for port in (fields.get("f:ports") or {}).values())
    return not any(f"f:{ALLOCATE}" in fields for fields in owned) and not any("f:nodePort" in port for port in ports)
