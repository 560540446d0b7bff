"""A bound claim, its pod, and a node that sets up its directory."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import msgspec

from kybern.api.types import Pod
from node.volumes.interface import run_inline
from node.volumes.persistent import PersistentVolumes
from tests.unit.node.agent.bench import FakeMounter
from tests.unit.node.volumes.drivers import no_drivers

BOUND = {"phase": "Bound"}


def pod(volume: dict[str, Any], **spec: Any) -> Pod:
    metadata = {"name": "db-0", "namespace": "shop", "uid": "u1"}
    return msgspec.convert({"metadata": metadata, "spec": {"volumes": [{"name": "data", **volume}], **spec}}, Pod)


def claim(name: str = "data", status: dict[str, Any] = BOUND, **metadata: Any) -> dict[str, Any]:
    meta = {"name": name, "namespace": "shop", "uid": f"claim-{name}", **metadata}
    return {"metadata": meta, "spec": {"volumeName": "pv"}, "status": status}


class Node:
    """Claims and volumes in memory."""

    def __init__(self, path: Path, claim: dict[str, Any] | None, **volume: Any) -> None:
        self.path = path
        self.mounter = FakeMounter()
        uid = claim["metadata"]["uid"] if claim is not None else ""
        spec = {"claimRef": {"uid": uid}, **volume}
        self._found = {"persistentvolumeclaims": claim, "persistentvolumes": {"metadata": {"name": "pv"}, "spec": spec}}

    def set_up(self, wanted: Pod) -> Path:
        async def read(plural: str, name: str, namespace: str) -> dict[str, Any] | None:
            objects = self._found[plural]
            return objects if objects is not None and objects["metadata"]["name"] == name else None

        volumes = PersistentVolumes(read, self.mounter, run_inline, no_drivers(self.path))
        return asyncio.run(volumes.set_up(wanted, wanted.spec.volumes[0], self.path / "mounted"))
