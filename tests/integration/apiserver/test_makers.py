"""What a user makes names that user and ends with that user, and open requests end with their credential or role."""

from __future__ import annotations

import asyncio
import dataclasses
from datetime import timedelta
from typing import Any
from unittest.mock import AsyncMock, Mock

import jwt
import pytest

from cli.cluster.users import revocation_client
from kybern import clock_jumps, pki
from kybern.api.errors import StatusError
from kybern.api.kinds import rbac
from kybern.api.records.users import credentials, makers
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.api.records.users.makers import MADE_BY, Made, MadeKind
from kybern.api.resources import CONFIG_MAPS, NAMESPACES, NODES, PODS, SECRETS, SERVICE_ACCOUNTS
from kybern.bootstrap import tokens
from kybern.client.store import Put, StoreFullError
from kybern.clock import rfc3339
from kybern.config.models import Cluster
from kybern.rpc import open_calls
from kybern.rpc.revocations import RevokedCertificates
from kybern.struct import replace
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import ledger, open_requests, users
from master.interface import User
from tests.integration.apiserver.api import Api, namespace, node, pod

DAY, YEAR = 86_400, 365 * 86_400
EVERYTHING = [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]


class Team:
    """An API server on which every service account may do everything."""

    def __init__(self, server: ApiServer, revoked: RevokedCertificates) -> None:
        self.root, self.server, self.revoked = Api(server), server, revoked
        self.guard = open_requests.RequestGuard(revoked, server.standing, server.authorizer.roles, server.lookup)

    async def token(self, asker: Api, name: str = "default", where: str = "default", **spec: object) -> str:
        answer = await asker.post(SERVICE_ACCOUNTS, name, "token", {"spec": spec}, where)
        return str(answer["status"]["token"])

    async def holder(self, token: str) -> Api:
        return self.root.as_user(await self.server.authenticator.token(token))

    async def add(self, asker: Api, name: str) -> Api:
        await asker.create(SERVICE_ACCOUNTS, {"metadata": {"name": name}}, USERS_NAMESPACE)
        return await self.holder(await self.token(asker, name, USERS_NAMESPACE))

    async def works(self, *texts: str) -> list[bool]:
        found = await asyncio.gather(*map(self.server.authenticator.token, texts), return_exceptions=True)
        assert all(isinstance(one, User | StatusError) for one in found), found
        return [isinstance(one, User) for one in found]

    def revoke(self, *keys: str) -> None:
        self.revoked.update(dict.fromkeys(keys, rfc3339(pki.utc_now())))

    async def join_token(self, asker: Api) -> tokens.Token:
        await asker.create(SECRETS, tokens.to_secret(token := tokens.new(None)), "kube-system")
        return token

    async def watching(self, user: User) -> asyncio.Event:
        """Opens a request that needs a right. Returns what is set when it is cut off."""
        ended = asyncio.Event()

        async def request():
            await self.guard.admit(user, b"", ended.set)
            await self.root.as_user(user).list(SECRETS)

        await asyncio.create_task(request())
        return ended


@pytest.fixture
async def team(store, monkeypatch):
    monkeypatch.setattr(open_calls, "GRACE_PERIOD", 0.01)
    monkeypatch.setattr(open_requests, "_OPEN_AFTER", 0.0)
    revoked = RevokedCertificates()
    server = ApiServer(store, cluster=Cluster(), revocations=lambda: revoked.current)
    team = Team(server, revoked)
    async with server, asyncio.TaskGroup() as tasks:
        ending = tasks.create_task(revoked.calls.run())
        await team.root.prepare()
        for name in (USERS_NAMESPACE, "kube-system"):
            await team.root.create(NAMESPACES, namespace(name))
        await team.root.create(rbac.CLUSTER_ROLES, {"metadata": {"name": "all"}, "rules": EVERYTHING})
        await team.root.create(rbac.CLUSTER_ROLE_BINDINGS, binding("Group", "system:serviceaccounts"))
        yield team
        ending.cancel()


