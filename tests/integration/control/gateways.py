"""The Gateway API on a served cluster: its kinds, its objects and the routing table."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.resources import Resource
from kybern.api.types.gateways import ENTRY, GROUP, TABLE, RoutingTable
from kybern.api.types.ingresses import PORT_LABELS, SERVING
from tests.integration.control.served import ServedWorld, serving

CLASSES = Resource(GROUP, "v1", "GatewayClass", "gatewayclasses", namespaced=False)
GATEWAYS = Resource(GROUP, "v1", "Gateway", "gateways")
ROUTES = Resource(GROUP, "v1", "HTTPRoute", "httproutes")
GRANTS = Resource(GROUP, "v1beta1", "ReferenceGrant", "referencegrants")


def definition(resource: Resource) -> dict[str, Any]:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": resource.version, "served": True, "storage": True, "schema": schema}
    return {
        "metadata": {"name": resource.qualified, "annotations": {"api-approved.kubernetes.io": "unapproved, a test"}},
        "spec": {
            "group": GROUP,
            "scope": "Namespaced" if resource.namespaced else "Cluster",
            "names": {"kind": resource.kind, "plural": resource.plural},
            "versions": [version | {"subresources": {"status": {}}}],
        },
    }


@contextlib.asynccontextmanager
async def installed() -> AsyncIterator[ServedWorld]:
    """The definitions arrive while the controller runs."""
    async with serving(1) as world, world.reign("m1"):
        labels = {SERVING: "true", PORT_LABELS["HTTP"]: "80", PORT_LABELS["HTTPS"]: "443"}
        await world.client.patch(resources.NODES, "n1", {"metadata": {"labels": labels}})
        where = {"status": {"addresses": [{"type": "InternalIP", "address": "192.168.7.1"}]}}
        await world.client.patch(resources.NODES, "n1", where, subresource="status")
        for resource in (CLASSES, GATEWAYS, ROUTES, GRANTS):
            await world.client.create(resources.CUSTOM_RESOURCE_DEFINITIONS, definition(resource))
            await asyncio.sleep(3)
        yield world


async def read(world: ServedWorld, resource: Resource, name: str, namespace: str = "default") -> Any:
    await asyncio.sleep(2)
    return msgspec.json.decode(await world.client.get(resource, name, namespace))


async def make(world: ServedWorld, resource: Resource, name: str, namespace: str = "default", **spec: Any) -> Any:
    """Create an object; returns its status."""
    await world.client.create(resource, {"metadata": {"name": name}, "spec": spec}, namespace)
    return (await read(world, resource, name, namespace)).get("status")


async def table(world: ServedWorld) -> RoutingTable:
    config_map = await read(world, resources.CONFIG_MAPS, TABLE.name, TABLE.namespace)
    return msgspec.json.decode(config_map["data"][ENTRY], type=RoutingTable)


def problems(status: Any) -> list[str]:
    return [c["reason"] for c in status["conditions"] if c["status"] != "True"]
