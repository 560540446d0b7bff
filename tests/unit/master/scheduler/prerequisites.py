"""What pods wait for: claims, their volumes, and pod groups."""

from __future__ import annotations

from typing import Any

from kybern.api import resources
from tests.unit.master.scheduler.cluster import Cluster
from tests.unit.master.scheduler.objects import NAMESPACE

CLAIMS, VOLUMES = (
    r for k in ("PersistentVolumeClaim", "PersistentVolume") if (r := resources.built_in().by_kind("v1", k)) is not None
)
(POD_GROUPS,) = (r for r in resources.BUILT_IN if r.kind == "PodGroup")
(STORAGE_CLASSES,) = (r for r in resources.BUILT_IN if r.kind == "StorageClass")


def group(name: str, least: int) -> dict[str, Any]:
    spec = {"schedulingPolicy": {"gang": {"minCount": least}}}
    return {"metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec}


CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "storageClassName": "local"}


def storage(cluster: Cluster, provisioner: str) -> None:
    """A class whose volumes are bound once a pod needs them."""
    waiting = {"provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"}
    cluster.client.put(STORAGE_CLASSES, {"metadata": {"name": "local"}, **waiting})


def claimed(name: str) -> dict[str, Any]:
    return {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]}


def bind(cluster: Cluster, name: str, volume: str) -> None:
    """What the volume controller does."""
    claim = cluster.client.read(CLAIMS, name, NAMESPACE)
    assert claim is not None
    claim["spec"]["volumeName"] = volume
    cluster.client.put(CLAIMS, {**claim, "status": {"phase": "Bound"}})
