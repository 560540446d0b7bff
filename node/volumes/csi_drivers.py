"""The storage drivers of this node: they register themselves by a socket in the node's folder of plugins.

What is known of them is written to the node's CSINode, where scheduler and provisioners look, and their topology to the
Node's labels. A driver whose socket goes is forgotten.
"""

from __future__ import annotations

import asyncio
import json
import logging
import stat
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
import grpc.aio

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.storage import CSI_NODES
from kybern.client.interface import Client
from kybern.pb.csi import csi_pb2 as pb
from kybern.pb.csi import csi_pb2_grpc, registration_pb2_grpc
from kybern.pb.csi import registration_pb2 as registration
from node.volumes.interface import Blocking, VolumeError

log = logging.getLogger(__name__)

# How often the folder is read.
_INTERVAL = 2.0
_RETRY = 30.0
_SECONDS = 15.0
_NODE_ID = "csi.volume.kubernetes.io/nodeid"


@dataclass(frozen=True, slots=True)
class Driver:
    """A driver that has registered."""

    name: str
    # Its own socket.
    endpoint: str
    node_id: str
    most_volumes: int
    topology: Mapping[str, str]
    capabilities: frozenset[int]

    @property
    def stages(self) -> bool:
        """Whether volumes are staged before they are published."""
        return pb.NodeServiceCapability.RPC.STAGE_UNSTAGE_VOLUME in self.capabilities

    @property
    def sets_group(self) -> bool:
        """Whether it sees to the files' group itself."""
        return pb.NodeServiceCapability.RPC.VOLUME_MOUNT_GROUP in self.capabilities


class Drivers:
    """`run` follows the folder; `get` gives a driver by its name."""

    def __init__(self, client: Client, node: Callable[[], tuple[str, str]], root: Path, blocking: Blocking) -> None:
        """`node`: name and uid of the Node; the uid is empty while it is not known."""
        self._client = client
        self._node = node
        self._blocking = blocking
        self._folder = root / "plugins_registry"
        self._drivers: dict[str, Driver] = {}
        # By socket: when it was made, and the driver behind it.
        self._known: dict[Path, tuple[int, str]] = {}
        self._retry: dict[Path, float] = {}

    def get(self, name: str) -> Driver:
        """The driver of that name.

        Raises:
            VolumeError: when none has registered.
        """
        found = self._drivers.get(name)
        if found is None:
            raise VolumeError(f"driver name {name} not found in the list of registered CSI drivers")
        return found

    def can_expand(self) -> bool:
        """Whether any driver grows volumes on the node."""
        return any(pb.NodeServiceCapability.RPC.EXPAND_VOLUME in each.capabilities for each in self._drivers.values())

    async def run(self) -> None:
        """Register and forget drivers until cancelled."""
        while True:
            if self._node()[1]:
                await self._look()
            await asyncio.sleep(_INTERVAL)

    async def _look(self) -> None:
        sockets = await self._blocking(lambda: sockets_in(self._folder))
        now = asyncio.get_running_loop().time()
        for path in [p for p in self._known if sockets.get(p) != self._known[p][0]]:
            name = self._known.pop(path)[1]
            if name not in {driver for _, driver in self._known.values()} and path not in sockets:
                log.info("the storage driver %s has gone", name)
                self._drivers.pop(name, None)
                await self._publish()
        for path, made in sockets.items():
            if path not in self._known and now >= self._retry.get(path, 0.0):
                try:
                    self._known[path] = (made, await self._register(path))
                except (grpc.aio.AioRpcError, StatusError, VolumeError) as error:
                    self._retry[path] = now + _RETRY
                    log.warning("the plugin at %s is not registered: %s", path, said(error))

    async def _register(self, path: Path) -> str:
        async with channel(str(path)) as connection:
            stub = registration_pb2_grpc.RegistrationStub(connection)
            info = await stub.GetInfo(registration.InfoRequest(), timeout=_SECONDS)
            status = registration.RegistrationStatus(plugin_registered=True)
            try:
                await self._add(info, info.endpoint or str(path))
            except (grpc.aio.AioRpcError, StatusError, VolumeError) as error:
                status = registration.RegistrationStatus(error=said(error))
                raise
            finally:
                await stub.NotifyRegistrationStatus(status, timeout=_SECONDS)
        log.info("the storage driver %s is registered", info.name)
        return str(info.name)

    async def _add(self, info: registration.PluginInfo, endpoint: str) -> None:
        if info.type != "CSIPlugin":
            raise VolumeError(f"plugins of the type {info.type} are not supported")
        if not any(version.removeprefix("v").startswith("1.") for version in info.supported_versions):
            raise VolumeError(f"it speaks {', '.join(info.supported_versions)}; version 1 of the CSI is needed")
        async with channel(endpoint) as connection:
            stub = csi_pb2_grpc.NodeStub(connection)
            told = await stub.NodeGetInfo(pb.NodeGetInfoRequest(), timeout=_SECONDS)
            able = await stub.NodeGetCapabilities(pb.NodeGetCapabilitiesRequest(), timeout=_SECONDS)
        self._drivers[info.name] = Driver(
            info.name,
            endpoint,
            told.node_id,
            told.max_volumes_per_node,
            dict(told.accessible_topology.segments),
            frozenset(each.rpc.type for each in able.capabilities),
        )
        await self._publish()

    async def _publish(self) -> None:
        """Tell the API of all drivers."""
        name, uid = self._node()
        drivers = [csi_node_entry(driver) for _, driver in sorted(self._drivers.items())]
        labels = {key: value for driver in self._drivers.values() for key, value in driver.topology.items()}
        ids = json.dumps({driver.name: driver.node_id for driver in self._drivers.values()})
        metadata = {"annotations": {_NODE_ID: ids if self._drivers else None}, "labels": labels}
        await self._client.patch(resources.NODES, name, {"metadata": metadata})
        owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid}
        document = {"metadata": {"name": name, "ownerReferences": [owner]}, "spec": {"drivers": drivers}}
        try:
            await self._client.patch(CSI_NODES, name, document)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            await self._client.create(CSI_NODES, document)


def csi_node_entry(driver: Driver) -> dict[str, Any]:
    """What a CSINode says of a driver. Pure."""
    entry: dict[str, Any] = {"name": driver.name, "nodeID": driver.node_id, "topologyKeys": sorted(driver.topology)}
    return entry | ({"allocatable": {"count": driver.most_volumes}} if driver.most_volumes else {})


def sockets_in(folder: Path) -> dict[Path, int]:
    """The sockets in a folder and below, with the moments at which they were made."""
    found = {}
    for path in sorted(folder.rglob("*")) if folder.is_dir() else ():
        try:
            told = path.stat()
        except OSError:
            continue
        if stat.S_ISSOCK(told.st_mode) and not path.name.startswith("."):
            found[path] = told.st_ctime_ns
    return found


@asynccontextmanager
async def channel(endpoint: str) -> AsyncIterator[grpc.aio.Channel]:
    """A connection to a socket of this host, which only root can reach."""
    address = f"unix://{endpoint.removeprefix('unix://')}"
    async with grpc.aio.insecure_channel(address, options=[("grpc.default_authority", "localhost")]) as connection:
        yield connection


def said(error: Exception) -> str:
    """A driver's error, formatted as in Kubernetes."""
    if isinstance(error, grpc.aio.AioRpcError):
        return f"rpc error: code = {error.code().name} desc = {error.details()}"
    return str(error)
