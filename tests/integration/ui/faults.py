"""Applications as people break them first. Each is one mistake; nodes say of it what Kybern's say."""

from __future__ import annotations

from typing import Any

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from tests.integration.control.served import ServedWorld
from tests.unit.master.cluster import deployment

NAMESPACE = "shop"
_NO_IMAGE, _NO_KEY = "shop/api:9", "shop/login:1"

# What is broken, and how the cause and the next step begin.
FAULTS = {
    "api": ("Image shop/api:9 does not exist in its registry", "Use an image that exists"),
    "login": ("Secret accounts has no key password", "Add the key"),
    "search": ("The pod asks for 64 CPUs, and the largest node", "Ask for less"),
    "front": ("No pod of namespace shop has the labels app=fornt", "If you meant those, select them"),
    "files": ("wants no StorageClass, and no free volume fits it", "Recreate the claim without storageClassName"),
}


async def break_things(world: ServedWorld) -> None:
    """Make all of them, in a namespace of their own."""
    create = world.client.create
    pull = f'Back-off pulling image "{_NO_IMAGE}": ErrImagePull: manifest for {_NO_IMAGE} not found: manifest unknown'
    world.agents.waits[_NO_IMAGE] = {"reason": "ImagePullBackOff", "message": pull}
    lacking = f"couldn't find key password in Secret {NAMESPACE}/accounts"
    world.agents.waits[_NO_KEY] = {"reason": "CreateContainerConfigError", "message": lacking}
    await create(resources.NAMESPACES, {"metadata": {"name": NAMESPACE}})
    await create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, NAMESPACE)
    await create(resources.SECRETS, {"metadata": {"name": "accounts"}, "stringData": {"user": "a"}}, NAMESPACE)
    key = {"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "accounts", "key": "password"}}}
    await create(resources.DEPLOYMENTS, _application("api", image=_NO_IMAGE), NAMESPACE)
    await create(resources.DEPLOYMENTS, _application("login", image=_NO_KEY, env=[key]), NAMESPACE)
    large = {"requests": {"cpu": "64"}}
    await create(resources.DEPLOYMENTS, _application("search", resources=large), NAMESPACE)
    await create(resources.DEPLOYMENTS, _application("front"), NAMESPACE)
    service: dict[str, Any] = {"selector": {"app": "fornt"}, "ports": [{"port": 80}]}
    await create(resources.SERVICES, {"metadata": {"name": "front"}, "spec": service}, NAMESPACE)
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "storageClassName": ""}
    await create(PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": "files"}, "spec": claim}, NAMESPACE)


def _application(name: str, **container: Any) -> dict[str, Any]:
    document: dict[str, Any] = deployment(name, 1)
    del document["metadata"]["namespace"]
    document["spec"]["template"]["spec"]["containers"][0].update(container)
    return document
