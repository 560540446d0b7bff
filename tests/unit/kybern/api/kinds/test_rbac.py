"""Roles and bindings: their defaults, rules and tables."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest

from kybern.api.defaults import apply_defaults
from kybern.api.kinds import rbac
from kybern.api.printers import printer_of
from kybern.api.resources import Resource
from kybern.api.validation import validate

GROUP = "rbac.authorization.k8s.io"
META = {"name": "system:x", "creationTimestamp": "2026-01-09T00:00:00Z"}
PODS = {"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}


def complaints(resource: Resource, document: dict[str, Any], old: dict[str, Any] | None = None) -> list[str]:
    new = {"metadata": {"name": "x", **({"namespace": "default"} if resource.namespaced else {})}, **document}
    apply_defaults(resource, new)
    return [str(c) for c in validate(resource, new, old)]


def reference(kind: str = "ClusterRole", name: str = "view") -> dict[str, Any]:
    return {"kind": kind, "name": name}


def test_api_groups_are_defaulted() -> None:
    document: dict[str, Any] = {
        "roleRef": reference(),
        "subjects": [{"kind": "User", "name": "ann"}, {"kind": "ServiceAccount", "name": "s", "namespace": "n"}],
    }
    apply_defaults(rbac.ROLE_BINDINGS, document)
    assert document["roleRef"]["apiGroup"] == GROUP
    assert document["subjects"] == [
        {"kind": "User", "name": "ann", "apiGroup": GROUP},
        {"kind": "ServiceAccount", "name": "s", "namespace": "n"},
    ]


@pytest.mark.parametrize(
    ("rule", "complaint"),
    [
        ({"verbs": []}, "rules[0].verbs: Required value: verbs must contain at least one value"),
        ({"apiGroups": []}, "rules[0].apiGroups: Required value: resource rules must supply at least one api group"),
        ({"resources": []}, "rules[0].resources: Required value: resource rules must supply at least one resource"),
        ({"nonResourceURLs": ["/x"]}, "rules cannot apply to both regular resources and non-resource URLs"),
    ],
)
def test_rules(rule: dict[str, Any], complaint: str) -> None:
    messages = complaints(rbac.CLUSTER_ROLES, {"rules": [{**PODS, **rule}]})
    assert len(messages) == 1
    assert complaint in messages[0]


def test_non_resource_urls_are_cluster_scoped() -> None:
    rule = {"nonResourceURLs": ["/metrics"], "verbs": ["get"]}
    assert complaints(rbac.CLUSTER_ROLES, {"rules": [rule]}) == []
    (messages,) = complaints(rbac.ROLES, {"rules": [rule]})
    assert "namespaced rules cannot apply to non-resource URLs" in messages


def test_aggregation_rule_needs_selectors() -> None:
    (messages,) = complaints(rbac.CLUSTER_ROLES, {"aggregationRule": {"clusterRoleSelectors": []}})
    assert "at least one clusterRoleSelector required" in messages
    selectors = [{"matchLabels": {"a": "b"}}]
    assert complaints(rbac.CLUSTER_ROLES, {"aggregationRule": {"clusterRoleSelectors": selectors}}) == []


@pytest.mark.parametrize(
    ("resource", "document", "complaint"),
    [
        (rbac.CLUSTER_ROLE_BINDINGS, {"roleRef": reference("Role")}, 'roleRef.kind: Unsupported value: "Role"'),
        (rbac.ROLE_BINDINGS, {"roleRef": reference(name="")}, "roleRef.name: Required value"),
        (rbac.ROLE_BINDINGS, {"roleRef": reference(name="a/b")}, "may not contain '/'"),
        (
            rbac.ROLE_BINDINGS,
            {"roleRef": reference(), "subjects": [{"kind": "Robot", "name": "r"}]},
            'subjects[0].kind: Unsupported value: "Robot"',
        ),
        (
            rbac.CLUSTER_ROLE_BINDINGS,
            {"roleRef": reference(), "subjects": [{"kind": "ServiceAccount", "name": "r"}]},
            "subjects[0].namespace: Required value",
        ),
        (
            rbac.ROLE_BINDINGS,
            {"roleRef": reference(), "subjects": [{"kind": "ServiceAccount", "name": "r", "apiGroup": GROUP}]},
            "subjects[0].apiGroup: Unsupported value",
        ),
    ],
)
def test_bindings(resource: Resource, document: dict[str, Any], complaint: str) -> None:
    (messages,) = complaints(resource, document)
    assert complaint in messages


def test_role_ref_is_immutable() -> None:
    old = {"metadata": {"name": "x", "namespace": "default"}, "roleRef": {**reference(), "apiGroup": GROUP}}
    assert complaints(rbac.ROLE_BINDINGS, {"roleRef": reference()}, old) == []
    (messages,) = complaints(rbac.ROLE_BINDINGS, {"roleRef": reference(name="edit")}, old)
    assert "cannot change roleRef" in messages


def test_names_may_hold_colons() -> None:
    assert complaints(rbac.ROLES, {"metadata": {"name": "system::a:B", "namespace": "default"}}) == []
    assert complaints(rbac.ROLES, {"metadata": {"name": "a%b", "namespace": "default"}}) != []


def test_tables() -> None:
    def cells(resource: Resource, **document: Any) -> list[Any]:
        row = printer_of(resource).row(
            msgspec.json.encode({"metadata": META, **document}), datetime(2026, 1, 10, tzinfo=UTC)
        )
        return list(row.cells)

    assert cells(rbac.ROLES) == ["system:x", "2026-01-09T00:00:00Z"]
    subjects = [
        {"kind": "User", "name": "ann"},
        {"kind": "User", "name": "bob"},
        {"kind": "ServiceAccount", "name": "s", "namespace": "n"},
    ]
    row = cells(rbac.CLUSTER_ROLE_BINDINGS, roleRef=reference(), subjects=subjects)
    assert row == ["system:x", "ClusterRole/view", "24h", "ann, bob", "", "n/s"]
