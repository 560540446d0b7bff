"""A node's CSI volumes, with a driver whose calls are recorded."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.types import Pod
from kybern.client.fake import FakeClient
from kybern.clock import SystemClock
from kybern.pb.csi import csi_pb2 as pb
from node.agent.api_sources import ApiSources
from node.volumes import csi
from node.volumes.csi_drivers import Driver, DriverRegistry
from node.volumes.interface import VolumeError, run_inline

DISK = csi.CsiVolumeSpec("disks", "disk-1", "pv")


def pod(name: str, **spec: Any) -> Pod:
    return msgspec.convert({"metadata": {"name": name, "namespace": "default", "uid": name}, "spec": spec}, Pod)


class Registry(DriverRegistry):
    capabilities = frozenset({pb.NodeServiceCapability.RPC.STAGE_UNSTAGE_VOLUME})

    def get(self, name: str) -> Driver:
        return self._drivers.setdefault(name, Driver(name, "", "n1", 0, {}, self.capabilities))


class Volumes(csi.CsiVolumes):
    """`objects` holds the CSIDriver and the VolumeAttachment by plural; the methods in `failing` fail."""

    def __init__(self, root: Path) -> None:
        self.client = FakeClient(SystemClock())
        self.client.put(resources.NODES, {"metadata": {"name": "n1"}})
        self.objects: dict[str, Any] = {"volumeattachments": {"status": {"attached": True}}}
        self.calls: list[str] = []
        self.requests: dict[str, Any] = {}
        self.failing: set[str] = set()
        registry = Registry(self.client, lambda: ("n1", "uid"), root, run_inline)
        super().__init__(registry, ApiSources(self.client), self.read, run_inline, root, "n1")

    async def read(self, plural: str, name: str, namespace: str) -> Any:
        return self.objects.get(plural)

    async def _call(self, driver: Driver, method: str, request: Any) -> None:
        self.calls.append(method)
        self.requests[method] = request
        if method in self.failing:
            raise VolumeError("the driver refuses")

    def in_use(self) -> bool:
        return bool((self.client.read(resources.NODES, "n1", "") or {}).get("status", {}).get("volumesInUse"))
