"""A `Lookup` over given objects, for tests of admission plugins and authorizers."""

from __future__ import annotations

import copy
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.metadata import encode
from kybern.api.resources import Resource
from kybern.client.memory_store import MemoryStore
from kybern.document import Document
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.chain import Chain, Plugin
from master.apiserver.server import ApiServer
from master.auth.authorizer import Authorizer
from master.interface import User
from master.storage import keys
from master.storage.lookup import Lookup
from master.storage.store import Change

KINDS = {resource.plural: resource for resource in resources.built_in().stored()}
NODE = User("system:node:n1", ("system:nodes",))
ALICE = User("alice")

Stored = tuple[Resource, Document]


def stored(resource: Resource, name: str, **fields: object) -> Stored:
    """An object whose uid is `uid-NAME`, in the namespace `default` if its kind has one."""
    metadata = {"name": name, "uid": f"uid-{name}", **({"namespace": "default"} if resource.namespaced else {})}
    return resource, {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata, **fields}


def with_metadata(item: Stored, **metadata: object) -> Stored:
    resource, document = item
    return resource, {**document, "metadata": {**document["metadata"], **metadata}}


def policy_rule(verb: str, group: str, resource: str, *names: str) -> Document:
    return {"verbs": [verb], "apiGroups": [group], "resources": [resource], "resourceNames": list(names)}


def granted(*rules: Document, user: User = ALICE) -> tuple[Stored, Stored]:
    """The ClusterRole `granted` with these rules, and its binding to the user."""
    role = {"kind": "ClusterRole", "name": "granted"}
    return (
        stored(KINDS["clusterroles"], "granted", rules=rules),
        stored(KINDS["clusterrolebindings"], "granted", roleRef=role, subjects=[{"kind": "User", "name": user.name}]),
    )


@asynccontextmanager
async def lookup_of(*objects: Stored) -> AsyncIterator[tuple[Lookup, Authorizer]]:
    """The objects are stored as they are, without admission or validation."""
    store = MemoryStore()
    server = ApiServer(store)
    authorizer = Authorizer(server.lookup)
    for resource, document in objects:
        key = keys.object_key(resource, document["metadata"].get("namespace", ""), document["metadata"]["name"])
        await server.storage.commit(Change(key, 0, encode(document)))
    try:
        async with server:
            yield server.lookup, authorizer
    finally:
        await store.close()


async def write(lookup: Lookup, item: Stored, *, delete: bool = False) -> None:
    """Create, replace or delete an object, and wait until the cache has the change."""
    resource, document = item
    namespace, name = document["metadata"].get("namespace", ""), document["metadata"]["name"]
    old = await lookup.fresh(resource, namespace, name)
    key, value = keys.object_key(resource, namespace, name), None if delete else encode(document)
    await lookup._storage.commit(Change(key, old.revision if old else 0, value))
    await lookup._cacher.fresh()


async def denial(
    plugin: Plugin, path: str, new: Document | None, old: Document | None = None, name: str = "x", user: User = ALICE
) -> str:
    """Why the plugin denies the write; empty if it admits it."""
    plural, _, subresource = path.partition("/")
    resource = KINDS[plural]
    operation = Operation.DELETE if new is None else Operation.CREATE if old is None else Operation.UPDATE
    namespace = "default" if resource.namespaced else ""
    try:
        await Chain([plugin]).admit(
            AdmissionRequest(user, operation, resource, namespace, name, subresource, copy.deepcopy(new), old)
        )
    except StatusError as error:
        return error.message
    return ""


def check(message: str, expected: str) -> None:
    """The denial contains `expected`; if that is empty, there is none."""
    assert expected in message, message
    assert bool(message) == bool(expected), message
