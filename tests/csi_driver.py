"""A small storage driver: directories of this host, and device files. It registers as drivers in clusters do."""

from __future__ import annotations

import asyncio
import os
import stat
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import grpc.aio

from kybern.pb.csi import csi_pb2 as pb
from kybern.pb.csi import csi_pb2_grpc, registration_pb2_grpc
from kybern.pb.csi import registration_pb2 as registration

NAME = "directories.example.com"
# Loop devices; none has to exist for a file that names one.
_DEVICE = os.makedev(7, 0)


class Driver(csi_pb2_grpc.NodeServicer, registration_pb2_grpc.RegistrationServicer):
    """Keeps a directory for each volume and mounts it where it is told to; `calls` records what was asked."""

    def __init__(self, root: Path, *, mounts: bool) -> None:
        """Without `mounts` it makes links instead, which needs no rights."""
        self.data = root / "data"
        self.socket = root / "csi.sock"
        self.calls: list[tuple[str, Any]] = []
        self.registered: list[registration.RegistrationStatus] = []
        self._mounts = mounts
        self.told = asyncio.Event()
        self.data.mkdir(parents=True)

    def asked(self, name: str) -> Any:
        """The last request of that name."""
        return next(request for called, request in reversed(self.calls) if called == name)

    async def GetInfo(self, request: Any, context: Any) -> registration.PluginInfo:  # noqa: N802
        versions = ["1.0.0"]
        return registration.PluginInfo(
            type="CSIPlugin", name=NAME, endpoint=str(self.socket), supported_versions=versions
        )

    async def NotifyRegistrationStatus(self, request: Any, context: Any) -> Any:  # noqa: N802
        self.registered.append(request)
        self.told.set()
        return registration.RegistrationStatusResponse()

    async def NodeGetInfo(self, request: Any, context: Any) -> pb.NodeGetInfoResponse:  # noqa: N802
        place = pb.Topology(segments={"topology.example.com/rack": "r1"})
        return pb.NodeGetInfoResponse(node_id="host-1", max_volumes_per_node=7, accessible_topology=place)

    async def NodeGetCapabilities(self, request: Any, context: Any) -> pb.NodeGetCapabilitiesResponse:  # noqa: N802
        stages = pb.NodeServiceCapability.RPC(type=pb.NodeServiceCapability.RPC.STAGE_UNSTAGE_VOLUME)
        grows = pb.NodeServiceCapability.RPC(type=pb.NodeServiceCapability.RPC.EXPAND_VOLUME)
        return pb.NodeGetCapabilitiesResponse(
            capabilities=[pb.NodeServiceCapability(rpc=capability) for capability in (stages, grows)]
        )

    async def NodeExpandVolume(self, request: Any, context: Any) -> pb.NodeExpandVolumeResponse:  # noqa: N802
        self.calls.append(("expand", request))
        return pb.NodeExpandVolumeResponse()

    async def NodeStageVolume(self, request: Any, context: Any) -> pb.NodeStageVolumeResponse:  # noqa: N802
        self.calls.append(("stage", request))
        if request.secrets.get("password") == "wrong":
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, "the password is wrong")
        (self.data / request.volume_id).mkdir(parents=True, exist_ok=True)
        return pb.NodeStageVolumeResponse()

    async def NodeUnstageVolume(self, request: Any, context: Any) -> pb.NodeUnstageVolumeResponse:  # noqa: N802
        self.calls.append(("unstage", request))
        return pb.NodeUnstageVolumeResponse()

    async def NodePublishVolume(self, request: Any, context: Any) -> pb.NodePublishVolumeResponse:  # noqa: N802
        self.calls.append(("publish", request))
        self._put(Path(request.target_path), self.data / request.volume_id, request.volume_capability.HasField("block"))
        return pb.NodePublishVolumeResponse()

    async def NodeUnpublishVolume(self, request: Any, context: Any) -> pb.NodeUnpublishVolumeResponse:  # noqa: N802
        self.calls.append(("unpublish", request))
        self._take(Path(request.target_path))
        return pb.NodeUnpublishVolumeResponse()

    def _put(self, target: Path, data: Path, block: bool) -> None:
        data.mkdir(parents=True, exist_ok=True)
        if target.exists():
            return
        if block:
            os.mknod(target, 0o660 | stat.S_IFBLK, _DEVICE)
        elif self._mounts:
            target.mkdir()
            subprocess.run(["mount", "--bind", str(data), str(target)], check=True)
        else:
            target.symlink_to(data)

    def _take(self, target: Path) -> None:
        if self._mounts and target.is_dir():
            # After a power cut, the directory is there without its mount.
            if subprocess.run(["mountpoint", "--quiet", str(target)], check=False).returncode == 0:
                subprocess.run(["umount", str(target)], check=True)
            target.rmdir()
        else:
            target.unlink(missing_ok=True)


@asynccontextmanager
async def serving(root: Path, kubelet: Path, *, mounts: bool = False) -> AsyncIterator[Driver]:
    """A driver that listens, and whose helper waits in the node's folder of plugins."""
    driver, registry = Driver(root, mounts=mounts), kubelet / "plugins_registry"
    server = grpc.aio.server()
    csi_pb2_grpc.add_NodeServicer_to_server(driver, server)
    registration_pb2_grpc.add_RegistrationServicer_to_server(driver, server)
    for path in (driver.socket, registry / f"{NAME}-reg.sock"):
        server.add_insecure_port(f"unix://{path}")
    await server.start()
    try:
        yield driver
    finally:
        await server.stop(0)
