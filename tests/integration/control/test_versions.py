"""Kinds with several versions, and definitions that change under their objects, as when an operator is upgraded."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Mapping
from typing import Any

import pytest

from kybern.api.errors import StatusError
from kybern.api.kinds.admissionregistration import MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS
from kybern.api.kinds.storagemigration import MIGRATIONS
from kybern.api.resources import CUSTOM_RESOURCE_DEFINITIONS, Resource
from kybern.client.interface import EventType, PatchType
from kybern.clock import run_virtual
from kybern.document import Document
from master.interface import DeleteOptions, ListOptions, Target
from tests.integration.apiserver.api import Api, read
from tests.integration.control.custom_kinds import conditions
from tests.integration.control.served import ServedWorld, serving
from tests.integration.control.webhooks import answers, hook, register

GROUP, NAME = "shop.example", "boxes.shop.example"
NUMBER = {"type": "integer"}
# What each version calls the one field.
FIELD = {f"{GROUP}/v1": "size", f"{GROUP}/v2": "litres"}


def version(name: str, storage: bool, rule: str = "true", **fields: Any) -> Document:
    spec = {"type": "object", "properties": fields, "x-kubernetes-validations": [{"rule": rule}]}
    schema = {"type": "object", "properties": {"spec": spec}}
    return {"name": name, "served": True, "storage": storage, "schema": {"openAPIV3Schema": schema}}


def box(name: str = "a", **spec: Any) -> Document:
    return {"metadata": {"name": name}, "spec": spec}


class Shop(Api):
    """A cluster with one custom kind, whose conversion webhook renames its field."""

    def __init__(self, world: ServedWorld) -> None:
        super().__init__(world.server)
        self.world = world
        self.admitting()

    def admitting(self, patch: list[Document] | None = None) -> list[Document]:
        reviews = answers(self.world, patch)
        admit = self.server.webhooks.post
        assert admit is not None

        async def post(config: Mapping[str, Any], body: Document, seconds: float) -> Document:
            if body["kind"] != "ConversionReview":
                return await admit(config, body, seconds)
            request = body["request"]
            desired_version = request["desiredAPIVersion"]
            objects = [
                {
                    **document,
                    "apiVersion": desired_version,
                    "spec": {
                        FIELD[desired_version] if key == FIELD[document["apiVersion"]] else key: value
                        for key, value in document.get("spec", {}).items()
                    },
                }
                for document in request["objects"]
            ]
            return {"response": {"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": objects}}

        self.server.webhooks.post = post
        return reviews

    async def apply(self, resource: Resource, manager: str, *, force: bool = False, **spec: Any) -> Document:
        document = {"apiVersion": resource.api_version, "kind": "Box", **box(**spec)}
        return await self.patch(resource, "a", document, kind=PatchType.APPLY, force=force, field_manager=manager)

    async def define(self, *versions: Document) -> list[Resource]:
        webhook = {"clientConfig": {"url": "https://hooks.example/"}, "conversionReviewVersions": ["v1"]}
        spec = {
            "group": GROUP, "scope": "Namespaced", "names": {"plural": "boxes", "kind": "Box"},
            "versions": list(versions), "conversion": {"strategy": "Webhook", "webhook": webhook},
        }  # fmt: skip
        before = self.server.registry.find(GROUP, "v1", "boxes")
        await (self.update if before else self.create)(CUSTOM_RESOURCE_DEFINITIONS, box(NAME, **spec))
        await self.world.until(lambda: self.server.registry.find(GROUP, "v1", "boxes") is not before)
        return [r for r in self.server.registry if r.group == GROUP]


@contextlib.asynccontextmanager
async def opened() -> AsyncIterator[Shop]:
    async with serving(nodes=0) as world, world.reign("m1"):
        yield Shop(world)


def test_objects_outlive_a_change_of_the_storage_version() -> None:
    async def main() -> None:
        async with opened() as shop:
            (v1,) = await shop.define(version("v1", True, size=NUMBER))
            await shop.create(v1, box(size=1))
            async with shop.watch(v1) as older:
                await older.event()
                v1, v2 = await shop.define(version("v1", False, size=NUMBER), version("v2", True, litres=NUMBER))
                assert (await shop.get(v2, "a"))["spec"] == {"litres": 1}
                labelled = await shop.patch(v2, "a", {"metadata": {"labels": {"a": "b"}}})
                assert (labelled["spec"], labelled["metadata"]["generation"]) == ({"litres": 1}, 1)
                assert read((await older.event()).object)["spec"] == {"size": 1}
            async with shop.watch(v1, bookmarks=True, send_initial_events=True) as watching:
                await watching.event()
                mark = await watching.event()
                assert (mark.type, read(mark.object)["apiVersion"]) == (EventType.BOOKMARK, v1.api_version)

    run_virtual(main())


def test_write_is_validated_by_the_schema_of_its_version() -> None:
    async def main() -> None:
        async with opened() as shop:
            small = version("v1", False, "self.size < 5", size=NUMBER)
            v1, v2 = await shop.define(small, version("v2", True, litres=NUMBER))
            with pytest.raises(StatusError, match=r"failed rule: self\.size < 5"):
                await shop.create(v1, box(size=9))
            await shop.create(v2, box(litres=9))

    run_virtual(main())


def test_webhooks_get_the_version_that_they_name() -> None:
    async def main() -> None:
        async with opened() as shop:
            v1, v2 = await shop.define(version("v1", False, size=NUMBER), version("v2", True, litres=NUMBER))
            of_v1 = hook("boxes")
            of_v1["rules"][0]["apiVersions"] = ["v1"]
            await register(shop.world, MUTATING_WEBHOOKS, of_v1)
            await register(shop.world, VALIDATING_WEBHOOKS, {**of_v1, "matchPolicy": "Exact"})
            reviews = shop.admitting([{"op": "replace", "path": "/spec/size", "value": 7}])
            assert (await shop.create(v2, box(litres=1)))["spec"] == {"litres": 7}
            assert [(a["kind"]["version"], a["requestKind"]["version"]) for a in reviews] == [("v1", "v2")]
            reviews.clear()
            await shop.delete(v1, "a")
            assert [a["oldObject"]["spec"] for a in reviews] == [{"size": 7}] * 2

    run_virtual(main())


def test_stricter_schema_uses_validation_ratcheting() -> None:
    async def main() -> None:
        async with opened() as shop:
            ports = {"type": "array", "items": NUMBER}
            (v1,) = await shop.define(version("v1", True, size=NUMBER, dropped=NUMBER, ports=ports))
            await shop.create(v1, box(size=9, dropped=1, ports=[80]))
            (v1,) = await shop.define(version("v1", True, size={**NUMBER, "maximum": 5}, ports=ports))
            changed = await shop.patch(v1, "a", box(ports=[443]), field_validation="Strict")
            assert changed["spec"] == {"size": 9, "ports": [443]}
            with pytest.raises(StatusError, match="less than or equal to 5"):
                await shop.patch(v1, "a", box(size=8))

    run_virtual(main())


def test_storage_version_migration_rewrites_objects() -> None:
    async def main() -> None:
        async with opened() as shop:
            (v1,) = await shop.define(version("v1", True, size=NUMBER))
            await shop.create(v1, box(size=1))
            await shop.define(version("v1", False, size=NUMBER), version("v2", True, litres=NUMBER))
            await shop.create(MIGRATIONS, box("secrets", resource={"group": "", "resource": "secrets"}))
            await shop.create(MIGRATIONS, box("boxes", resource={"group": GROUP, "resource": "boxes"}))
            await shop.world.until(lambda: conditions(shop.world, "boxes", MIGRATIONS) == {"Succeeded": "True"})
            assert [document["spec"] for document in shop.world.client.all(v1)] == [{"litres": 1}]
            assert (await shop.get(CUSTOM_RESOURCE_DEFINITIONS, NAME))["status"]["storedVersions"] == ["v2"]
            await shop.world.until(lambda: conditions(shop.world, "secrets", MIGRATIONS) == {"Failed": "True"})

    run_virtual(main())


async def renamed(shop: Shop) -> list[Resource]:
    """Two versions of a box whose size the manager `old` has applied in the first."""
    v1, v2 = await shop.define(
        version("v1", True, size=NUMBER, lids=NUMBER), version("v2", False, litres=NUMBER, lids=NUMBER)
    )
    await shop.apply(v1, "old", size=1, lids=1)
    return [v1, v2]


def test_apply_conflicts_with_the_owner_of_a_renamed_field() -> None:
    async def main() -> None:
        async with opened() as shop:
            v1, v2 = await renamed(shop)
            with pytest.raises(StatusError, match=r'conflict with "old": \.spec\.size'):
                await shop.apply(v2, "new", litres=2)
            await shop.apply(v2, "new", force=True, litres=2)
            with pytest.raises(StatusError, match=r'conflict with "new": \.spec\.litres'):
                await shop.apply(v1, "old", size=1, lids=1)
            assert (await shop.apply(v1, "old", lids=1))["spec"] == {"size": 2, "lids": 1}

    run_virtual(main())


def test_apply_keeps_a_renamed_field_until_its_last_owner_drops_it() -> None:
    async def main() -> None:
        async with opened() as shop:
            v1, v2 = await renamed(shop)
            await shop.apply(v2, "new", litres=1)
            assert (await shop.apply(v2, "new", lids=1))["spec"] == {"litres": 1, "lids": 1}
            assert (await shop.apply(v1, "old", lids=1))["spec"] == {"lids": 1}

    run_virtual(main())


def test_apply_prunes_what_its_manager_applied_in_another_version() -> None:
    async def main() -> None:
        async with opened() as shop:
            v1, v2 = await renamed(shop)
            assert (await shop.apply(v2, "old", litres=1, lids=1))["spec"] == {"litres": 1, "lids": 1}
            assert (await shop.apply(v1, "old", lids=1))["spec"] == {"lids": 1}

    run_virtual(main())


def test_a_field_that_only_conversion_makes_selects_in_lists_watches_and_deletions() -> None:
    async def main() -> None:
        async with opened() as shop:
            second = version("v2", False, litres=NUMBER) | {"selectableFields": [{"jsonPath": ".spec.litres"}]}
            v1, v2 = await shop.define(version("v1", True, size=NUMBER), second)
            for name, size in (("a", 1), ("b", 2), ("c", 1)):
                await shop.create(v1, box(name, size=size))
            small = "spec.litres=1"
            assert await shop.names(v2, fields=small) == ["a", "c"]
            assert await shop.names(v2, fields=f"{small},metadata.name!=a") == ["c"]
            page = await shop.list(v2, fields=small, limit=2)
            assert (len(page.items), page.remaining) == (1, None)
            assert await shop.names(v2, fields=small, continue_token=page.continue_token) == ["c"]
            with pytest.raises(StatusError, match="field label not supported"):
                await shop.list(v1, fields=small)

            async with shop.watch(v2, fields=small) as fresh:
                for name, size in (("a", 3), ("a", 4), ("b", 1)):
                    await shop.patch(v1, name, {"spec": {"size": size}})
                await shop.patch(v1, "c", {"metadata": {"labels": {"a": "b"}}})
                await shop.handlers.delete_collection(
                    shop.user, Target(v2, "default"), ListOptions(fields=small), DeleteOptions()
                )
                assert await shop.names(v1) == ["a"]
                changes = [("DELETED", "a"), ("ADDED", "b"), ("MODIFIED", "c"), ("DELETED", "b"), ("DELETED", "c")]
                assert [await fresh.next() for _ in range(7)] == [("ADDED", "a"), ("ADDED", "c"), *changes]
            async with shop.watch(v2, fields=small, resource_version=str(page.revision)) as resumed:
                assert [await resumed.next() for _ in changes] == changes

    run_virtual(main())