def binding(kind: str, name: str) -> dict[str, object]:
    subjects = [{"kind": kind, "name": name}]
    return {"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": "all"}, "subjects": subjects}


@pytest.mark.parametrize("how", ["revoked", "deleted"])
async def test_what_a_user_has_made_ends_with_that_user_also_at_second_hand(team, how):
    ada, eve = await team.add(team.root, "ada"), await team.add(team.root, "eve")
    bob, first = await team.add(ada, "bob"), await team.token(ada)
    header = [("Impersonate-User", "system:serviceaccount:default:default")]
    disguised = ada.as_user(await team.server.authenticator.impersonated(ada.user, header))
    hers = [first, *[await team.token(asker) for asker in (bob, await team.holder(first), disguised)]]
    hers += [await team.token(bob, "bob", USERS_NAMESPACE), (await team.join_token(bob)).text]
    others = [await team.token(eve), await team.token(team.root), (await team.join_token(eve)).text]
    assert all(await team.works(*hers))
    if how == "revoked":
        team.revoke(makers.revocation_key(ada.user.uid))
    else:
        await team.root.delete(SERVICE_ACCOUNTS, "ada", USERS_NAMESPACE)
        await team.server.lookup.catch_up()
    assert not any(await team.works(*hers))
    assert all(await team.works(*others))
    with pytest.raises(StatusError, match="has been removed"):
        await team.token(bob)


async def test_a_kept_user_outlasts_the_maker_and_can_be_removed_later(team):
    ada = await team.add(team.root, "ada")
    bob = await team.add(ada, "bob")
    made = [await team.token(ada), await team.token(bob)]
    keys = makers.revocation_key(ada.user.uid), makers.kept_key(*bob.user.makers)
    team.revoke(*keys)
    await team.root.delete(SERVICE_ACCOUNTS, "ada", USERS_NAMESPACE)
    made.append(await team.token(bob))
    assert await team.works(*made) == [False, True, True]
    team.revoke(*keys, makers.revocation_key(bob.user.uid))
    assert not any(await team.works(*made))


async def stored_revocations(team: Team) -> dict[str, str]:
    return dict((await team.root.get(CONFIG_MAPS, credentials.REVOCATIONS, "kube-system"))["data"])


async def test_whoever_deletes_the_own_maker_as_earlier_clients_do_is_kept(team):
    ada = await team.add(team.root, "ada")
    bob, eve = await team.add(ada, "bob"), await team.add(ada, "eve")
    made = [await team.token(asker) for asker in (ada, bob, eve)]
    await bob.delete(SERVICE_ACCOUNTS, "ada", USERS_NAMESPACE)
    team.revoked.update(await stored_revocations(team))
    assert await team.works(*made) == [False, True, False]
    await bob.delete(SERVICE_ACCOUNTS, "bob", USERS_NAMESPACE)
    assert await stored_revocations(team) == team.revoked.current


async def test_makers_do_not_pile_up_over_renewals_and_successions(team, monkeypatch):
    monkeypatch.setattr(ledger, "MAX_MAKERS", 3)
    ada = await team.add(team.root, "ada")
    bob = await team.add(ada, "bob")
    for _year in range(3):
        ada = await team.holder(await team.token(bob, "ada", USERS_NAMESPACE))
        bob = await team.holder(await team.token(ada, "bob", USERS_NAMESPACE))
    assert [makers.name_and_uid(who)[0] for who in bob.user.makers] == ["ada", "bob"]
    job = await team.add(team.root, "job")
    for month in range(5):
        job = await team.add(job, f"job-{month}")
        earlier, own = job.user.makers[-2:]
        ended = makers.revocation_key(makers.name_and_uid(earlier)[1])
        team.revoke(*team.revoked.current, ended, makers.kept_key(earlier, own))
    assert await team.works(await team.token(job)) == [True]


