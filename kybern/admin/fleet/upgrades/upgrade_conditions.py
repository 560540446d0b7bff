"""Evaluates the upgrade notes' conditions on a cluster's objects, and lists the conditions on machines. Pure.

An upgrade note in deploy/upgrade-notes.yaml tells users what to do about a change, and names the conditions under which
it applies, such as `ingresses`. Before `kybern cluster upgrade` changes a machine, `upgrade_notes.py` calls
`of_objects` to learn which of them the cluster meets.

The conditions are evaluated on the user's computer, because the machines' version is older than the notes.
"""

from __future__ import annotations

import contextlib
import ipaddress
import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import StrEnum
from typing import Any

import msgspec

from kybern.api.helpers.pods.pod_security import ENFORCE
from kybern.api.records.users.tenants import is_tenant, name_of
from kybern.api.types.rbac import Role, RoleBinding
from kybern.api.wellknown import COMPOSE_COPY_PREFIX, LABEL_COMPOSE_PROJECT
from kybern.claims.users import claims_of
from kybern.formatting import argument

# The conditions on a machine, which upgrade_conditions.sh checks there.
OF_MACHINE = (
    "swap",
    "linux-6.12",
    "before-linux-5.10",
    "no-dmsetup",
    "proxy",
    "firewall",
    "swarm-live-restore",
    "stacked-crun",
)


class ApiPath(StrEnum):
    """The API paths whose objects the conditions read."""

    NAMESPACES = "/api/v1/namespaces"
    NODES = "/api/v1/nodes"
    PODS = "/api/v1/pods"
    SERVICES = "/api/v1/services"
    CLAIMS = "/api/v1/persistentvolumeclaims"
    VOLUMES = "/api/v1/persistentvolumes"
    QUOTAS = "/api/v1/resourcequotas"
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
    IMAGES = "/kybern/v1/images"


# Returns the objects at a path, or raises LookupError if they could not be read.
Lister = Callable[[ApiPath], list[Any]]


def _key(item: Any) -> str:
    return "/".join(filter(None, (item["metadata"].get("namespace"), item["metadata"]["name"])))


def _names(items: Iterable[Any]) -> list[str]:
    """Return the objects' names for printing. Unusual text becomes a placeholder, as a tenant could pose as advice."""
    return ["/".join(map(argument, _key(item).split("/"))) for item in items]


def _annotations(item: Any) -> Any:
    return item["metadata"].get("annotations") or {}


def _compose(listed: Lister) -> list[str]:
    """Return the names of the Compose projects that have a workload."""
    label = LABEL_COMPOSE_PROJECT
    kinds = (ApiPath.DEPLOYMENTS, ApiPath.STATEFUL_SETS, ApiPath.DAEMON_SETS, ApiPath.JOBS)
    items = (item["metadata"] for kind in kinds for item in listed(kind))
    return sorted({item["labels"][label] for item in items if label in (item.get("labels") or {})})


def _has_compose_files(pod: Any) -> bool:
    """Return whether a Compose project's pod mounts copied files, a config or a secret."""
    names = (volume["name"] for volume in pod["spec"].get("volumes") or ())
    is_compose = LABEL_COMPOSE_PROJECT in (pod["metadata"].get("labels") or {})
    return is_compose and any(name.startswith((COMPOSE_COPY_PREFIX, "config-", "secret-")) for name in names)


def _pods_by_claims(listed: Lister, tell_apart: Callable[[Any], object]) -> Iterator[Any]:
    """Yield the pods that mount at least two claims for which `tell_apart` returns different values."""
    claims = {_key(claim): claim for claim in listed(ApiPath.CLAIMS)}
    for pod in listed(ApiPath.PODS) if len(claims) > 1 else ():
        keys = {f"{pod['metadata']['namespace']}/{claim}" for claim in claims_of(pod["spec"])}
        if len({tell_apart(claims[key]) for key in keys & claims.keys()}) > 1:
            yield pod


def _hosts(listed: Lister) -> dict[str, set[str]]:
    """Map each host name in the Ingresses' rules to the namespaces that use it."""
    hosts: dict[str, set[str]] = {}
    for ingress in listed(ApiPath.INGRESSES):
        for rule in ingress["spec"].get("rules") or ():
            hosts.setdefault(rule.get("host") or "", set()).add(ingress["metadata"]["namespace"])
    return hosts


def _shared_hosts(listed: Lister) -> list[str]:
    """Return the host names that several namespaces use, directly or through a wildcard."""
    hosts = _hosts(listed)
    return [host for host, using in hosts.items() if len(using | hosts.get(f"*.{host.partition('.')[2]}", set())) > 1]


def _roles(listed: Lister, matches: Callable[[Any], object]) -> list[Any]:
    """Return the Roles and ClusterRoles that have a rule for which `matches` is true."""
    roles = [*listed(ApiPath.CLUSTER_ROLES), *listed(ApiPath.ROLES)]
    return [role for role in roles if any(map(matches, role.get("rules") or ()))]


