"""`kybern user add` beside a tenant and a second administrator, and when one of its steps fails."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from cli.cluster.users import removal, tokens
from cli.commands import user
from kybern.api import errors
from kybern.api.kinds.rbac import CLUSTER_ROLES, ROLE_BINDINGS
from kybern.api.records.users import makers
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.api.resources import CONFIG_MAPS, NAMESPACES, SECRETS, SERVICE_ACCOUNTS
from kybern.client.fake import FakeClient
from kybern.client.kubeconfig import Access, read_access
from kybern.clock import SystemClock
from kybern.errors import UserError
from master.auth.service_account_tokens import BoundObject, TokenSigner, TokenSubject

ACCOUNT = {"name": "ci", "namespace": USERS_NAMESPACE}


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    cluster = FakeClient(SystemClock())
    cluster.put(CLUSTER_ROLES, {"metadata": {"name": "view"}})
    cluster.put(NAMESPACES, {"metadata": {"name": "shop"}})

    async def read(resource, name, namespace):
        return await cluster.get(resource, name, namespace if resource.namespaced else "")

    signer = TokenSigner(ec.generate_private_key(ec.SECP256R1()), "issuer", SystemClock())
    token = signer.sign(TokenSubject(USERS_NAMESPACE, BoundObject("ci", "1")), (), 3600)
    monkeypatch.setattr(tokens, "request_token", AsyncMock(return_value=token))
    monkeypatch.setattr(user, "load_access", lambda *_: Access("https://m1", cluster="kybern"))
    monkeypatch.setattr(user, "rest_client", lambda _: Mock(wraps=cluster, read=read, server="https://m1"))
    monkeypatch.chdir(tmp_path)
    return cluster


def bind(cluster: FakeClient, namespace: str, name: str = "kybern-user:ci", **metadata: Any) -> None:
    binding = {"roleRef": {"name": "admin"}, "subjects": [{"kind": "ServiceAccount", **ACCOUNT}]}
    cluster.put(ROLE_BINDINGS, {"metadata": {"name": name, "namespace": namespace, **metadata}, **binding})


@pytest.mark.parametrize(("namespaces", "expected"), [(["shop"], "shop"), ([], "default")])
def test_a_tenants_binding_does_not_choose_the_kubeconfigs_namespace(cluster, tmp_path, namespaces, expected):
    bind(cluster, "another-tenant", "guests")
    user.add("ci", "view", namespaces, everywhere=not namespaces, out="added")
    bind(cluster, "another-tenant")
    user.renew("ci", out="renewed")
    assert [read_access([tmp_path / file]).namespace for file in ("added", "renewed")] == [expected, expected]


def test_no_user_is_left_when_the_cluster_gives_no_token(cluster, monkeypatch):
    monkeypatch.setattr(tokens, "request_token", AsyncMock(side_effect=errors.unavailable("the key is being replaced")))
    with pytest.raises(UserError, match="being replaced"):
        user.add("ci", "view", ["shop"])
    assert cluster.all(SERVICE_ACCOUNTS) == cluster.all(ROLE_BINDINGS) == []


def test_the_advice_after_an_interruption_does_not_lead_to_a_user_without_a_role(cluster):
    cluster.put(SERVICE_ACCOUNTS, {"metadata": ACCOUNT})
    with pytest.raises(UserError) as refused:
        user.add("ci", "view", ["shop"])
    assert "kybern user remove ci" in refused.value.hint


def test_the_slower_of_two_administrators_leaves_the_others_user_alone(cluster, monkeypatch):
    get = cluster.get

    async def get_and_be_overtaken(resource, *arguments):
        try:
            return await get(resource, *arguments)
        finally:
            if resource == SERVICE_ACCOUNTS:
                cluster.put(SERVICE_ACCOUNTS, {"metadata": ACCOUNT})
                bind(cluster, "shop")

    monkeypatch.setattr(cluster, "get", get_and_be_overtaken)
    with pytest.raises(UserError, match="already"):
        user.add("ci", "view", ["shop"])
    assert len(cluster.all(SERVICE_ACCOUNTS)) == len(cluster.all(ROLE_BINDINGS)) == 1


def test_a_finalizer_does_not_pass_an_earlier_users_role_on(cluster):
    bind(cluster, "payroll", finalizers=["example.com/hold"])
    user.add("ci", "view", ["shop"])
    assert [binding["roleRef"]["name"] for binding in cluster.all(ROLE_BINDINGS)] == ["view"]


@pytest.mark.parametrize(("namespaces", "is_warned"), [(["blog"], True), (["shop", "blog"], False)])
def test_a_user_who_loses_a_role_is_said_to_keep_the_tokens_made_with_it(cluster, capsys, namespaces, is_warned):
    cluster.put(NAMESPACES, {"metadata": {"name": "blog"}})
    user.add("ci", "view", ["shop"], out="added")
    uid = cluster.all(SERVICE_ACCOUNTS)[0]["metadata"]["uid"]
    notes = {makers.MADE_BY: makers.maker("ci", uid), "kubernetes.io/service-account.name": "deploy"}
    secret = {"metadata": {"name": "mine", "namespace": "shop", "annotations": notes}}
    cluster.put(SECRETS, {**secret, "type": "kubernetes.io/service-account-token"})
    user.set_role("ci", "view", namespaces)
    assert ("the token in the Secret shop/mine" in capsys.readouterr().err) == is_warned


def test_a_removal_does_not_say_that_a_deleted_account_stays(cluster):
    for name in ("boss", "ci"):
        user.add(name, "view", ["shop"])
    uids = {account["metadata"]["name"]: account["metadata"]["uid"] for account in cluster.all(SERVICE_ACCOUNTS)}
    boss = makers.maker("boss", uids["boss"])
    made = [makers.Made("token", name, (boss,)) for name in ("kybern-users/ci", "kybern-users/gone", "shop/gone")]
    ledger = {"name": makers.ledger_name(uids["boss"]), "namespace": USERS_NAMESPACE}
    cluster.put(CONFIG_MAPS, {"metadata": ledger, "data": {m.key: msgspec.json.encode(m).decode() for m in made}})
    plan = asyncio.run(removal.plan(vars(user)["rest_client"](None), "boss"))
    assert plan.ends == ["kubeconfigs for the user ci"]
    assert "gone" not in "".join(plan.leaves)
