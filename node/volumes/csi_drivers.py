"""The storage drivers of this node: they register themselves by a socket in the node's folder of plugins.

What is known of them is written to the node's CSINode, where scheduler and provisioners look, and their topology to the
Node's labels. A driver whose socket goes is forgotten.
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
import stat
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
import grpc.aio

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.storage import CSI_NODES
from kybern.api.types import Node
from kybern.client.interface import Client
from kybern.clock import until_tick
from kybern.formatting import sentence
from kybern.pb.csi import csi_pb2 as pb
from kybern.pb.csi import csi_pb2_grpc, registration_pb2_grpc
from kybern.pb.csi import registration_pb2 as registration
from kybern.problems import problems
from node.findings import see_log, warning
from node.volumes.interface import Blocking, VolumeError

log = logging.getLogger(__name__)

# How often the folder is read.
_INTERVAL = 2.0
_RETRY_DELAY = 30.0
_RPC_TIMEOUT = 15.0
# Drivers' manifests mount these folders of the kubelet's with `type: Directory`.
_FOLDERS = ("plugins_registry", "plugins", "pods")
_NODE_ID = "csi.volume.kubernetes.io/nodeid"


@dataclass(frozen=True, slots=True)
class Driver:
    """A driver that has registered."""

    name: str
    # Its own socket.
    endpoint: str
    node_id: str
    max_volumes: int
    topology: Mapping[str, str]
    capabilities: frozenset[int]

    @property
    def stages(self) -> bool:
        """Whether volumes are staged before they are published."""
        return pb.NodeServiceCapability.RPC.STAGE_UNSTAGE_VOLUME in self.capabilities

    @property
    def counts_writers(self) -> bool:
        """Whether it has access modes for one pod and for several pods of a node."""
        return pb.NodeServiceCapability.RPC.SINGLE_NODE_MULTI_WRITER in self.capabilities

    @property
    def sets_group(self) -> bool:
        """Whether it sees to the files' group itself."""
        return pb.NodeServiceCapability.RPC.VOLUME_MOUNT_GROUP in self.capabilities


class DriverRegistry:
    """`run` follows the folder; `get` gives a driver by its name."""

    def __init__(self, client: Client, node: Callable[[], tuple[str, str]], root: Path, blocking: Blocking) -> None:
        """`node`: name and uid of the Node; the uid is empty while it is not known."""
        self._client = client
        self._node = node
        self._blocking = blocking
        self._folder = root / "plugins_registry"
        self._drivers: dict[str, Driver] = {}
        # By socket: when it was made, and the driver behind it.
        self._sockets: dict[Path, tuple[int, str]] = {}
        self._retry: dict[Path, float] = {}
        self._publishing = asyncio.Lock()
        # Whether the API may say something else about the drivers than this does.
        self._outdated = False
        # Takes the device plugins that register here: resource, socket, versions. Returns why not, if it refuses.
        self.device_plugins: Callable[[str, str, Sequence[str]], Awaitable[str]] | None = None

    def get(self, name: str) -> Driver:
        """The driver of that name.

        Raises:
            VolumeError: when none has registered.
        """
        driver = self._drivers.get(name)
        if driver is None:
            raise VolumeError(f"driver name {name} not found in the list of registered CSI drivers")
        return driver

    def registered(self) -> bool:
        """Whether there is any driver."""
        return bool(self._drivers)

    def can_expand(self, name: str = "") -> bool:
        """Whether the driver of that name, or any driver, grows volumes on the node."""
        drivers = (driver for driver in self._drivers.values() if name in ("", driver.name))
        return any(pb.NodeServiceCapability.RPC.EXPAND_VOLUME in driver.capabilities for driver in drivers)

    def republish(self, node: Node, *, replaces: bool) -> None:
        """The Node is new or restored, or this machine `replaces` another one, whose drivers it may not have."""
        if self._drivers or (replaces and _NODE_ID in node.metadata.annotations):
            self._outdated = True

    async def run(self) -> None:
        """Register and forget drivers until cancelled."""
        try:
            await self._blocking(lambda: _make_folders(self._folder.parent))
        except OSError as error:
            # A driver's pod then does not start, and says which folder it lacks.
            log.warning("cannot make the folders for storage drivers: %s", error)
        async with asyncio.TaskGroup() as tasks:
            while True:
                if self._node()[1]:
                    try:
                        await self._scan(tasks)
                    except (StatusError, OSError) as error:
                        log.warning("cannot follow the storage drivers: %s", error)
                        if not (isinstance(error, StatusError) and error.transient):
                            _report(f"The node cannot register its storage drivers: {sentence(str(error))}.")
                await asyncio.sleep(until_tick(_INTERVAL))

    async def _scan(self, tasks: asyncio.TaskGroup) -> None:
        sockets = await self._blocking(lambda: sockets_in(self._folder))
        now = asyncio.get_running_loop().time()
        for path in [p for p in self._sockets if sockets.get(p) != self._sockets[p][0]]:
            name = self._sockets.pop(path)[1]
            if name not in {driver for _, driver in self._sockets.values()} and path not in sockets:
                log.info("the plugin %s has gone", name)
                self._drivers.pop(name, None)
                self._outdated = True
        if self._outdated:
            await self._publish()
        for path, created_ns in sockets.items():
            if path not in self._sockets and now >= self._retry.get(path, 0.0):
                # Each by itself: a plugin that does not answer must not delay the others.
                self._retry[path] = math.inf
                tasks.create_task(self._try_register(path, created_ns), name=f"register-{path.name}")

    async def _try_register(self, path: Path, created_ns: int) -> None:
        try:
            self._sockets[path] = (created_ns, await self._register(path))
        except (grpc.aio.AioRpcError, StatusError, VolumeError) as error:
            log.warning("the plugin at %s is not registered: %s", path, error_message(error))
            # A plugin that was removed may leave its socket behind.
            if not (isinstance(error, grpc.aio.AioRpcError) and error.code() is grpc.StatusCode.UNAVAILABLE):
                _report(f"The node cannot register the plugin at {path}: {sentence(error_message(error))}.")
        finally:
            self._retry[path] = 0.0 if path in self._sockets else asyncio.get_running_loop().time() + _RETRY_DELAY

    async def _register(self, path: Path) -> str:
        async with channel(str(path)) as connection:
            stub = registration_pb2_grpc.RegistrationStub(connection)
            info = await stub.GetInfo(registration.InfoRequest(), timeout=_RPC_TIMEOUT)
            status = registration.RegistrationStatus(plugin_registered=True)
            try:
                await self._add(info, info.endpoint or str(path))
            except (grpc.aio.AioRpcError, StatusError, VolumeError) as error:
                status = registration.RegistrationStatus(error=error_message(error))
                raise
            finally:
                await stub.NotifyRegistrationStatus(status, timeout=_RPC_TIMEOUT)
        log.info("the plugin %s is registered", info.name)
        return str(info.name)

    async def _add(self, info: registration.PluginInfo, endpoint: str) -> None:
        if info.type == "DevicePlugin" and self.device_plugins is not None:
            if problem := await self.device_plugins(info.name, endpoint, info.supported_versions):
                raise VolumeError(problem)
            return
        if info.type != "CSIPlugin":
            raise VolumeError(f"plugins of the type {info.type} are not supported")
        if not any(version.removeprefix("v").startswith("1.") for version in info.supported_versions):
            raise VolumeError(f"it speaks {', '.join(info.supported_versions)}; version 1 of the CSI is needed")
        async with channel(endpoint) as connection:
            stub = csi_pb2_grpc.NodeStub(connection)
            node_info = await stub.NodeGetInfo(pb.NodeGetInfoRequest(), timeout=_RPC_TIMEOUT)
            response = await stub.NodeGetCapabilities(pb.NodeGetCapabilitiesRequest(), timeout=_RPC_TIMEOUT)
        self._drivers[info.name] = Driver(
            info.name,
            endpoint,
            node_info.node_id,
            node_info.max_volumes_per_node,
            dict(node_info.accessible_topology.segments),
            frozenset(capability.rpc.type for capability in response.capabilities),
        )
        await self._publish()

    async def _publish(self) -> None:
        """Tell the API of all drivers."""
        async with self._publishing:
            self._outdated = False
            try:
                await self._write_drivers()
            except StatusError:
                self._outdated = True
                raise

    async def _write_drivers(self) -> None:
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