def _writes_namespaces(rule: Any) -> object:
    """Return whether an RBAC rule allows changing or deleting Namespaces."""
    matching_values = {
        "apiGroups": {"", "*"},
        "resources": {"namespaces", "*"},
        "verbs": {"update", "patch", "delete", "*"},
    }
    return all(values.intersection(rule.get(field) or ()) for field, values in matching_values.items())


def _namespace_writers(listed: Lister) -> Iterator[Any]:
    """Yield the RoleBindings whose role allows changing or deleting Namespaces."""
    roles = set(map(_key, _roles(listed, _writes_namespaces)))
    for binding in listed(ApiPath.ROLE_BINDINGS):
        prefix = f"{binding['metadata']['namespace']}/" if binding["roleRef"]["kind"] == "Role" else ""
        if prefix + binding["roleRef"]["name"] in roles:
            yield binding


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


def _tagged_builds(listed: Lister) -> list[str]:
    """Return the repositories of pushed images that have several tags."""
    tags = Counter(image["name"].rpartition(":")[0] for image in listed(ApiPath.IMAGES))
    return [repository for repository, number in tags.items() if number > 1]


def _is_public(node: Any) -> bool:
    """Return whether a Node's InternalIP is a public address."""
    addresses = (each for each in node.get("status", {}).get("addresses") or () if each["type"] == "InternalIP")
    return any(ipaddress.ip_address(each["address"]).is_global for each in addresses)


def _private_ports(listed: Lister) -> Iterator[str]:
    """Yield the LoadBalancer ports on the internal addresses of nodes that also have a public address."""
    internal = {
        each["address"]
        for node in listed(ApiPath.NODES)
        if json.loads(_annotations(node).get("kybern.io/network") or "{}").get("endpoints")
        for each in node.get("status", {}).get("addresses") or ()
        if each["type"] == "InternalIP"
    }
    for service in listed(ApiPath.SERVICES) if internal else ():
        entries = service.get("status", {}).get("loadBalancer", {}).get("ingress") or ()
        if entry := next((entry for entry in entries if entry.get("ip") in internal), None):
            for port in entry.get("ports") or service["spec"]["ports"]:
                if not port.get("error"):
                    yield f"{port['port']}/{port.get('protocol', 'TCP')} of {_names([service])[0]}"


# Each function returns the names of the objects that meet its condition, or [""] if the cluster as a whole does.
OF_OBJECTS: dict[str, Callable[[Lister], list[str]]] = {
    "claims": lambda listed: _names(listed(ApiPath.CLAIMS)),
    "replicated": lambda listed: _names(
        volume for volume in listed(ApiPath.VOLUMES) if "kybern.io/replication" in _annotations(volume)
    ),
    "several-claims": lambda listed: _names(_pods_by_claims(listed, lambda claim: claim["metadata"]["name"])),
    "mixed-schedules": lambda listed: _names(
        _pods_by_claims(listed, lambda claim: _annotations(claim).get("backup.kybern.io/schedule"))
    ),
    "placed-device-claims": lambda listed: _names(
        pod for pod in listed(ApiPath.PODS) if pod["spec"].get("nodeName") and pod["spec"].get("resourceClaims")
    ),
    "compose": _compose,
    "compose-files": lambda listed: _names(filter(_has_compose_files, listed(ApiPath.PODS))),
    "ingresses": lambda listed: _names(listed(ApiPath.INGRESSES)),
    "auth-url": lambda listed: _names(
        each for each in listed(ApiPath.INGRESSES) if any(key.endswith("/auth-url") for key in _annotations(each))
    ),
    "shared-hosts": _shared_hosts,
    "wildcard-hosts": lambda listed: [host for host in _hosts(listed) if host.startswith("*")],
    "network-policies": lambda listed: _names(listed(ApiPath.NETWORK_POLICIES)),
    "namespace-writers": lambda listed: _names(_namespace_writers(listed)),
    "named-deletecollection": lambda listed: _names(
        _roles(listed, lambda rule: rule.get("resourceNames") and {"deletecollection", "*"} & set(rule["verbs"]))
    ),
    "editors": lambda listed: _names(
        binding
        for binding in (*listed(ApiPath.ROLE_BINDINGS), *listed(ApiPath.CLUSTER_ROLE_BINDINGS))
        if binding["roleRef"]["name"] in ("edit", "admin")
    ),
    "tenants-without-level": _tenants_without_level,
    "tagged-builds": _tagged_builds,
    "quotas": lambda listed: _names(listed(ApiPath.QUOTAS)),
    "tainted-nodes": lambda listed: _names(
        node for node in listed(ApiPath.NODES) if node.get("spec", {}).get("taints")
    ),
    "cri-nodes": lambda listed: _names(
        node
        for node in listed(ApiPath.NODES)
        if not node.get("status", {}).get("nodeInfo", {}).get("containerRuntimeVersion", "").startswith("docker")
    ),
    "several-nodes": lambda listed: [""] if len(listed(ApiPath.NODES)) > 1 else [],
    "thousand-nodes": lambda listed: [""] if len(listed(ApiPath.NODES)) >= 1000 else [],
    "private-ports": lambda listed: list(_private_ports(listed)),
    "public-nodes": lambda listed: _names(filter(_is_public, listed(ApiPath.NODES))),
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