async def test_a_full_store_stops_neither_a_login_nor_a_revocation(team, store, monkeypatch):
    ada, txn = await team.add(team.root, "ada"), store.txn

    async def full(compares, operations, *more):
        if any(isinstance(one, Put) and not one.reserve for one in operations):
            raise StoreFullError("no room")
        return await txn(compares, operations, *more)

    monkeypatch.setattr(store, "txn", full)
    token = await team.token(ada)
    assert await team.works(token) == [True]
    name, data = credentials.REVOCATIONS, {makers.revocation_key(ada.user.uid): rfc3339(pki.utc_now())}
    await team.root.create(CONFIG_MAPS, {"metadata": {"name": name}}, "kube-system")
    await team.root.patch(CONFIG_MAPS, name, {"data": data}, "kube-system")
    team.revoked.update(await stored_revocations(team))
    assert await team.works(token) == [False]


def test_a_job_that_requests_tokens_all_day_writes_its_ledger_once():
    first = ledger.with_entry({}, Made(MadeKind.TOKEN, "a/b", ("ci/1",), "2030-01-01T08:00:00Z"), "")
    assert ledger.with_entry(first, Made(MadeKind.TOKEN, "a/b", ("ci/1",), "2030-01-01T20:00:00Z"), "") == first
    assert makers.entries_of(first, "2030-01-01T19:59:59Z")
    assert not makers.entries_of(first, "2030-01-02T00:00:00Z")


async def test_the_oldest_removals_make_room_so_that_a_revocation_always_fits(team, monkeypatch):
    monkeypatch.setattr(credentials, "MAX_REMOVED_ACCOUNTS", 2)
    data = {"machine": "2019-01-01T00:00:00Z", "account.b": "2020-01-01T00:00:00Z", "account.a": "2021-01-01T00:00:00Z"}
    await team.root.create(CONFIG_MAPS, {"metadata": {"name": credentials.REVOCATIONS}, "data": data}, "kube-system")
    with pytest.raises(StatusError, match="cannot be taken back"):
        await team.root.patch(CONFIG_MAPS, credentials.REVOCATIONS, {"data": {"account.b": None}}, "kube-system")
    api: Any = LocalClient(team.server.handlers, team.root.user)
    # This client has no route for the status of revocations.
    status = {"now": pki.utc_now().isoformat(), "members": [], "enforced": {}, "silent": []}
    monkeypatch.setattr(api, "get", AsyncMock(return_value=status))
    await revocation_client.store(api, ["account.c"])
    assert (await stored_revocations(team)).keys() == {"machine", "account.a", "account.c"}
    assert not credentials.undone_revocations(data, await stored_revocations(team), pki.utc_now())


async def test_the_makers_of_a_token_secret_can_be_neither_forged_nor_erased(team):
    ada, name = await team.add(team.root, "ada"), "kubernetes.io/service-account.name"
    secret = {"metadata": {"name": "s", "annotations": {name: "old", MADE_BY: "bob/1"}}}
    secret_type = {"type": "kubernetes.io/service-account-token"}
    assert MADE_BY not in (await team.root.create(SECRETS, secret | secret_type))["metadata"]["annotations"]
    for change in ({name: "default"}, {MADE_BY: None}, {MADE_BY: "bob/1"}):
        patched = await ada.patch(SECRETS, "s", {"metadata": {"annotations": change}})
        assert makers.annotated(patched["metadata"]["annotations"]) == ada.user.makers
    await team.root.create(rbac.CLUSTER_ROLE_BINDINGS, binding("User", users.CONTROLLERS.name))
    filled = await team.token(team.root.as_user(users.CONTROLLERS), boundObjectRef={"kind": "Secret", "name": "s"})
    assert await team.works(filled) == [True]
    team.revoke(makers.revocation_key(ada.user.uid))
    assert await team.works(filled) == [False]


