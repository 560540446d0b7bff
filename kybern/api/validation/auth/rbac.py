"""Rules for roles and their bindings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api.defaults.rbac import GROUP
from kybern.api.field_errors import Causes, invalid, not_supported, required
from kybern.api.syntax import names
from kybern.api.validation import selectors

_SUBJECTS = ("ServiceAccount", "User", "Group")


def role(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a Role."""
    for index, rule in enumerate(document.get("rules") or ()):
        _rule(rule, f"rules[{index}]", out, namespaced=True)


def cluster_role(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a ClusterRole."""
    for index, rule in enumerate(document.get("rules") or ()):
        _rule(rule, f"rules[{index}]", out, namespaced=False)
    aggregation = document.get("aggregationRule")
    if aggregation is None:
        return
    path = "aggregationRule.clusterRoleSelectors"
    chosen = aggregation.get("clusterRoleSelectors") or ()
    if not chosen:
        out.append(required(path, "at least one clusterRoleSelector required if aggregationRule is non-nil"))
    for index, selector in enumerate(chosen):
        selectors.validate(selector, f"{path}[{index}]", out)


def _rule(rule: Mapping[str, Any], path: str, out: Causes, *, namespaced: bool) -> None:
    if not rule.get("verbs"):
        out.append(required(f"{path}.verbs", "verbs must contain at least one value"))
    urls = rule.get("nonResourceURLs")
    if urls:
        if namespaced:
            detail = "namespaced rules cannot apply to non-resource URLs"
            out.append(invalid(f"{path}.nonResourceURLs", urls, detail))
        if rule.get("apiGroups") or rule.get("resources") or rule.get("resourceNames"):
            detail = "rules cannot apply to both regular resources and non-resource URLs"
            out.append(invalid(f"{path}.nonResourceURLs", urls, detail))
        return
    if not rule.get("apiGroups"):
        out.append(required(f"{path}.apiGroups", "resource rules must supply at least one api group"))
    if not rule.get("resources"):
        out.append(required(f"{path}.resources", "resource rules must supply at least one resource"))


def role_binding(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a RoleBinding."""
    _binding(document, ("Role", "ClusterRole"), out)


def cluster_role_binding(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a ClusterRoleBinding."""
    _binding(document, ("ClusterRole",), out)
    for index, subject in enumerate(document.get("subjects") or ()):
        if subject.get("kind") == "ServiceAccount" and not subject.get("namespace"):
            out.append(required(f"subjects[{index}].namespace"))


def _binding(document: Mapping[str, Any], kinds: tuple[str, ...], out: Causes) -> None:
    reference = document.get("roleRef") or {}
    if reference.get("apiGroup") != GROUP:
        out.append(not_supported("roleRef.apiGroup", reference.get("apiGroup"), [GROUP]))
    if reference.get("kind") not in kinds:
        out.append(not_supported("roleRef.kind", reference.get("kind"), kinds))
    name = reference.get("name")
    if not name:
        out.append(required("roleRef.name"))
    else:
        out += [invalid("roleRef.name", name, w) for w in names.path_segment(name)]
    for index, subject in enumerate(document.get("subjects") or ()):
        _subject(subject, f"subjects[{index}]", out)


def _subject(subject: Mapping[str, Any], path: str, out: Causes) -> None:
    kind, name, group = subject.get("kind"), subject.get("name"), subject.get("apiGroup") or ""
    if not name:
        out.append(required(f"{path}.name"))
    if kind not in _SUBJECTS:
        out.append(not_supported(f"{path}.kind", kind, _SUBJECTS))
        return
    expected_group = "" if kind == "ServiceAccount" else GROUP
    if group != expected_group:
        out.append(not_supported(f"{path}.apiGroup", group, [expected_group]))
    if kind == "ServiceAccount" and name:
        out += [invalid(f"{path}.name", name, w) for w in names.subdomain(name)]


def binding_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject a binding that would give another role to its subjects."""
    if new.get("roleRef") != old.get("roleRef"):
        out.append(invalid("roleRef", new.get("roleRef"), "cannot change roleRef"))
