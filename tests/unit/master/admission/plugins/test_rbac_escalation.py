"""A permission in one namespace lets its holder grant it there, and nowhere else."""

from __future__ import annotations

import pytest

from kybern.document import Document
from master.admission.plugins.rbac_escalation import MAX_PERMISSIONS, RbacEscalationCheck
from tests.unit.master.lookups import KINDS, check, denial, granted, lookup_of, policy_rule, stored, write

RBAC = "rbac.authorization.k8s.io"
PODS: Document = {"rules": [policy_rule("get", "", "pods")]}
SECRETS: Document = {"rules": [policy_rule("get", "", "secrets")]}
NOT_HELD = "not currently held"


def binding(kind: str, role: str) -> Document:
    return {"roleRef": {"kind": kind, "name": role}, "subjects": [{"kind": "User", "name": "alice"}]}


async def test_escalation_is_judged_by_namespace_and_kind_of_role() -> None:
    own = [*PODS["rules"], policy_rule("escalate", RBAC, "roles", "free"), policy_rule("bind", RBAC, "roles", "bound")]
    async with lookup_of(
        stored(KINDS["roles"], "own", rules=own),
        stored(KINDS["rolebindings"], "own", **binding("Role", "own")),
        stored(KINDS["roles"], "a", **PODS),
        stored(KINDS["clusterroles"], "a", **SECRETS),
        stored(KINDS["clusterroles"], "pods", **PODS),
        *(stored(KINDS[plural], name, **SECRETS) for plural in ("roles", "clusterroles") for name in ("free", "bound")),
    ) as (_, authorizer):
        for path, name, new, old, expected in (
            ("roles", "x", PODS, None, ""),
            ("roles", "x", SECRETS, PODS, NOT_HELD),
            ("roles", "free", SECRETS, None, ""),
            ("roles", "bound", SECRETS, None, NOT_HELD),
            ("clusterroles", "free", PODS, None, NOT_HELD),
            ("clusterroles", "x", {"aggregationRule": {"clusterRoleSelectors": [{}]}, **PODS}, PODS, NOT_HELD),
            ("rolebindings", "x", binding("Role", "a"), None, ""),
            ("rolebindings", "x", binding("ClusterRole", "a"), None, NOT_HELD),
            ("rolebindings", "x", binding("ClusterRole", "pods"), None, ""),
            ("clusterrolebindings", "x", binding("ClusterRole", "pods"), None, NOT_HELD),
            ("rolebindings", "x", binding("Role", "bound"), None, ""),
            ("rolebindings", "x", binding("ClusterRole", "bound"), None, NOT_HELD),
            ("rolebindings", "bound", binding("Role", "free"), None, NOT_HELD),
        ):
            check(await denial(RbacEscalationCheck(authorizer), path, new, old, name), expected)


@pytest.mark.parametrize(("role", "expected"), [(PODS, ""), (SECRETS, NOT_HELD)])
async def test_a_binding_is_judged_by_a_role_that_reaches_the_cache_late(
    role: Document, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with lookup_of(*granted(*PODS["rules"])) as (lookup, authorizer):
        # The first wait is that of the check for the verb `bind`.
        late = iter([stored(KINDS["roles"], "other"), stored(KINDS["roles"], "late", **role)])
        monkeypatch.setattr(lookup, "catch_up", lambda: write(lookup, next(late)))
        check(await denial(RbacEscalationCheck(authorizer), "rolebindings", binding("Role", "late")), expected)


async def test_a_role_with_too_many_permissions_to_check_is_refused() -> None:
    ten = list("abcdefghij")
    rule = dict.fromkeys(("verbs", "apiGroups", "resources", "resourceNames", "nonResourceURLs"), ten)
    count = MAX_PERMISSIONS // 10_000
    async with lookup_of() as (_, authorizer):
        message = await denial(RbacEscalationCheck(authorizer), "clusterroles", {"rules": [rule] * count})
    check(message, f"the role has {10_100 * count} permissions")