async def test_only_the_masters_write_a_users_ledger(team):
    ada = await team.add(team.root, "ada")
    await asyncio.gather(*(team.token(ada, expirationSeconds=600 + number) for number in range(5)))
    name = makers.ledger_name(ada.user.uid)
    (entry,) = makers.entries_of((await ada.get(CONFIG_MAPS, name, USERS_NAMESPACE))["data"], "")
    assert (entry.kind, entry.name) == (MadeKind.TOKEN, "default/default")
    with pytest.raises(StatusError, match="only the masters"):
        await ada.patch(CONFIG_MAPS, name, {"data": None}, USERS_NAMESPACE)
    with pytest.raises(StatusError, match="only the masters"):
        await ada.delete(CONFIG_MAPS, name, USERS_NAMESPACE)
    await team.root.delete(SERVICE_ACCOUNTS, "ada", USERS_NAMESPACE)
    await team.root.delete(CONFIG_MAPS, name, USERS_NAMESPACE)


def test_a_full_ledger_stops_growing_but_still_takes_machines(monkeypatch):
    monkeypatch.setattr(ledger, "_MAX_BYTES", 1)
    data: dict[str, str] = {}
    for kind, name, expires in [("token", "old", "1"), *(("token", n, "3") for n in "abc"), ("node", "n1", "")]:
        data = ledger.with_entry(data, Made(kind, name, ("ada/1",), expires), "2")
    assert [entry.name for entry in makers.entries_of(data, "0")] == ["a", "", "n1"]


async def test_join_tokens_end_with_the_shared_key(team):
    token = await team.join_token(team.root)
    team.revoked.update({credentials.JOIN_TOKENS: rfc3339(pki.utc_now() - timedelta(hours=1))})
    assert await team.works(token.text) == [True]
    team.revoke(credentials.JOIN_TOKENS)
    assert await team.works(token.text) == [False]


async def test_a_revocation_cannot_be_taken_back(team):
    name, data = credentials.REVOCATIONS, {"a": "2020-01-02T00:00:00Z", "mistake": "9999-01-01T00:00:00Z"}
    await team.root.create(CONFIG_MAPS, {"metadata": {"name": name}, "data": data}, "kube-system")
    for change in ({"a": None}, {"a": "2020-01-01T00:00:00Z"}):
        with pytest.raises(StatusError, match="cannot be taken back"):
            await team.root.patch(CONFIG_MAPS, name, {"data": change}, "kube-system")
    with pytest.raises(StatusError, match="cannot be taken back"):
        await team.root.delete(CONFIG_MAPS, name, "kube-system")
    await team.root.patch(CONFIG_MAPS, name, {"data": {"a": "2020-01-03T00:00:00Z", "mistake": None}}, "kube-system")
    removal = dict.fromkeys([makers.revocation_key("1"), makers.kept_key("ada/1", "bob/2")], data["a"])
    for _before_and_after in range(2):
        with pytest.raises(StatusError, match="only at the moment"):
            await team.root.patch(CONFIG_MAPS, name, {"data": {"kept.1.3": data["a"]}}, "kube-system")
        await team.root.patch(CONFIG_MAPS, name, {"data": removal}, "kube-system")


