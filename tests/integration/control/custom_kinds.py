"""The custom kind CronTab: its definition and its objects."""

from __future__ import annotations

import contextlib
from typing import Any

from kybern.api.resources import CUSTOM_RESOURCE_DEFINITIONS, Resource
from tests.integration.control.served import ServedWorld, serving

GROUP = "stable.example.com"
CRON = Resource(GROUP, "v1", "CronTab", "crontabs", defined_by="a definition")
SPEC = {
    "type": "object",
    "required": ["cron"],
    "properties": {
        "cron": {"type": "string", "pattern": r"^\S+$"},
        "replicas": {"type": "integer", "default": 1, "maximum": 10},
        "hosts": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"},
    },
    "x-kubernetes-validations": [{"rule": "self.replicas >= oldSelf.replicas", "message": "only up"}],
}
STATUS = {"type": "object", "properties": {"replicas": {"type": "integer"}}}
SCHEMA = {"type": "object", "properties": {"spec": SPEC, "status": STATUS}}


def version(name: str, **more: Any) -> dict[str, Any]:
    scale = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
    return {
        "name": name, "served": True, "storage": False, "schema": {"openAPIV3Schema": SCHEMA},
        "subresources": {"status": {}, "scale": scale}, **more,
    }  # fmt: skip


def definition(**names: Any) -> dict[str, Any]:
    names = {"plural": "crontabs", "kind": "CronTab", "shortNames": ["ct"], **names}
    versions = [version("v1", storage=True), version("v1beta1")]
    spec = {"group": GROUP, "scope": "Namespaced", "names": names, "versions": versions}
    return {"metadata": {"name": f"{names['plural']}.{GROUP}"}, "spec": spec}


def cron(name: str = "a", **spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": name}, "spec": {"cron": "*", **spec}}


@contextlib.asynccontextmanager
async def defined():
    async with serving(nodes=0) as world, world.reign("m1"):
        await world.client.create(CUSTOM_RESOURCE_DEFINITIONS, definition())
        await world.until(lambda: world.server.registry.find(GROUP, "v1", "crontabs") is not None)
        yield world


def conditions(world: ServedWorld, name: str, resource: Resource = CUSTOM_RESOURCE_DEFINITIONS) -> dict[str, str]:
    document = world.client.read(resource, name) or {}
    return {c["type"]: c["status"] for c in (document.get("status") or {}).get("conditions") or ()}
