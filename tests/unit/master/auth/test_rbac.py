"""Whom bindings give the rules of roles, where, and for how long."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kybern.document import Document
from master.auth.attributes import AccessRequest
from master.interface import User
from tests.unit.master.lookups import ALICE, KINDS, Stored, granted, lookup_of, policy_rule, stored, write

READ_SECRETS = policy_rule("get", "", "secrets")
METRICS = {"verbs": ["get"], "nonResourceURLs": ["/metrics"]}
READER = stored(KINDS["clusterroles"], "reader", rules=[READ_SECRETS, METRICS])
TO_ALICE = {"kind": "User", "name": "alice"}
USERS = {
    "alice": ALICE,
    "member": User("bob", ("alice",)),
    "robot": User("system:serviceaccount:default:alice"),
    "shop-robot": User("system:serviceaccount:shop:alice"),
}


def binding(
    plural: str, *subjects: Document, kind: str = "ClusterRole", role: str = "reader", name: str = "b"
) -> Stored:
    return stored(KINDS[plural], name, roleRef={"kind": kind, "name": role}, subjects=subjects)


def get_secret(user: User = ALICE, namespace: str = "default", name: str = "a") -> AccessRequest:
    return AccessRequest(user, "get", KINDS["secrets"], namespace, name)


@pytest.mark.parametrize(
    ("plural", "subject", "expected"),
    [
        ("rolebindings", {"kind": "User"}, ["alice"]),
        ("rolebindings", {"kind": "Group"}, ["member"]),
        ("rolebindings", {"kind": "ServiceAccount"}, ["robot"]),
        ("rolebindings", {"kind": "ServiceAccount", "namespace": "shop"}, ["shop-robot"]),
        ("rolebindings", {"kind": "Robot"}, []),
        ("clusterrolebindings", {"kind": "ServiceAccount"}, []),
    ],
)
async def test_rbac_subjects_of_one_name_are_told_apart(plural: str, subject: Document, expected: list[str]) -> None:
    async with lookup_of(READER, binding(plural, {"name": "alice", **subject})) as (_, authorizer):
        assert [who for who, user in USERS.items() if authorizer.roles.decide(get_secret(user)).allowed] == expected


@pytest.mark.parametrize(("plural", "everywhere"), [("rolebindings", False), ("clusterrolebindings", True)])
async def test_only_a_cluster_role_binding_grants_beyond_a_namespace(plural: str, everywhere: bool) -> None:
    async with lookup_of(READER, binding(plural, TO_ALICE)) as (_, authorizer):
        assert authorizer.roles.decide(get_secret()).allowed
        metrics = AccessRequest(ALICE, "get", namespace="default", path="/metrics")
        for access in (get_secret(namespace="shop"), get_secret(namespace=""), metrics):
            assert authorizer.roles.decide(access).allowed is everywhere
        assert authorizer.roles.rules(ALICE, "default")
        assert bool(authorizer.roles.rules(ALICE, "shop")) is everywhere


async def test_a_missing_role_grants_nothing_and_is_not_taken_for_the_cluster_role_of_its_name() -> None:
    bindings = binding("rolebindings", TO_ALICE, kind="Role"), binding("clusterrolebindings", TO_ALICE, role="lost")
    async with lookup_of(READER, *bindings) as (_, authorizer):
        result = authorizer.roles.decide(get_secret())
        assert not result.allowed
        assert result.reason == (
            'RBAC: clusterrole.rbac.authorization.k8s.io "lost" not found, '
            'role.rbac.authorization.k8s.io "reader" not found'
        )
        assert not authorizer.roles.rules(ALICE, "default")


async def test_a_remembered_rbac_decision_serves_no_other_request() -> None:
    rules = (policy_rule(verb, "", "secrets", name) for verb in ("get", "list") for name in "ab")
    async with lookup_of(*granted(*rules)) as (_, authorizer):
        for access in (
            get_secret(),
            get_secret(name="b"),
            replace(get_secret(name=""), verb="list", selected_name="b"),
        ):
            assert authorizer.roles.decide(access).allowed
        for access in (
            get_secret(name="c"),
            get_secret(name=""),
            get_secret(User("bob")),
            replace(get_secret(name="c"), selected_name="a"),
            replace(get_secret(), verb="delete"),
            replace(get_secret(), subresource="status"),
            replace(get_secret(), resource=KINDS["configmaps"]),
            replace(get_secret(), resource=replace(KINDS["secrets"], group="example.com")),
        ):
            assert not authorizer.roles.decide(access).allowed, access


async def test_changes_of_roles_and_bindings_revoke_what_they_granted_and_no_more() -> None:
    bob, to_bob = User("bob"), {"kind": "User", "name": "bob"}
    first, second = binding("rolebindings", TO_ALICE, to_bob, to_bob), binding("rolebindings", TO_ALICE, name="second")
    async with lookup_of(READER, first, second) as (lookup, authorizer):
        for item, delete, readers in (
            (READER, False, [ALICE, bob]),
            (binding("rolebindings", TO_ALICE), False, [ALICE]),
            (first, True, [ALICE]),
            (stored(KINDS["clusterroles"], "reader", rules=[METRICS]), False, []),
            (READER, False, [ALICE]),
            (READER, True, []),
            (READER, False, [ALICE]),
            (second, True, []),
        ):
            await write(lookup, item, delete=delete)
            assert [user for user in (ALICE, bob) if authorizer.roles.decide(get_secret(user)).allowed] == readers
