"""An expired user goes after `leftover_days`, unless something depends on the user."""

import asyncio
import contextlib
from datetime import timedelta

import msgspec
import pytest

from kybern.api import resources, wellknown
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS
from kybern.api.records.users import accounts, makers
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.clock import rfc3339
from kybern.config.models import Cluster
from master.controllers.auth.expired_users import ExpiredUserController
from tests.jumping_clock import JumpingClock
from tests.unit.master import cluster
from tests.virtual_time import virtual

DAY = 86_400
ADA = {"kind": "ServiceAccount", "namespace": USERS_NAMESPACE, "name": "ada"}


@pytest.fixture(autouse=True)
def jumping_clock(monkeypatch):
    monkeypatch.setattr(cluster, "LoopClock", JumpingClock)


@contextlib.asynccontextmanager
async def ada_expires_tomorrow(**settings):
    world = cluster.World()
    world.client.put(resources.NAMESPACES, {"metadata": {"name": USERS_NAMESPACE}})
    await world.client.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "ada"}}, USERS_NAMESPACE)
    await renew(world, 1)
    await bind(world, "kybern-user:ada", "default")
    await bind(world, "kybern-user:ada")
    context = ControllerContext(world.client, Informers(world.client), Cluster(**settings), world.clock)
    tasks = [asyncio.create_task(work) for work in (ExpiredUserController(context).run(), context.informers.run())]
    yield world
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def in_days(world, days):
    return rfc3339(world.clock.now() + timedelta(days=days))


async def renew(world, days):
    patch = {"metadata": {"annotations": {accounts.EXPIRES: in_days(world, days)}}}
    await world.client.patch(resources.SERVICE_ACCOUNTS, "ada", patch, USERS_NAMESPACE)


async def bind(world, name, namespace=""):
    binding = {"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": "view"}, "subjects": [ADA]}
    await world.client.create(ROLE_BINDINGS if namespace else CLUSTER_ROLE_BINDINGS, binding, namespace)


def ada(world):
    return world.client.read(resources.SERVICE_ACCOUNTS, "ada", USERS_NAMESPACE)


async def exists_after(world, days):
    await asyncio.sleep(days * DAY)
    return ada(world) is not None


@virtual
async def test_the_user_goes_with_the_bindings():
    async with ada_expires_tomorrow(leftover_days=3) as world:
        assert [await exists_after(world, days) for days in (3.9, 0.2)] == [True, False]
        assert world.client.all(ROLE_BINDINGS) == world.client.all(CLUSTER_ROLE_BINDINGS) == []


@virtual
async def test_a_cluster_that_keeps_leftovers_removes_nobody():
    async with ada_expires_tomorrow(leftover_days=36_500) as world:
        assert await exists_after(world, 100)
        assert set(ada(world)["metadata"]["annotations"]) == {accounts.EXPIRES}


@virtual
async def test_a_clock_that_is_years_ahead_counts_one_day():
    async with ada_expires_tomorrow(leftover_days=3) as world:
        await asyncio.sleep(1.5 * DAY)
        world.clock.jump(timedelta(days=1000))
        assert [await exists_after(world, days) for days in (1, 2)] == [True, False]


@virtual
async def test_a_renewal_starts_the_count_anew():
    async with ada_expires_tomorrow(leftover_days=3) as world:
        await asyncio.sleep(3.5 * DAY)
        await renew(world, 1)
        assert [await exists_after(world, days) for days in (3.9, 0.2)] == [True, False]


@pytest.mark.parametrize("is_for_ada", [False, True])
@virtual
async def test_a_token_that_is_by_or_for_the_user_keeps_the_user_until_it_expires(is_for_ada):
    async with ada_expires_tomorrow(leftover_days=1) as world:
        who = makers.maker("bob", "1") if is_for_ada else makers.maker("ada", ada(world)["metadata"]["uid"])
        name = f"{USERS_NAMESPACE}/{'ada' if is_for_ada else 'ci'}"
        made = makers.Made(makers.MadeKind.TOKEN, name, (who,), in_days(world, 9.5))
        ledger = {"metadata": {"name": makers.ledger_name("1")}, "data": {"a": msgspec.json.encode(made).decode()}}
        await world.client.create(resources.CONFIG_MAPS, ledger, USERS_NAMESPACE)
        assert [await exists_after(world, days) for days in (9.4, 1)] == [True, False]


@pytest.mark.parametrize("what", ["binding", "her secret", "a secret by her"])
@virtual
async def test_a_binding_or_a_token_secret_keeps_the_user(what):
    async with ada_expires_tomorrow(leftover_days=1) as world:
        if what == "binding":
            await bind(world, "ada-pushes")
        else:
            notes = {wellknown.ANNOTATION_SERVICE_ACCOUNT_NAME: "ada" if what == "her secret" else "ci"}
            if what == "a secret by her":
                notes[makers.MADE_BY] = makers.maker("ada", ada(world)["metadata"]["uid"])
            secret = {"metadata": {"name": "a", "annotations": notes}, "type": "kubernetes.io/service-account-token"}
            await world.client.create(resources.SECRETS, secret, USERS_NAMESPACE)
        assert await exists_after(world, 5)
        assert len(world.client.all(ROLE_BINDINGS)) == 1


@virtual
async def test_a_clock_that_goes_back_counts_no_day():
    async with ada_expires_tomorrow(leftover_days=2) as world:
        await renew(world, -100)
        for turn in range(3):
            world.clock.jump(timedelta(days=-2))
            patch = {"metadata": {"labels": {"turn": str(turn)}}}
            await world.client.patch(resources.SERVICE_ACCOUNTS, "ada", patch, USERS_NAMESPACE)
            assert await exists_after(world, 0.01)


@virtual
async def test_a_renewal_during_the_removal_keeps_the_user_and_the_roles(monkeypatch):
    async with ada_expires_tomorrow(leftover_days=1) as world:
        listed = world.client.list

        async def renewing(resource, *args, **options):
            if resource == resources.SECRETS:
                await renew(world, 365)
            return await listed(resource, *args, **options)

        monkeypatch.setattr(world.client, "list", renewing)
        assert await exists_after(world, 3)
        assert len(world.client.all(ROLE_BINDINGS)) == len(world.client.all(CLUSTER_ROLE_BINDINGS)) == 1


@virtual
async def test_a_binding_that_another_subject_was_added_to_keeps_the_user():
    async with ada_expires_tomorrow(leftover_days=1) as world:
        subjects = [ADA, {"kind": "User", "name": "bob"}]
        await world.client.patch(ROLE_BINDINGS, "kybern-user:ada", {"subjects": subjects}, "default")
        assert await exists_after(world, 5)
