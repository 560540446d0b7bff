"""What the garbage collector deletes and keeps. Each test freezes its caches, and then reconciles single keys."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager
from functools import partial

import pytest

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.resources import CONFIG_MAPS, EVENTS, NODES, SECRETS, Resource
from kybern.client.controller import Controller
from kybern.clock import run_virtual
from kybern.document import Document
from kybern.key import Key
from master.controllers.garbage_collector.collector import GarbageCollector, pack
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.storage.stale_caches import frozen

OWNER, CHILD = pack(CONFIG_MAPS, Key(NAMESPACE, "owner")), pack(SECRETS, Key(NAMESPACE, "child"))
DELETED = {"deletionTimestamp": "2026-01-01T00:00:00Z"}
FOREGROUND = {**DELETED, "finalizers": ["foregroundDeletion", "example.com/a"]}
ORPHANING = {**DELETED, "finalizers": ["orphan", "example.com/a"]}


def collecting(world: World) -> AbstractAsyncContextManager[Controller]:
    return frozen(world, partial(GarbageCollector, contents=(CONFIG_MAPS, SECRETS, NODES)))


def ref(name: str, kind: str = "ConfigMap", **fields: object) -> Document:
    return {"apiVersion": "v1", "kind": kind, "name": name, "uid": name, **fields}


def put(world: World, resource: Resource, name: str, *owners: Document, **metadata: object) -> None:
    place = {"namespace": NAMESPACE} if resource.namespaced else {}
    world.client.put(
        resource, {"metadata": {"name": name, "uid": name, "ownerReferences": owners, **place, **metadata}}
    )


def meta(world: World, resource: Resource, name: str) -> Document:
    """Empty if the object is gone."""
    document = world.client.read(resource, name, NAMESPACE if resource.namespaced else "")
    return document["metadata"] if document else {}


def owners(world: World, name: str = "child") -> list[str]:
    return [owner["uid"] for owner in meta(world, SECRETS, name).get("ownerReferences", ())]


@pytest.mark.parametrize("cached", [True, False])
@pytest.mark.parametrize(
    ("resource", "owner", "kept"),
    [
        (CONFIG_MAPS, {}, True),
        (NODES, {}, True),
        (CONFIG_MAPS, {**DELETED, "finalizers": ["example.com/a"]}, True),
        (CONFIG_MAPS, ORPHANING, True),
        (CONFIG_MAPS, {"finalizers": ["foregroundDeletion"]}, True),
        (CONFIG_MAPS, FOREGROUND, False),
        (CONFIG_MAPS, {"uid": "successor"}, False),
        (CONFIG_MAPS, {"namespace": "shop"}, False),
    ],
)
def test_a_dependent_lives_as_long_as_its_owner(resource: Resource, owner: Document, kept: bool, cached: bool) -> None:
    async def scenario() -> None:
        world = World()
        put(world, SECRETS, "child", ref("owner", resource.kind))
        if cached:
            put(world, resource, "owner", **owner)
        async with collecting(world) as collector:
            put(world, resource, "owner", **owner)
            await collector.reconcile(CHILD)
        assert bool(meta(world, SECRETS, "child")) is kept

    run_virtual(scenario())


def test_an_owner_that_cannot_be_looked_up_is_not_taken_for_gone() -> None:
    async def scenario() -> None:
        world = World()
        put(world, SECRETS, "child", ref("owner"))
        put(world, SECRETS, "of-unknown-kind", ref("owner", "Widget"))
        put(world, NODES, "of-namespaced-kind", ref("owner"))
        async with collecting(world) as collector:
            for error in (errors.no_such_path(), errors.forbidden("configmaps", "", "owner", "no")):
                world.client.fail_next("get", error)
                with pytest.raises(StatusError):
                    await collector.reconcile(CHILD)
            await collector.reconcile(pack(SECRETS, Key(NAMESPACE, "of-unknown-kind")))
            await collector.reconcile(pack(NODES, Key("", "of-namespaced-kind")))
        assert not world.client.calls

    run_virtual(scenario())


@pytest.mark.parametrize("references", [[ref("gone")], [ref("gone"), ref("owner")]])
def test_a_dependent_that_was_adopted_meanwhile_is_left_alone(references: list[Document]) -> None:
    async def scenario() -> None:
        world = World()
        put(world, CONFIG_MAPS, "owner")
        put(world, SECRETS, "child", *references)
        async with collecting(world) as collector:
            put(world, SECRETS, "child", ref("adopter"))
            with pytest.raises(StatusError) as refused:
                await collector.reconcile(CHILD)
        assert (refused.value.code, owners(world)) == (409, ["adopter"])

    run_virtual(scenario())


@pytest.mark.parametrize("cycle", [True, False])
def test_foreground_deletion_passes_down_and_unblocks_only_a_cycle(cycle: bool) -> None:
    async def scenario() -> None:
        world = World()
        put(world, CONFIG_MAPS, "owner", **FOREGROUND)
        put(world, SECRETS, "child", ref("owner", blockOwnerDeletion=True))
        put(world, SECRETS, "grandchild", ref("child", "Secret"), **(FOREGROUND if cycle else DELETED))
        async with collecting(world) as collector:
            await collector.reconcile(CHILD)
        assert meta(world, SECRETS, "child")["finalizers"] == ["foregroundDeletion"]
        async with collecting(world) as collector:
            await collector.reconcile(OWNER)
        assert meta(world, CONFIG_MAPS, "owner")["finalizers"] == ["foregroundDeletion", "example.com/a"][cycle:]

    run_virtual(scenario())


@pytest.mark.parametrize(
    ("error", "released"),
    [
        (None, True),
        (errors.not_found("secrets", "", "child"), True),
        (errors.no_such_path(), False),
        (errors.modified("secrets", "", "child"), False),
    ],
)
def test_orphaning_releases_the_owner_only_after_its_dependents(error: StatusError | None, released: bool) -> None:
    async def scenario() -> None:
        world = World()
        put(world, CONFIG_MAPS, "owner", **ORPHANING)
        put(world, SECRETS, "child", ref("owner"), ref("other"))
        async with collecting(world) as collector:
            if error is not None:
                world.client.fail_next("patch", error)
            if released:
                await collector.reconcile(OWNER)
            else:
                with pytest.raises(StatusError):
                    await collector.reconcile(OWNER)
        assert owners(world) == (["owner", "other"] if error else ["other"])
        assert meta(world, CONFIG_MAPS, "owner")["finalizers"] == ["orphan", "example.com/a"][released:]

    run_virtual(scenario())


@pytest.mark.parametrize("unlisted", ["secrets", "customresourcedefinitions"])
def test_orphaning_misses_no_dependent_of_a_kind_without_a_cache(
    unlisted: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        world = World()
        put(world, CONFIG_MAPS, "owner", **ORPHANING)
        put(world, SECRETS, "child", ref("owner"))
        put(world, SECRETS, "stranger", ref("other"))
        list_all = world.client.list

        async def list_by_namespace(resource, namespace="", **selectors):
            if resource.plural == unlisted and not namespace:
                raise errors.unavailable("an object elsewhere is damaged")
            return await list_all(resource, namespace, **selectors)

        monkeypatch.setattr(world.client, "list", list_by_namespace)
        async with collecting(world) as collector:
            world.client.fail_next("list", errors.no_such_path())
            with pytest.raises(StatusError, match="cannot find all dependents"):
                await collector.reconcile(OWNER)
            assert not world.client.calls
            if unlisted == "secrets":
                await collector.reconcile(OWNER)
                assert [call.key.name for call in world.client.calls] == ["child", "owner"]
                assert owners(world) == []

    run_virtual(scenario())


@pytest.mark.parametrize("change", ["deleted", "unreferenced", "unblocking"])
@pytest.mark.parametrize(
    ("resource", "namespace", "kind"), [(NODES, "", "ConfigMap"), (SECRETS, "shop", "ConfigMap"), (NODES, "", "Widget")]
)
def test_any_dependent_that_stops_blocking_wakes_its_owner(
    resource: Resource, namespace: str, kind: str, change: str
) -> None:
    async def scenario() -> None:
        world = World()
        place = {"namespace": namespace} if namespace else {}
        held = {**DELETED, "finalizers": ["example.com/a"], **place}
        put(world, CONFIG_MAPS, "owner", **FOREGROUND)
        put(world, resource, "child", ref("owner", kind, blockOwnerDeletion=True), **held)
        async with world.running():
            await asyncio.sleep(5)
            assert "foregroundDeletion" in meta(world, CONFIG_MAPS, "owner")["finalizers"]
            changes: dict[str, Document] = {
                "deleted": {"finalizers": None},
                "unreferenced": {"ownerReferences": None},
                "unblocking": {"ownerReferences": [ref("owner", kind)]},
            }
            await world.client.patch(resource, "child", {"metadata": changes[change]}, namespace)
            await asyncio.sleep(5)
            assert meta(world, CONFIG_MAPS, "owner")["finalizers"] == ["example.com/a"]

    run_virtual(scenario())


@pytest.mark.parametrize("in_grace_period", [False, True])
def test_an_event_names_the_dependent_that_blocks_a_deletion(in_grace_period: bool) -> None:
    async def scenario() -> None:
        world = World()
        since = {"deletionTimestamp": "2000-01-01T00:00:00Z"}
        grace = {"deletionTimestamp": "2100-01-01T00:00:00Z", "finalizers": ["a.b/c"]} if in_grace_period else {}
        put(world, CONFIG_MAPS, "owner", **FOREGROUND | since)
        put(world, SECRETS, "child", ref("owner", blockOwnerDeletion=True), **FOREGROUND | since)
        put(world, NODES, "last", ref("child", "Secret", blockOwnerDeletion=True), **grace)
        async with world.running():
            await asyncio.sleep(40)
        said = {e["involvedObject"]["name"]: e for e in world.client.all(EVENTS) if e["reason"] == "DeletionBlocked"}
        assert set(said) == (set() if in_grace_period else {"owner", "child"})
        assert all("waits for nodes/last, which" in event["message"] for event in said.values())

    run_virtual(scenario())


def test_an_owner_that_a_restore_brings_back_keeps_its_dependents() -> None:
    async def scenario() -> None:
        world = World()
        for name in ("first", "child"):
            put(world, SECRETS, name, ref("owner"))
        async with collecting(world) as collector:
            await collector.reconcile(pack(SECRETS, Key(NAMESPACE, "first")))
            put(world, CONFIG_MAPS, "owner")
            await collector.reconcile(CHILD)
        assert [secret["metadata"]["name"] for secret in world.client.all(SECRETS)] == ["child"]

    run_virtual(scenario())


@pytest.mark.parametrize("wrong", [ref("other", uid="owner"), ref("owner", uid="earlier"), ref("owner", "Secret")])
def test_an_absent_owner_is_not_mistaken_for_a_similar_one(wrong: Document) -> None:
    async def scenario() -> None:
        world = World()
        put(world, SECRETS, "first", wrong)
        put(world, SECRETS, "child", ref("owner"))
        async with collecting(world) as collector:
            put(world, CONFIG_MAPS, "owner")
            await collector.reconcile(pack(SECRETS, Key(NAMESPACE, "first")))
            await collector.reconcile(CHILD)
        assert [secret["metadata"]["name"] for secret in world.client.all(SECRETS)] == ["child"]

    run_virtual(scenario())
