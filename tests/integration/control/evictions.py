"""Evictions, and a custom kind whose pods a budget can count."""

from __future__ import annotations

import asyncio

from kybern.api import resources
from kybern.api.resources import Resource
from tests.integration.control.served import ServedWorld
from tests.integration.control.workloads import kind
from tests.unit.master.cluster import NAMESPACE

BUDGETS = kind("PodDisruptionBudget")


async def evict(world: ServedWorld, name: str) -> None:
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name, "namespace": NAMESPACE}}
    await world.client.create(resources.PODS, eviction, NAMESPACE, name=name, subresource="eviction")


async def define_herds(world: ServedWorld, *, scalable: bool = False) -> Resource:
    scale = {"scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}}
    version = {
        "name": "v1", "served": True, "storage": True, "subresources": scale if scalable else {},
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
    }  # fmt: skip
    spec = {
        "group": "a.test",
        "scope": "Namespaced",
        "names": {"kind": "Herd", "plural": "herds"},
        "versions": [version],
    }
    await world.client.create(kind("CustomResourceDefinition"), {"metadata": {"name": "herds.a.test"}, "spec": spec})
    await asyncio.sleep(5)
    return Resource("a.test", "v1", "Herd", "herds")
