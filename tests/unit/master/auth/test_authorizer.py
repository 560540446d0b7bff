"""How the authorizers combine, and what impersonation asks of them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kybern.api.errors import StatusError
from master import audit_annotations
from master.auth.attributes import AccessRequest
from master.auth.impersonation import impersonated
from master.interface import User
from tests.unit.master.lookups import ALICE, KINDS, NODE, Stored, granted, lookup_of, policy_rule, stored, write

GET_SECRET = AccessRequest(NODE, "get", KINDS["secrets"], "default", "a")
POD = stored(KINDS["pods"], "p", spec={"nodeName": "n1", "imagePullSecrets": [{"name": "a"}]})


@pytest.mark.parametrize(
    ("user", "allowed"),
    [
        (NODE, True),
        (User(NODE.name), False),
        (User("n1", NODE.groups), False),
        (User("system:masters"), False),
        (User("a", ("system:masters",)), True),
        (User("a", ("kybern:masters",)), True),
    ],
)
async def test_only_nodes_and_masters_need_no_role(user: User, allowed: bool) -> None:
    async with lookup_of(POD) as (_, authorizer):
        for access in (GET_SECRET, AccessRequest(user, "list", KINDS["services"])):
            assert (await authorizer.decide(replace(access, user=user))).allowed is allowed


@pytest.mark.parametrize(
    ("late", "allowed"),
    [
        ([POD], True),
        (granted(policy_rule("get", "", "secrets"), user=NODE), True),
        (granted(policy_rule("get", "", "secrets")), False),
    ],
)
async def test_a_denial_is_decided_again_once_the_cache_has_caught_up(
    late: list[Stored], allowed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with lookup_of() as (lookup, authorizer):

        async def catch_up() -> None:
            for item in late:
                await write(lookup, item)

        monkeypatch.setattr(lookup, "catch_up", catch_up)
        assert (await authorizer.decide(GET_SECRET)).allowed is allowed


async def test_the_audit_log_gets_the_decision_and_its_reason() -> None:
    annotations: dict[str, str] = {}
    async with lookup_of(*granted(policy_rule("get", "", "secrets"))) as (_, authorizer):
        with audit_annotations.collected(annotations):
            await authorizer.check(replace(GET_SECRET, user=ALICE))
            assert annotations == {
                "authorization.k8s.io/decision": "allow",
                "authorization.k8s.io/reason": (
                    'RBAC: allowed by ClusterRoleBinding "granted" of ClusterRole "granted" to User "alice"'
                ),
            }
            with pytest.raises(StatusError, match="no relationship found between node 'n1'"):
                await authorizer.check(GET_SECRET)
            assert annotations["authorization.k8s.io/decision"] == "forbid"


AUTHENTICATED = "system:authenticated"
ROBOT = "system:serviceaccount:default:robot"


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ("", ALICE),
        ("User=bob", User("bob", (AUTHENTICATED,))),
        ("User=eve", 403),
        ("User=robot", 403),
        ("User=bob Group=dev Group=ops", User("bob", ("dev", "ops", AUTHENTICATED))),
        ("User=bob Group=dev Group=system:masters", 403),
        ("User=bob Group=bob", 403),
        ("User=bob Uid=1", User("bob", (AUTHENTICATED,), "1")),
        ("User=bob Uid=2", 403),
        ("User=bob Extra-A%2Fb=x Extra-a%2fb=y", User("bob", (AUTHENTICATED,), extra=(("a/b", ("x", "y")),))),
        ("User=bob Extra-a%2Fb=x Extra-a%2Fb=z", 403),
        ("User=bob Extra-c=x", 403),
        (f"User={ROBOT}", User(ROBOT, ("system:serviceaccounts", "system:serviceaccounts:default", AUTHENTICATED))),
        (f"User={ROBOT} Group=system:masters", 403),
        ("User=system:serviceaccount:shop:robot", 403),
        ("User=system:serviceaccount:default:bob", 403),
        ("Group=dev", 400),
        ("Uid=1", 400),
    ],
)
async def test_impersonation_needs_a_right_for_each_part(headers: str, expected: User | int) -> None:
    fields = [(f"Impersonate-{name}", value) for name, value in (header.split("=") for header in headers.split())]
    reference, subject = {"kind": "Role", "name": "robot"}, {"kind": "User", "name": "alice"}
    async with lookup_of(
        *granted(
            policy_rule("impersonate", "", "users", "bob"),
            policy_rule("impersonate", "", "groups", "dev", "ops"),
            policy_rule("impersonate", "authentication.k8s.io", "uids", "1"),
            policy_rule("impersonate", "authentication.k8s.io", "userextras/a/b", "x", "y"),
        ),
        stored(KINDS["roles"], "robot", rules=[policy_rule("impersonate", "", "serviceaccounts", "robot")]),
        stored(KINDS["rolebindings"], "robot", roleRef=reference, subjects=[subject]),
    ) as (_, authorizer):
        try:
            result: User | int = await impersonated(authorizer, ALICE, [("User", "eve"), *fields])
        except StatusError as error:
            result = error.code
    assert result == expected
