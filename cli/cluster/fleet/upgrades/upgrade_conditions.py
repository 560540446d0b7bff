"""Evaluates the upgrade notes' conditions on a cluster's objects. Pure.

An upgrade note in docs/changelog.md tells users what to do about a change, and names the conditions under which
it applies, such as `claims`. Before `kybern cluster upgrade` changes a machine, `upgrade_notes.py` calls
`of_objects` to learn which of them the cluster meets.

The conditions are evaluated on the user's computer, because the machines' version is older than the notes.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Mapping
from enum import StrEnum
from typing import Any

import msgspec

from kybern.api.helpers.pods.pod_security import ENFORCE
from kybern.api.records.users.tenants import is_tenant, name_of
from kybern.api.types.rbac import Role, RoleBinding
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.formatting import argument


class ApiPath(StrEnum):
    """The API paths whose objects the conditions read."""

    NAMESPACES = "/api/v1/namespaces"
    NODES = "/api/v1/nodes"
    SERVICES = "/api/v1/services"
    CLAIMS = "/api/v1/persistentvolumeclaims"
    DEPLOYMENTS = "/apis/apps/v1/deployments"
    STATEFUL_SETS = "/apis/apps/v1/statefulsets"
    DAEMON_SETS = "/apis/apps/v1/daemonsets"
    JOBS = "/apis/batch/v1/jobs"
    INGRESSES = "/apis/networking.k8s.io/v1/ingresses"
    INGRESS_CLASSES = "/apis/networking.k8s.io/v1/ingressclasses"
    NETWORK_POLICIES = "/apis/networking.k8s.io/v1/networkpolicies"
    ROLES = "/apis/rbac.authorization.k8s.io/v1/roles"
    CLUSTER_ROLES = "/apis/rbac.authorization.k8s.io/v1/clusterroles"
    ROLE_BINDINGS = "/apis/rbac.authorization.k8s.io/v1/rolebindings"
    CLUSTER_ROLE_BINDINGS = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings"


# Returns the objects at a path, or raises LookupError if they could not be read.
Lister = Callable[[ApiPath], list[Any]]


def _key(item: Any) -> str:
    return "/".join(filter(None, (item["metadata"].get("namespace"), item["metadata"]["name"])))


def _names(items: Iterable[Any]) -> list[str]:
    """Return the objects' names for printing. Unusual text becomes a placeholder, as a tenant could pose as advice."""
    return ["/".join(map(argument, _key(item).split("/"))) for item in items]


def _compose(listed: Lister) -> list[str]:
    """Return the names of the Compose projects that have a workload."""
    label = LABEL_COMPOSE_PROJECT
    kinds = (ApiPath.DEPLOYMENTS, ApiPath.STATEFUL_SETS, ApiPath.DAEMON_SETS, ApiPath.JOBS)
    items = (item["metadata"] for kind in kinds for item in listed(kind))
    return sorted({item["labels"][label] for item in items if label in (item.get("labels") or {})})


def _tenants_without_level(listed: Lister) -> list[str]:
    """Return the namespaces that the masters will give a Pod Security level."""
    roles = (*listed(ApiPath.ROLES), *listed(ApiPath.CLUSTER_ROLES))
    rules = {_key(role): msgspec.convert(role, Role).rules for role in roles}
    with_tenants = set()
    for binding in (msgspec.convert(each, RoleBinding) for each in listed(ApiPath.ROLE_BINDINGS)):
        role = (binding.namespace if binding.role_ref.kind == "Role" else "", binding.role_ref.name)
        granted = rules.get("/".join(filter(None, role)), ())
        if any(is_tenant(name_of(subject, binding.namespace), role, granted) for subject in binding.subjects):
            with_tenants.add(binding.namespace)
    unlabelled = (each for each in listed(ApiPath.NAMESPACES) if ENFORCE not in (each["metadata"].get("labels") or {}))
    return _names(each for each in unlabelled if _key(each) in with_tenants - {"kube-system"})


# Each function returns the names of the objects that meet its condition, or [""] if the cluster as a whole does.
OF_OBJECTS: dict[str, Callable[[Lister], list[str]]] = {
    "claims": lambda listed: _names(listed(ApiPath.CLAIMS)),
    "compose": _compose,
    "editors": lambda listed: _names(
        binding
        for binding in (*listed(ApiPath.ROLE_BINDINGS), *listed(ApiPath.CLUSTER_ROLE_BINDINGS))
        if binding["roleRef"]["name"] in ("edit", "admin")
    ),
    "tenants-without-level": _tenants_without_level,
    "tainted-nodes": lambda listed: _names(
        node for node in listed(ApiPath.NODES) if node.get("spec", {}).get("taints")
    ),
    "cri-nodes": lambda listed: _names(
        node
        for node in listed(ApiPath.NODES)
        if not node.get("status", {}).get("nodeInfo", {}).get("containerRuntimeVersion", "").startswith("docker")
    ),
}


def of_objects(
    listed: Lister, conditions: Mapping[str, Callable[[Lister], list[str]]] = OF_OBJECTS
) -> dict[str, list[str]]:
    """Return the objects that meet each condition, by its name. A condition that cannot be checked is left out."""
    met = {}
    for name, find in conditions.items():
        with contextlib.suppress(ValueError, LookupError, TypeError, AttributeError):
            met[name] = find(listed)
    return met
