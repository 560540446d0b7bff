"""A master that keeps running while its store goes back to a backup."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace

import pytest
from sortedcontainers import SortedDict

from kybern.api.errors import StatusError
from kybern.api.resources import CONFIG_MAPS, DEPLOYMENTS, PODS
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.client.memory_store import MemoryStore
from kybern.clock import run_virtual
from tests.background import background
from tests.integration.apiserver.api import Api, config_map, deployment
from tests.integration.control.served import ServedWorld, serving


def back_up(world: ServedWorld) -> Callable[[int], None]:
    """Returns what restores the store as it is now: in a new epoch at some revision, or with 0 as it was."""
    store = world.server.storage.store
    assert isinstance(store, MemoryStore)
    pairs, revision = dict(store._keys), store._revision

    def restore(epoch: int) -> None:
        renumbered = {key: replace(pair, mod_revision=epoch or pair.mod_revision) for key, pair in pairs.items()}
        store._keys, store._revision, store._history = SortedDict(renumbered), epoch or revision, []
        store.compact()
        store._wake()

    return restore


@pytest.mark.parametrize("epoch", [10**15, 0])
def test_cache_informers_and_controllers_follow_a_restore(epoch: int) -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            client, informer = world.client, Informer(world.client, kinds.CONFIG_MAPS, namespace="default")

            async def lead() -> None:
                async with world.reign("m1"):
                    await asyncio.Event().wait()

            async with background(informer.run(), world.server.cacher.restart_on_new_epoch(lead)):
                await asyncio.sleep(5)
                restore = back_up(world)
                await client.create(DEPLOYMENTS, deployment("lost", 50), "default")
                await client.create(CONFIG_MAPS, config_map("lost"), "default")
                await asyncio.sleep(5)
                restore(epoch)
                await asyncio.sleep(5)
                await client.create(CONFIG_MAPS, config_map("new"), "default")
                await client.create(DEPLOYMENTS, deployment("new", 2), "default")
                await asyncio.sleep(5)
                assert {c.name for c in informer.all()} & {"lost", "new"} == {"new"}
                assert len((await client.list(PODS, "default")).items) == 2

    run_virtual(main())


def test_future_revision_is_refused_to_watches_with_410_and_to_lists_with_504() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            api, future = Api(world.server), str(await world.server.storage.revision() + 1)
            with pytest.raises(StatusError, match="Too large resource version") as raised:
                async with api.watch(CONFIG_MAPS, resource_version=future):
                    pass
            assert raised.value.code == 410
            with pytest.raises(StatusError, match="Too large resource version") as raised:
                await api.list(CONFIG_MAPS, resource_version=future)
            assert raised.value.code == 504

    run_virtual(main())
