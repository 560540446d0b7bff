"""Claims and volumes that are in use outlive their deletion until nobody uses them."""

from __future__ import annotations

import asyncio
from typing import Any

from kybern.api import resources
from kybern.clock import run_virtual
from tests.integration.control.served import ServedWorld, serving
from tests.integration.control.workloads import kind
from tests.unit.master.cluster import NAMESPACE

CLAIMS, VOLUMES = kind("PersistentVolumeClaim"), kind("PersistentVolume")
SPEC: dict[str, Any] = {
    "accessModes": ["ReadWriteOnce"], "storageClassName": "", "volumeName": "disk",
    "resources": {"requests": {"storage": "1Gi"}},
}  # fmt: skip
DISK = {
    "metadata": {"name": "disk"},
    "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/data"}},
}
POD = {
    "metadata": {"name": "db"},
    "spec": {
        "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
    },
}


def phase(world: ServedWorld) -> str:
    return str(((world.client.read(CLAIMS, "data", NAMESPACE) or {}).get("status") or {}).get("phase"))


def test_protected_pvc_and_pv_are_deleted_once_unused() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await world.client.create(VOLUMES, DISK)
            await world.client.create(CLAIMS, {"metadata": {"name": "data"}, "spec": SPEC}, NAMESPACE)
            await world.until(lambda: phase(world) == "Bound")
            await world.client.create(resources.PODS, POD, NAMESPACE)
            await world.until(lambda: len(world.ready()) == 1)
            await world.client.delete(CLAIMS, "data", NAMESPACE)
            await world.client.delete(VOLUMES, "disk")
            await asyncio.sleep(60)
            assert phase(world) == "Bound"
            assert world.client.read(VOLUMES, "disk") is not None
            await world.client.delete(resources.PODS, "db", NAMESPACE)
            await world.until(lambda: world.client.read(CLAIMS, "data", NAMESPACE) is None)
            await world.until(lambda: world.client.read(VOLUMES, "disk") is None)

    run_virtual(main())


def test_protection_does_not_delay_deletion_of_unused_objects() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await world.client.create(CLAIMS, {"metadata": {"name": "data"}, "spec": SPEC}, NAMESPACE)
            await asyncio.sleep(5)
            await world.client.delete(CLAIMS, "data", NAMESPACE)
            await world.until(lambda: world.client.read(CLAIMS, "data", NAMESPACE) is None, within=2)

    run_virtual(main())
