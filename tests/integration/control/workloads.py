"""DaemonSets, StatefulSets and CronJobs on a served cluster."""

from __future__ import annotations

from typing import Any

from kybern.api import resources
from kybern.api.kind import Resource
from tests.integration.control.served import ServedWorld
from tests.unit.master.cluster import NAMESPACE

REGISTRY = resources.built_in()


def kind(name: str) -> Resource:
    return next(r for r in REGISTRY.stored() if r.kind == name)


SETS, DAEMONS, REVISIONS = kind("StatefulSet"), kind("DaemonSet"), kind("ControllerRevision")
CRON_JOBS, JOBS = kind("CronJob"), kind("Job")
CLAIMS = kind("PersistentVolumeClaim")
DATA: dict[str, Any] = {
    "metadata": {"name": "data"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
}


def template(image: str = "v1", app: str = "web", **spec: Any) -> dict[str, Any]:
    return {"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"name": "c", "image": image}], **spec}}


async def create(world: ServedWorld, resource: Resource, name: str = "web", **spec: Any) -> None:
    selector = {} if resource in (CRON_JOBS, JOBS) else {"selector": {"matchLabels": {"app": "web"}}}
    document = {"metadata": {"name": name}, "spec": {**selector, **spec}}
    await world.client.create(resource, document, NAMESPACE)


def names(world: ServedWorld) -> list[str]:
    return sorted(p["metadata"]["name"] for p in world.pods())


def images(world: ServedWorld) -> set[str]:
    return {p["spec"]["containers"][0]["image"] for p in world.ready()}


async def fail(world: ServedWorld, name: str) -> None:
    status = {"status": {"phase": "Failed", "reason": "Evicted"}}
    await world.client.patch(resources.PODS, name, status, NAMESPACE, subresource="status")
