"""What the deletion of a namespace takes along, in which order, and what keeps the namespace."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from functools import partial

import pytest

from kybern.api import errors, wellknown
from kybern.api.errors import StatusError
from kybern.api.resources import DEPLOYMENTS, NAMESPACES, NODES, PODS, SECRETS
from kybern.api.types import Object
from kybern.client.controller import Controller
from kybern.clock import run_virtual
from kybern.key import Key
from master.controllers.api.namespaces import NamespaceController, Sweep
from tests.unit.master.cluster import World
from tests.unit.master.controllers.storage.stale_caches import frozen

SHOP = Key("", "shop")


def emptying(world: World, sweep: Sweep | None = None) -> AbstractAsyncContextManager[Controller]:
    return frozen(world, partial(NamespaceController, contents=(SECRETS, PODS, NODES), sweep=sweep))


async def deleted_shop(*finalizers: str) -> World:
    """`shop` and `default` have a Secret each."""
    world = World()
    world.client.put(NAMESPACES, {"metadata": {"name": "shop"}, "spec": {"finalizers": ["kubernetes", *finalizers]}})
    for namespace in ("default", "shop"):
        world.client.put(SECRETS, {"metadata": {"name": "s", "namespace": namespace}})
    await world.client.delete(NAMESPACES, "shop")
    return world


def with_secrets(world: World) -> list[str]:
    return [secret["metadata"]["namespace"] for secret in world.client.all(SECRETS)]


def finalizers_of_shop(world: World) -> list[str]:
    shop = world.client.read(NAMESPACES, "shop")
    return shop["spec"]["finalizers"] if shop else []


def test_namespace_deletion_spares_other_namespaces_and_finalizers() -> None:
    async def scenario() -> None:
        world = await deleted_shop("example.com/a")
        world.add_node("n1")
        async with emptying(world) as controller:
            for key in (Key("", "default"), Key("", "absent"), SHOP):
                assert await controller.reconcile(key) is None
        assert (with_secrets(world), finalizers_of_shop(world)) == (["default"], ["example.com/a"])
        assert world.client.all(NODES)

    run_virtual(scenario())


def test_namespace_deletion_keeps_secrets_until_the_pods_are_gone() -> None:
    async def scenario() -> None:
        world = await deleted_shop()
        metadata = {"name": "p", "namespace": "shop", "finalizers": ["example.com/a"]}
        world.client.put(PODS, {"metadata": metadata, "spec": {"nodeName": "n1"}})
        async with emptying(world) as controller:
            for failing in ("list", "delete", ""):
                if failing:
                    world.client.fail_next(failing, errors.unavailable("no leader"))
                assert await controller.reconcile(SHOP)
                assert with_secrets(world) == ["default", "shop"]
            await world.client.delete(PODS, "p", "shop", grace_seconds=0)
            assert await controller.reconcile(SHOP)
            assert with_secrets(world) == ["default", "shop"]
            world.client.put(PODS, {"metadata": {"name": "p", "namespace": "shop"}})
            await controller.reconcile(SHOP)
        assert (with_secrets(world), finalizers_of_shop(world)) == (["default"], [])

    run_virtual(scenario())


def test_namespace_deletion_passes_an_ended_pod_that_only_its_job_holds() -> None:
    async def scenario() -> None:
        world = await deleted_shop()
        metadata = {"name": "p", "namespace": "shop", "finalizers": [wellknown.FINALIZER_JOB_TRACKING]}
        world.client.put(PODS, {"metadata": metadata, "spec": {"nodeName": "n1"}})
        async with emptying(world) as controller:
            await controller.reconcile(SHOP)
            assert with_secrets(world) == ["default", "shop"]
            await world.client.delete(PODS, "p", "shop", grace_seconds=0)
            await controller.reconcile(SHOP)
        assert with_secrets(world) == ["default"]

    run_virtual(scenario())


@pytest.mark.parametrize(("left", "failures"), [([], []), ([Object()], []), ([], [errors.unavailable("down")])])
def test_a_namespace_stays_for_what_an_extension_server_has(left: list[Object], failures: list[StatusError]) -> None:
    async def sweep(namespace: str):
        assert namespace == "shop"
        return {DEPLOYMENTS: left}, failures

    async def scenario() -> None:
        world = await deleted_shop()
        async with emptying(world, sweep) as controller:
            await controller.reconcile(SHOP)
        assert finalizers_of_shop(world) == (["kubernetes"] if left or failures else [])

    run_virtual(scenario())


def test_a_new_namespace_of_the_same_name_keeps_its_contents_and_its_finalizer() -> None:
    async def scenario() -> None:
        world = await deleted_shop()
        async with emptying(world) as controller:
            await controller.reconcile(SHOP)
            assert await controller.reconcile(SHOP) is None
            await world.client.create(NAMESPACES, {"metadata": {"name": "shop"}})
            await world.client.create(SECRETS, {"metadata": {"name": "s"}}, "shop")
            world.client.fail_next("get", errors.unavailable("no leader"))
            with pytest.raises(StatusError, match="no leader"):
                await controller.reconcile(SHOP)
            await controller.reconcile(SHOP)
        assert (with_secrets(world), finalizers_of_shop(world)) == (["default", "shop"], ["kubernetes"])

    run_virtual(scenario())
