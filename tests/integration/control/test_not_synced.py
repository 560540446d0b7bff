"""A master that is starting, lags or is cut off from the store answers 503, never something untrue."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable
from pathlib import Path
from typing import Any, cast

import pytest

from kybern.api.errors import StatusError
from kybern.api.kinds.admissionregistration import VALIDATING_WEBHOOKS
from kybern.api.resources import CUSTOM_RESOURCE_DEFINITIONS, NAMESPACES, SECRETS, Resource
from kybern.client.grpc import GrpcClient
from kybern.client.kubeconfig import read_access
from kybern.client.memory_store import MemoryStore
from kybern.client.rest import Api
from kybern.client.store import StoreClient, WatchBatch
from kybern.clock import run_virtual
from kybern.config.models import Cluster
from master.apiserver.grpc.server import grpc_server
from master.apiserver.server import ApiServer
from master.auth import users
from master.interface import Target
from master.rest.server import RestServer
from tests.background import background
from tests.integration.apiserver.api import read
from tests.integration.control.broken_kinds import DEFINITION, corrupt, create, define, named
from tests.integration.control.custom_kinds import CRON, GROUP, cron, definition, version
from tests.integration.control.served import ServedClient, ServedWorld, serving
from tests.integration.control.webhooks import hook, register
from tests.integration.rest.serving import Served, make_config, tls


class LaggingStore:
    """A view of a store whose watch delivers only while `flowing` is set, and `delay` seconds late."""

    def __init__(self, store: StoreClient) -> None:
        self._store = store
        self.delay = 0.0
        self.flowing = asyncio.Event()
        self.flowing.set()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    async def watch(self, start: bytes, end: bytes, *, since: int) -> AsyncIterator[WatchBatch]:
        async for batch in self._store.watch(start, end, since=since):
            await asyncio.sleep(self.delay)
            await self.flowing.wait()
            yield batch


@contextlib.asynccontextmanager
async def two_masters() -> AsyncIterator[tuple[ServedWorld, ApiServer, LaggingStore]]:
    async with serving(nodes=0) as world, world.reign("m1"):
        store = LaggingStore(world.server.storage.store)
        async with ApiServer(cast(StoreClient, store), cluster=Cluster(), clock=world.clock) as other:
            yield world, other, store


async def assert_not_synced(call: Awaitable[object]) -> None:
    with pytest.raises(StatusError) as raised:
        await call
    assert (raised.value.code, raised.value.retry_after) == (503, 1)


def test_established_crd_is_served_by_a_lagging_master() -> None:
    async def main() -> None:
        async with two_masters() as (world, other, store):
            store.delay, client = 1.0, ServedClient(other)
            await define(world)
            await client.create(CRON, cron(), "default")
            anything = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
            versions = [version("v1", storage=True, schema=anything, subresources={})]
            await world.client.patch(CUSTOM_RESOURCE_DEFINITIONS, DEFINITION, {"spec": {"versions": versions}})
            assert read(await client.create(CRON, cron("b", added=1), "default"))["spec"]["added"] == 1
            versions.append(version("v2"))
            await world.client.patch(CUSTOM_RESOURCE_DEFINITIONS, DEFINITION, {"spec": {"versions": versions}})
            await client.get(Resource(GROUP, "v2", "CronTab", "crontabs"), "a", "default")

    run_virtual(main())


def test_master_with_a_stuck_watch_answers_503_and_recovers() -> None:
    async def main() -> None:
        async with two_masters() as (world, other, store):
            client = ServedClient(other)

            async def watch() -> None:
                async with asyncio.timeout(60):
                    async for _ in client.watch(SECRETS, since=other.cacher.revision):
                        pass

            store.flowing.clear()
            await create(world, SECRETS, named("s"))
            await other.handlers.get(users.APISERVER, Target(SECRETS, "default", "s"), resource_version="0")
            await define(world)
            await register(world, VALIDATING_WEBHOOKS, hook("secrets"))
            await asyncio.sleep(1)
            await assert_not_synced(client.create(SECRETS, named("unchecked"), "default"))
            await assert_not_synced(watch())
            await assert_not_synced(client.list(CRON))
            assert not other.ready()
            store.flowing.set()
            await world.until(other.ready)
            assert not (await client.list(CRON)).items

    run_virtual(main())


def test_master_ends_its_watches_after_10_s_without_the_store_however_long_calls_hang(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with two_masters() as (world, other, store):
            answering = asyncio.Event()

            async def hanging() -> int:
                await answering.wait()
                return await world.server.storage.revision()

            monkeypatch.setattr(store, "revision", hanging)
            await asyncio.sleep(8)
            assert other.ready()
            with pytest.raises(StatusError, match="not caught up"):
                async with asyncio.timeout(5):
                    async for _ in ServedClient(other).watch(SECRETS, since=other.cacher.revision):
                        pass
            answering.set()
            await world.until(other.ready)

    run_virtual(main())


def test_lagging_master_selects_webhooks_by_the_current_labels_of_a_namespace() -> None:
    async def main() -> None:
        async with two_masters() as (world, other, store):
            client = ServedClient(other)
            await register(world, VALIDATING_WEBHOOKS, hook("secrets", namespaceSelector={"matchLabels": {"a": "b"}}))
            for name in ("new", "default"):
                await client.list(SECRETS)
                store.delay = 0.1
                labelled = {"metadata": {"name": name, "labels": {"a": "b"}}}
                await (
                    world.client.create(NAMESPACES, labelled)
                    if name == "new"
                    else world.client.patch(NAMESPACES, name, labelled)
                )
                with pytest.raises(StatusError, match="failed calling webhook"):
                    await client.create(SECRETS, named("s"), name)
                store.delay = 0.0

    run_virtual(main())


def test_unreadable_crd_is_a_503_for_its_group_only() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            await corrupt(world, CUSTOM_RESOURCE_DEFINITIONS, DEFINITION, "")
            await assert_not_synced(world.client.get(CRON, "a", "default"))
            await assert_not_synced(world.server.definitions.catch_up(GROUP))
            await world.server.definitions.catch_up("apps")
            await world.client.list(CUSTOM_RESOURCE_DEFINITIONS, fields="metadata.name=others.example.com")

    run_virtual(main())


def test_crds_that_change_while_the_cache_is_refilled() -> None:
    async def main() -> None:
        async with two_masters() as (world, other, store):
            await define(world)
            store.flowing.clear()
            await world.client.delete(CUSTOM_RESOURCE_DEFINITIONS, DEFINITION)
            await world.until(lambda: world.server.registry.find(GROUP, "v1", "crontabs") is None)
            recreated = definition()
            recreated["spec"]["scope"] = "Cluster"
            await create(world, CUSTOM_RESOURCE_DEFINITIONS, recreated)
            await world.until(lambda: world.server.registry.find(GROUP, "v1", "crontabs") is not None)
            await world.client.create(CRON, cron())
            cast(MemoryStore, world.server.storage.store).compact()
            store.flowing.set()
            assert len((await ServedClient(other).list(CRON)).items) == 1

    run_virtual(main())


async def test_starting_master_answers_503_and_clients_retry(tmp_path: Path) -> None:
    store, config = MemoryStore(), make_config(tmp_path)
    server = ApiServer(store, cluster=Cluster())
    rest = RestServer(server.handlers, server.authenticator, config, server.ready, definitions=server.definitions)
    rpc = grpc_server(server.handlers, config.grpc_address, config.tls)
    client, served = GrpcClient([config.grpc_address], tls(tmp_path, "admin")), Served(rest, config, tmp_path)
    async with contextlib.AsyncExitStack() as stack:
        for listener in (rest, rpc):
            await listener.start()
            stack.push_async_callback(listener.stop)
        stack.push_async_callback(client.close)
        async with served.session() as session:
            for path in (f"/apis/{GROUP}/v1/crontabs", "/apis", "/openapi/v3", "/api/v1/pods?resourceVersion=0"):
                async with session.get(path) as answer:
                    assert (answer.status, answer.headers["Retry-After"]) == (503, "1")
            async with session.get("/livez") as answer:
                assert answer.status == 200

        async def start_late() -> None:
            await asyncio.sleep(0.5)
            await server.run()

        async with background(start_late()):
            api = Api(read_access([served.kubeconfig()]))
            groups, _ = await asyncio.gather(
                api.get("/apis", {}), client.create(CUSTOM_RESOURCE_DEFINITIONS, definition())
            )
            assert groups["groups"]
    await store.close()
