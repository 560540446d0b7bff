"""Claims, volumes and the pods that use them."""

from __future__ import annotations

from typing import Any

from kybern.api import resources
from kybern.api.defaults import apply_defaults
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from tests.unit.master.cluster import NAMESPACE, World


def claim(name: str, size: str = "1Gi", **spec: Any) -> dict[str, Any]:
    amounts = {"requests": {"storage": size}}
    document = {
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": amounts, **spec},
    }
    apply_defaults(PERSISTENT_VOLUME_CLAIMS, document)
    return document


def volume(name: str, size: str) -> dict[str, Any]:
    spec = {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": f"/{name}"}}
    return {"metadata": {"name": name}, "spec": spec}


def on_driver(name: str, size: str, driver: str = "csi.example.com") -> dict[str, Any]:
    """A volume of a storage driver."""
    pv = volume(name, size)
    del pv["spec"]["hostPath"]
    pv["spec"]["csi"] = {"driver": driver, "volumeHandle": name}
    return pv


def user(name: str, node: str, claimed: str = "data") -> dict[str, Any]:
    """A pod on a node that has a claim's volume."""
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": claimed}}]
    return {
        "metadata": {"name": name},
        "spec": {"nodeName": node, "containers": [{"name": "c", "image": "v1"}], "volumes": volumes},
    }


def phase(world: World, resource: resources.Resource, name: str, namespace: str = "") -> str:
    stored = world.client.read(resource, name, namespace) or {}
    return str((stored.get("status") or {}).get("phase", ""))
