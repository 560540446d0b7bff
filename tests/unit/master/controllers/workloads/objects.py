"""Creates and reads workloads in a cluster on virtual time."""

from __future__ import annotations

from typing import Any

from kybern.api.defaults import apply_defaults
from kybern.api.resources import Resource
from tests.unit.master.cluster import NAMESPACE, World

LABELS = {"app": "db"}


def template(image: str = "v1", **spec: Any) -> dict[str, Any]:
    return {"metadata": {"labels": LABELS}, "spec": {"containers": [{"name": "c", "image": image}], **spec}}


def made(resource: Resource, name: str, **spec: Any) -> dict[str, Any]:
    document = {"metadata": {"name": name, "namespace": NAMESPACE, "uid": f"uid-{name}"}, "spec": spec}
    apply_defaults(resource, document)
    return document


def read(world: World, resource: Resource, name: str) -> dict[str, Any]:
    stored = world.client.read(resource, name, NAMESPACE)
    assert stored is not None
    return stored
