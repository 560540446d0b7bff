"""Entries of a watch cache of pods."""

from __future__ import annotations

from typing import Any

import msgspec

from kybern.api import resources
from kybern.client.store import KeyValue
from master.storage import keys
from master.storage.cache.resource import ResourceCache
from master.storage.cache.selection import Selection
from master.storage.entry import Entry, from_store

PODS = Selection(resources.PODS)


def entry(name: str, revision: int, *, namespace: str = "default", node: str = "", **labels: str) -> Entry:
    metadata: dict[str, Any] = {"name": name, "namespace": namespace, "labels": labels}
    document = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": node} if node else {}}
    key = keys.object_key(resources.PODS, namespace, name)
    return from_store(KeyValue(key, msgspec.json.encode(document), revision, revision, 1), namespace, name)


def put(cache: ResourceCache, found: Entry) -> None:
    cache.apply(found.key, found, found.revision)
