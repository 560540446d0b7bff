"""Views of roles and their bindings."""

from __future__ import annotations

from typing import Any

import msgspec

from kybern.api.types.base import Object, View


class PolicyRule(View):
    """Allows verbs on resources or on non-resource URLs. `*` matches everything."""

    verbs: tuple[str, ...] = ()
    api_groups: tuple[str, ...] = ()
    resources: tuple[str, ...] = ()
    resource_names: tuple[str, ...] = ()
    non_resource_urls: tuple[str, ...] = msgspec.field(default=(), name="nonResourceURLs")


class AggregationRule(View):
    """Which cluster roles another one is made of: those that one of these label selectors matches."""

    cluster_role_selectors: tuple[dict[str, Any], ...] = ()


class Role(Object):
    """Rights in one namespace."""

    rules: tuple[PolicyRule, ...] = ()


class ClusterRole(Role):
    """Rights in the whole cluster, or in the namespaces where it is bound."""

    aggregation_rule: AggregationRule | None = None


class RoleRef(View):
    """The role that a binding gives."""

    api_group: str = ""
    kind: str = ""
    name: str = ""


class BindingSubject(View):
    """The subject of a binding: a `User`, `Group` or `ServiceAccount`."""

    kind: str = ""
    name: str = ""
    namespace: str = ""


class RoleBinding(Object):
    """Gives a role to subjects; also the view of ClusterRoleBindings."""

    role_ref: RoleRef = msgspec.field(default_factory=RoleRef)
    subjects: tuple[BindingSubject, ...] = ()
