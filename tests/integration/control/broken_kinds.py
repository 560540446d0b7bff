"""Custom kinds whose stored objects cannot be read."""

from __future__ import annotations

from typing import Any

from kybern.api.resources import CUSTOM_RESOURCE_DEFINITIONS, Resource
from kybern.client.store import Put
from kybern.document import Document
from master.storage import keys
from tests.integration.apiserver.api import read
from tests.integration.control.custom_kinds import GROUP, definition
from tests.integration.control.served import ServedWorld

DEFINITION = f"crontabs.{GROUP}"


def named(name: str, owner: Document | None = None, **more: Any) -> Document:
    metadata: Document = {"name": name}
    if owner is not None:
        identity = {key: owner["metadata"][key] for key in ("name", "uid")}
        metadata["ownerReferences"] = [{"apiVersion": owner["apiVersion"], "kind": owner["kind"], **identity}]
    return {**more, "metadata": metadata}


async def create(world: ServedWorld, resource: Resource, document: Document, namespace: str = "default") -> Document:
    return read(await world.client.create(resource, document, namespace if resource.namespaced else ""))


async def define(world: ServedWorld) -> None:
    await create(world, CUSTOM_RESOURCE_DEFINITIONS, definition())
    await world.until(lambda: world.server.registry.find(GROUP, "v1", "crontabs") is not None)


async def corrupt(world: ServedWorld, resource: Resource, name: str, namespace: str = "default") -> None:
    value = b'{"apiVersion":"v1","kind":"Cut","metadata":{"name":"cut off in the mid'
    await world.server.storage.store.txn((), [Put(keys.object_key(resource, namespace, name), value)])
