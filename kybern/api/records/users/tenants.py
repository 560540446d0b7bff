"""Tells who is a tenant: a user who may start pods in a namespace, and need not be an administrator. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.api.types.rbac import BindingSubject, PolicyRule

# Operators' manifests bind roles of their own. These two are given to people and their scripts, under any account.
_ROLES_OF_TENANTS = (("", "edit"), ("", "admin"))
# All other users and groups whose names begin with `system:` are programs.
_PEOPLE_PREFIX = f"system:serviceaccount:{USERS_NAMESPACE}:"
_GROUPS_WITH_PEOPLE = ("system:authenticated", "system:serviceaccounts", f"system:serviceaccounts:{USERS_NAMESPACE}")
_WRITING = frozenset({"*", "create", "update", "patch"})
_WITH_PODS = {
    "": frozenset({"*", "pods", "pods/ephemeralcontainers", "replicationcontrollers"}),
    "apps": frozenset({"*", "deployments", "replicasets", "statefulsets", "daemonsets"}),
    "batch": frozenset({"*", "jobs", "cronjobs"}),
}


def name_of(subject: BindingSubject, namespace: str) -> str:
    """Return the name of the user or group that a subject of a binding in this namespace stands for."""
    if subject.kind == "ServiceAccount":
        return f"system:serviceaccount:{subject.namespace or namespace}:{subject.name}"
    return subject.name


def is_tenant(name: str, role: tuple[str, str], rules: Sequence[PolicyRule]) -> bool:
    """Return whether a RoleBinding makes a tenant of a user or group.

    `role` is the bound role's namespace, which is empty for a ClusterRole, and its name.
    """
    is_person = not name.startswith("system:") or name.startswith(_PEOPLE_PREFIX) or name in _GROUPS_WITH_PEOPLE
    return role in _ROLES_OF_TENANTS or (is_person and any(map(_starts_pods, rules)))


def _starts_pods(rule: PolicyRule) -> bool:
    groups = _WITH_PODS if "*" in rule.api_groups else _WITH_PODS.keys() & rule.api_groups
    return not _WRITING.isdisjoint(rule.verbs) and any(not _WITH_PODS[g].isdisjoint(rule.resources) for g in groups)
