"""Computes how much of a namespace's quotas an object uses."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any

from kybern.api import quantity, selectors
from kybern.api.helpers.pod_totals import added, pod_total, stated
from kybern.api.kind import Resource
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.kinds.core.objects import CONFIG_MAPS, PODS, SECRETS, SERVICES
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.core.workloads import REPLICATION_CONTROLLERS
from kybern.api.metadata import qos_class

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
        used |= _amounts(spec)
    elif resource == SERVICES:
        kind = spec.get("type")
        ports = Decimal(len(spec.get("ports") or ()))
        if kind == "NodePort" or (kind == "LoadBalancer" and spec.get("allocateLoadBalancerNodePorts") is not False):
            used["services.nodeports"] = ports
        if kind == "LoadBalancer":
            used["services.loadbalancers"] = _ONE
    elif resource == PERSISTENT_VOLUME_CLAIMS:
        size = quantity.of(((spec.get("resources") or {}).get("requests") or {}).get("storage"))
        used["requests.storage"] = size
        if spec.get("storageClassName"):
            prefix = f"{spec['storageClassName']}.{_CLASS}"
            used |= {f"{prefix}/requests.storage": size, f"{prefix}/persistentvolumeclaims": _ONE}
    return used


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
    """Whether an object matches a quota's scopes, which only apply to pods."""
    scopes = [{"scopeName": s, "operator": "Exists"} for s in quota.get("scopes") or ()]
    scopes += (quota.get("scopeSelector") or {}).get("matchExpressions") or ()
    if not scopes:
        return True
    return resource == PODS and all(_in_scope(s, document.get("spec") or {}) for s in scopes)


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
            name = spec.get("priorityClassName") or ""
            (requirement,) = selectors.from_expressions([{**scope, "key": "name"}])
            return requirement.matches({"name": name} if name else {})
        case other:
            return other == "CrossNamespacePodAffinity" and _crosses_namespaces(spec.get("affinity") or {})


def _crosses_namespaces(affinity: Mapping[str, Any]) -> bool:
    lists = (terms for kind in ("podAffinity", "podAntiAffinity") for terms in (affinity.get(kind) or {}).values())
    terms = (entry.get("podAffinityTerm", entry) for entries in lists for entry in entries)
    return any(term.get("namespaces") or "namespaceSelector" in term for term in terms)
