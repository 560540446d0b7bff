"""Impersonation headers, tokens and OIDC claims that are refused."""

from __future__ import annotations

import base64
from datetime import datetime, timedelta

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from kybern.api.cel import Budget
from kybern.api.errors import StatusError
from kybern.clock import SystemClock, rfc3339
from kybern.config.authentication import ClaimMappings, ClaimOrExpression, Issuer, JwtAuthenticator
from kybern.document import Document
from master.auth import oidc
from master.auth.authenticator import TokenAuthenticator
from master.auth.impersonation import impersonated
from master.auth.service_account_tokens import BoundObject, TokenSigner, TokenSubject
from master.auth.standing import Standing
from tests.unit.master.lookups import ALICE, KINDS, lookup_of, stored


@pytest.mark.parametrize(("header", "resource"), [("Uid", "uids"), ("Extra-Scope", "userextras/scope")])
async def test_impersonating_a_uid_or_an_extra_needs_its_own_permission(header: str, resource: str) -> None:
    rule = {"verbs": ["impersonate"], "apiGroups": ["*"], "resources": ["users", resource], "resourceNames": ["bob"]}
    role_ref, subjects = {"kind": "ClusterRole", "name": "r"}, [{"kind": "User", "name": "alice"}]
    async with lookup_of(
        stored(KINDS["clusterroles"], "r", rules=[rule]),
        stored(KINDS["clusterrolebindings"], "b", roleRef=role_ref, subjects=subjects),
    ) as (_, authorizer):
        as_bob = ("Impersonate-User", "bob")
        user = await impersonated(authorizer, ALICE, [as_bob, (f"Impersonate-{header}", "bob")])
        assert (user.uid, user.extra) == (("bob", ()) if header == "Uid" else ("", (("scope", ("bob",)),)))
        with pytest.raises(StatusError, match=f'cannot impersonate resource "{resource}"'):
            await impersonated(authorizer, ALICE, [as_bob, (f"Impersonate-{header}", "eve")])


@pytest.mark.parametrize(
    ("claims", "reason"),
    [({}, "name no user"), ({"email": "a@example.com", "email_verified": False}, "not verified")],
)
def test_oidc_claims_without_a_verified_user_are_rejected(claims: Document, reason: str) -> None:
    config = JwtAuthenticator(
        issuer=Issuer(url="https://issuer.example", audiences=("a",)),
        claim_mappings=ClaimMappings(username=ClaimOrExpression(claim="email", prefix="")),
    )
    assert oidc.user_of(config, {"email": "a@example.com"}, Budget(1000)).name == "a@example.com"
    with pytest.raises(oidc.TokenRejectedError, match=reason):
        oidc.user_of(config, claims, Budget(1000))


async def test_a_bootstrap_token_is_for_no_other_audience_and_a_cached_token_expires() -> None:
    class JumpingClock(SystemClock):
        ahead = timedelta()

        def now(self) -> datetime:
            return super().now() + self.ahead

    clock = JumpingClock()
    signer = TokenSigner(ec.generate_private_key(ec.SECP256R1()), "https://api", clock)
    data = {"token-id": "abcdef", "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true"}
    secret = stored(
        KINDS["secrets"],
        "bootstrap-token-abcdef",
        type="bootstrap.kubernetes.io/token",
        data={key: base64.b64encode(value.encode()).decode() for key, value in data.items()},
    )
    secret[1]["metadata"]["namespace"] = "kube-system"
    async with lookup_of(stored(KINDS["serviceaccounts"], "a"), secret) as (lookup, authorizer):
        authenticator = TokenAuthenticator(lookup, signer, authorizer, Standing(lookup, dict, clock), clock)
        assert (await authenticator.token("abcdef.0123456789abcdef")).name == "system:bootstrap:abcdef"
        with pytest.raises(StatusError, match="Unauthorized"):
            await authenticator.review("abcdef.0123456789abcdef", ("other",))
        token = signer.sign(TokenSubject("default", BoundObject("a", "uid-a")), (), 600)
        assert (await authenticator.token(token)).uid == "uid-a"
        clock.ahead = timedelta(seconds=601)
        with pytest.raises(StatusError, match="Unauthorized"):
            await authenticator.token(token)


@pytest.mark.parametrize("deleted", ["serviceaccounts", "pods", "secrets", "nodes"])
@pytest.mark.parametrize(("seconds_ago", "works"), [(-3600, True), (10, True), (61, False)])
async def test_a_finalizer_keeps_a_token_alive_for_one_minute_at_most(deleted, seconds_ago, works) -> None:
    clock = SystemClock()
    signer = TokenSigner(ec.generate_private_key(ec.SECP256R1()), "https://api", clock)
    objects = {plural: stored(KINDS[plural], "a") for plural in ("serviceaccounts", deleted)}
    objects[deleted][1]["metadata"]["deletionTimestamp"] = rfc3339(clock.now() - timedelta(seconds=seconds_ago))
    bound = BoundObject("a", "uid-a")
    pod, node, secret = (bound if deleted == plural else None for plural in ("pods", "nodes", "secrets"))
    subject = TokenSubject("default", bound, pod, node, secret)
    async with lookup_of(*objects.values()) as (lookup, authorizer):
        checking = TokenAuthenticator(lookup, signer, authorizer, Standing(lookup, dict, clock), clock).token(
            signer.sign(subject, (), 600)
        )
        if works:
            assert (await checking).uid == "uid-a"
        else:
            with pytest.raises(StatusError, match="Unauthorized"):
                await checking


@pytest.mark.parametrize(
    ("in_pod", "audiences", "seconds", "days"),
    [
        (True, ["https://api"], 3607, 365),
        (True, ["https://api", "vault"], 3607, 0),
        (True, ["https://api"], 3600, 0),
        (False, ["https://api"], 3607, 0),
    ],
)
def test_only_a_pods_default_token_lasts_a_year(in_pod, audiences, seconds, days) -> None:
    clock = SystemClock()
    signer = TokenSigner(ec.generate_private_key(ec.SECP256R1()), "https://api", clock)
    subject = TokenSubject("default", BoundObject("a", "1"), BoundObject("p", "2") if in_pod else None)
    assert timedelta(seconds=signer.accepted_for(subject, audiences, seconds)).days == days
