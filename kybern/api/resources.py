"""Re-exports the common built-in kinds and the classes that describe kinds.

Each kind is defined in `kybern.api.kinds`, in the module of its API group.
"""

from __future__ import annotations

from kybern.api.kind import ALL_VERBS, SCALE, STATUS, Kind, Registry, Resource, Subresource
from kybern.api.kinds import (
    admissionregistration,
    apiextensions,
    apiregistration,
    apps,
    authentication,
    authorization,
    autoscaling,
    batch,
    certificates,
    coordination,
    discovery,
    events,
    flowcontrol,
    metrics,
    networking,
    policy,
    rbac,
    resource,
    scheduling,
    storage,
    storagemigration,
)
from kybern.api.kinds.apiextensions import CUSTOM_RESOURCE_DEFINITIONS
from kybern.api.kinds.apps import DEPLOYMENTS, REPLICA_SETS
from kybern.api.kinds.coordination import LEASES
from kybern.api.kinds.core import limits, objects, volumes, workloads
from kybern.api.kinds.core.objects import (
    CONFIG_MAPS,
    ENDPOINTS,
    EVENTS,
    NAMESPACES,
    NODES,
    PODS,
    SECRETS,
    SERVICE_ACCOUNTS,
    SERVICES,
)
from kybern.api.kinds.discovery import ENDPOINT_SLICES
from kybern.api.kinds.networking import INGRESS_CLASSES, INGRESSES, NETWORK_POLICIES

__all__ = [
    "ALL_VERBS", "BUILT_IN", "CONFIG_MAPS", "CUSTOM_RESOURCE_DEFINITIONS", "DEPLOYMENTS", "ENDPOINTS",
    "ENDPOINT_SLICES", "EVENTS", "INGRESSES", "INGRESS_CLASSES", "LEASES", "NAMESPACES", "NETWORK_POLICIES", "NODES",
    "PODS", "REPLICA_SETS", "SCALE", "SECRETS", "SERVICES", "SERVICE_ACCOUNTS", "STATUS", "Kind", "Registry",
    "Resource", "Subresource", "built_in",
]  # fmt: skip

_GROUPS = (
    objects, limits, volumes, workloads, admissionregistration, apps, authentication, authorization, autoscaling, batch,
    certificates, coordination, resource, discovery, events, apiextensions, flowcontrol, metrics,
    storagemigration, networking,
    policy, rbac, apiregistration, scheduling, storage,
)  # fmt: skip

BUILT_IN: tuple[Resource, ...] = tuple(resource for group in _GROUPS for resource in group.SERVED)


def built_in() -> Registry:
    """A new registry with every kind that is not a custom resource."""
    return Registry(BUILT_IN)