def _make_folders(kubelet_dir: Path) -> None:
    kubelet_dir.mkdir(parents=True, exist_ok=True)
    for name in _FOLDERS:
        (kubelet_dir / name).mkdir(mode=0o750, exist_ok=True)


def remove_folders(kubelet_dir: Path) -> None:
    """Remove the folders for drivers that are empty."""
    for name in _FOLDERS:
        with suppress(OSError):
            (kubelet_dir / name).rmdir()


def csi_node_entry(driver: Driver) -> dict[str, Any]:
    """What a CSINode says of a driver. Pure."""
    entry: dict[str, Any] = {"name": driver.name, "nodeID": driver.node_id, "topologyKeys": sorted(driver.topology)}
    return entry | ({"allocatable": {"count": driver.max_volumes}} if driver.max_volumes else {})


def sockets_in(folder: Path) -> dict[Path, int]:
    """The sockets in a folder and below, with the moments at which they were made."""
    sockets = {}
    for path in sorted(folder.rglob("*")) if folder.is_dir() else ():
        try:
            status = path.stat()
        except OSError:
            continue
        if stat.S_ISSOCK(status.st_mode) and not path.name.startswith("."):
            sockets[path] = status.st_ctime_ns
    return sockets


@asynccontextmanager
async def channel(endpoint: str) -> AsyncIterator[grpc.aio.Channel]:
    """A connection to a socket of this host, which only root can reach."""
    address = f"unix://{endpoint.removeprefix('unix://')}"
    async with grpc.aio.insecure_channel(address, options=[("grpc.default_authority", "localhost")]) as connection:
        yield connection


def error_message(error: Exception) -> str:
    """A driver's error, formatted as in Kubernetes."""
    if isinstance(error, grpc.aio.AioRpcError):
        return f"rpc error: code = {error.code().name} desc = {error.details()}"
    return str(error)


def _report(cause: str) -> None:
    finding = warning(reasons.PLUGIN_NOT_REGISTERED, cause, see_log("check the plugin's pod"))
    problems().report(finding, after=1.5 * _RETRY_DELAY, ttl=1.4 * _RETRY_DELAY)
