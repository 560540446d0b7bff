"""Computes how much of a namespace's quotas an object uses."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any

from kybern.api import quantity, selectors
from kybern.api.helpers.pods.pod_totals import added, pod_total, stated
from kybern.api.helpers.volume_binding import attributes_classes
from kybern.api.kind import Resource
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.kinds.core.objects import CONFIG_MAPS, PODS, SECRETS, SERVICES
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.core.workloads import REPLICATION_CONTROLLERS
from kybern.api.pod_resources import qos_class

Usage = dict[str, Decimal]

_ONE = Decimal(1)
_CLASS = "storageclass.storage.k8s.io"
# Kinds that older quotas count by their plain name.
_PLAIN = frozenset({
    CONFIG_MAPS.plural, PERSISTENT_VOLUME_CLAIMS.plural, PODS.plural, REPLICATION_CONTROLLERS.plural,
    RESOURCE_QUOTAS.plural, SECRETS.plural, SERVICES.plural,
})  # fmt: skip


def usage_of(resource: Resource, document: Mapping[str, Any]) -> Usage:
    """An object's usage, by quota resource name."""
    if resource == PODS and (document.get("status") or {}).get("phase") in ("Succeeded", "Failed"):
        # Only its object is left.
        return {"count/pods": _ONE}
    used: Usage = {f"count/{resource.qualified}": _ONE}
    if not resource.group and resource.plural in _PLAIN:
        used[resource.plural] = _ONE
    spec = document.get("spec") or {}
    if resource == PODS:
        used |= _amounts(_as_held(spec, document.get("status") or {}))
    elif resource == SERVICES:
        kind = spec.get("type")
        if kind in ("NodePort", "LoadBalancer"):
            allocated = spec.get("allocateLoadBalancerNodePorts") is not False
            used["services.nodeports"] = Decimal(sum(allocated or "nodePort" in p for p in spec.get("ports") or ()))
        if kind == "LoadBalancer":
            used["services.loadbalancers"] = _ONE
    elif resource == PERSISTENT_VOLUME_CLAIMS:
        size = quantity.of(((spec.get("resources") or {}).get("requests") or {}).get("storage"))
        # A request that was lowered again does not give back what the driver may have allocated.
        size = max(size, quantity.of(((document.get("status") or {}).get("allocatedResources") or {}).get("storage")))
        used["requests.storage"] = size
        if spec.get("storageClassName"):
            prefix = f"{spec['storageClassName']}.{_CLASS}"
            used |= {f"{prefix}/requests.storage": size, f"{prefix}/persistentvolumeclaims": _ONE}
    return used


def _as_held(spec: Mapping[str, Any], status: Mapping[str, Any]) -> Mapping[str, Any]:
    """A pod's spec with the requests that its node has set aside, where those are larger: while it shrinks."""
    statuses = (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ()))
    allocated = {entry.get("name"): entry["allocatedResources"] for entry in statuses if "allocatedResources" in entry}
    if not allocated:
        return spec

    def held(container: Mapping[str, Any]) -> Mapping[str, Any]:
        resources, amounts = container.get("resources") or {}, allocated.get(container.get("name"), {})
        requests = {n: max(v, amounts.get(n, v), key=quantity.of) for n, v in (resources.get("requests") or {}).items()}
        return {**container, "resources": {**resources, "requests": requests}}

    return {**spec, **{field: list(map(held, spec.get(field) or ())) for field in ("initContainers", "containers")}}


def _amounts(spec: Mapping[str, Any]) -> Usage:
    """Requests and limits of a pod, with its overhead."""
    used: Usage = {}
    for field in ("requests", "limits"):
        peak = pod_total(spec, field)
        overhead = {
            n: quantity.of(v) for n, v in (spec.get("overhead") or {}).items() if field == "requests" or n in peak
        }
        for name, value in added(peak, overhead).items():
            used[f"{field}.{name}"] = value
            if field == "requests" and (
                name in ("cpu", "memory", "ephemeral-storage") or name.startswith("hugepages-")
            ):
                used[name] = value
    return used


def missing_requirements(hard: Iterable[str], spec: Mapping[str, Any]) -> dict[str, list[str]]:
    """For each limit on CPU or memory, the containers of a pod that would escape it by stating no amount."""
    containers = (*(spec.get("initContainers") or ()), *(spec.get("containers") or ()))
    result = {}
    for key in sorted(hard):
        field, _, name = (key if "." in key else f"requests.{key}").partition(".")
        if name in ("cpu", "memory") and name not in stated(spec, field):
            result[key] = sorted(c["name"] for c in containers if name not in stated(c, field))
    return {key: names for key, names in result.items() if names}


def matches_scopes(quota: Mapping[str, Any], resource: Resource, document: Mapping[str, Any]) -> bool:
    """Whether an object matches a quota's scopes, which only apply to pods and claims."""
    scopes = [{"scopeName": s, "operator": "Exists"} for s in quota.get("scopes") or ()]
    scopes += (quota.get("scopeSelector") or {}).get("matchExpressions") or ()
    if not scopes:
        return True
    if resource == PERSISTENT_VOLUME_CLAIMS:
        classes = attributes_classes(document.get("spec") or {}, document.get("status") or {})
        return all(s.get("scopeName") == "VolumeAttributesClass" and _selects(s, classes) for s in scopes)
    return resource == PODS and all(_in_scope(s, document.get("spec") or {}) for s in scopes)


def _selects(scope: Mapping[str, Any], classes: Iterable[str]) -> bool:
    """Whether a scope's requirement holds for one of an object's classes, or for its having none."""
    (requirement,) = selectors.from_expressions([{**scope, "key": "name"}])
    return any(map(requirement.matches, [{"name": name} for name in classes if name] or [{}]))


def _in_scope(scope: Mapping[str, Any], spec: Mapping[str, Any]) -> bool:
    match scope.get("scopeName"):
        case "Terminating":
            return spec.get("activeDeadlineSeconds") is not None
        case "NotTerminating":
            return spec.get("activeDeadlineSeconds") is None
        case "BestEffort":
            return qos_class(spec) == "BestEffort"
        case "NotBestEffort":
            return qos_class(spec) != "BestEffort"
        case "PriorityClass":
            return _selects(scope, [spec.get("priorityClassName") or ""])
        case other:
            return other == "CrossNamespacePodAffinity" and _crosses_namespaces(spec.get("affinity") or {})


def _crosses_namespaces(affinity: Mapping[str, Any]) -> bool:
    lists = (terms for kind in ("podAffinity", "podAntiAffinity") for terms in (affinity.get(kind) or {}).values())
    terms = (entry.get("podAffinityTerm", entry) for entries in lists for entry in entries)
    return any(term.get("namespaces") or "namespaceSelector" in term for term in terms)