@pytest.mark.parametrize("maximum", [0, DAY])
async def test_the_maximum_lifetime_spares_only_token_secrets_and_pods_own_tokens(team, maximum):
    async def lifetime(asker, seconds, **bound):
        token = await team.token(asker, expirationSeconds=seconds, **({"boundObjectRef": bound} if bound else {}))
        claims = jwt.decode(token, options={"verify_signature": False})
        return claims["exp"] - claims["iat"]

    team.server.settings.set(replace(team.server.settings.current, max_token_ttl=maximum))
    ada, n1 = await team.add(team.root, "ada"), team.root.as_user(User("system:node:n1", (users.NODES_GROUP,)))
    await ada.create(NODES, node("n1"))
    await ada.create(SECRETS, {"metadata": {"name": "s"}})
    await ada.create(rbac.CLUSTER_ROLE_BINDINGS, binding("User", users.CONTROLLERS.name))
    own = {"kind": "Pod", "name": "p", "uid": (await ada.create(PODS, pod("p", nodeName="n1")))["metadata"]["uid"]}
    assert await lifetime(ada, 600) == 600
    assert await lifetime(ada, 9 * YEAR, kind="Secret", name="s") == (maximum or 9 * YEAR)
    assert await lifetime(ada, 3607, **own) == (maximum or YEAR)
    assert await lifetime(n1, 3607, **own) == YEAR
    assert await lifetime(ada.as_user(users.CONTROLLERS), 9 * YEAR, kind="Secret", name="s") == 9 * YEAR


@pytest.mark.parametrize("loss", ["binding", "role", "secret", "maker", "revocation", "expiry", "jump"])
async def test_an_open_request_ends_with_what_it_depends_on(team, loss, monkeypatch):
    ada = await team.add(team.root, "ada")
    await ada.create(SECRETS, {"metadata": {"name": "s"}})
    user = (await team.holder(await team.token(ada, boundObjectRef={"kind": "Secret", "name": "s"}))).user
    await team.root.create(rbac.CLUSTER_ROLES, {"metadata": {"name": "other"}, "rules": EVERYTHING})
    other = binding("User", "eve") | {"roleRef": {"kind": "ClusterRole", "name": "other"}}
    await team.root.create(rbac.CLUSTER_ROLE_BINDINGS, other)
    bystander = await team.watching(User("eve"))
    if loss == "expiry":
        user = dataclasses.replace(user, expires=pki.utc_now().timestamp() + 0.3)
    ended = await team.watching(user)
    await asyncio.sleep(0.05)
    assert loss == "expiry" or not ended.is_set()
    match loss:
        case "binding":
            await team.root.delete(rbac.CLUSTER_ROLE_BINDINGS, "system:serviceaccounts")
        case "role":
            await team.root.patch(rbac.CLUSTER_ROLES, "all", {"rules": [{**EVERYTHING[0], "resources": ["pods"]}]})
        case "secret":
            await team.root.delete(SECRETS, "s")
        case "maker":
            await team.root.delete(SERVICE_ACCOUNTS, "ada", USERS_NAMESPACE)
        case "revocation":
            team.revoke(makers.revocation_key(ada.user.uid))
        case "jump":
            monkeypatch.setattr(clock_jumps, "INTERVAL", 0.01)
            watching = asyncio.create_task(clock_jumps.watch(team.server.clock))
            await asyncio.sleep(0)
            monkeypatch.setattr(team.server.clock, "now", lambda: pki.utc_now() + timedelta(days=1))
            await asyncio.wait_for(ended.wait(), 10)
            watching.cancel()
    await asyncio.wait_for(ended.wait(), 10)
    assert not bystander.is_set()


async def test_a_change_of_bindings_checks_only_the_requests_of_its_subjects(team, monkeypatch):
    await team.root.create(rbac.CLUSTER_ROLE_BINDINGS, binding("User", "eve"))
    operator = await team.watching((await team.holder(await team.token(team.root))).user)
    ended = await team.watching(User("eve"))
    checked: list[str] = []
    team.revoked.calls.add(of_a_node := Mock(return_value=False), Mock())
    await asyncio.sleep(0.05)
    seconds_left = team.server.standing.seconds_left

    def spy(user):
        checked.append(user.name)
        return seconds_left(user)

    monkeypatch.setattr(team.server.standing, "seconds_left", spy)
    await team.root.delete(rbac.CLUSTER_ROLE_BINDINGS, "eve")
    await asyncio.wait_for(ended.wait(), 10)
    assert (set(checked), operator.is_set(), of_a_node.called) == ({"eve"}, False, False)
