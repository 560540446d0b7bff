"""The device plugin protocol: serves `device-plugins/kubelet.sock`, and calls the plugins that register there."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
from typing_extensions import override

from kybern import reasons
from kybern.api.syntax import names
from kybern.formatting import sentence
from kybern.pb.deviceplugin import device_plugin_pb2 as pb
from kybern.pb.deviceplugin import device_plugin_pb2_grpc as rpc
from kybern.problems import problems
from node.agent.devices.allocation import ContainerEdits
from node.agent.devices.interface import Plugin, PluginError
from node.findings import restart_agent, see_log, warning
from node.volumes.csi_drivers import channel, error_message, sockets_in
from node.volumes.interface import Blocking

log = logging.getLogger(__name__)

VERSION = "v1beta1"
FOLDER = "device-plugins"
SOCKET = "kubelet.sock"
CONNECT_TIMEOUT = 10.0
ADVICE_TIMEOUT = 10.0
CALL_TIMEOUT = 30.0
_RETRY_INTERVAL = 60.0


class SocketPlugin:
    """A plugin behind its socket. Each call connects anew, so none waits for gRPC's back-off after a restart."""

    def __init__(self, endpoint: str, options: pb.DevicePluginOptions) -> None:
        self._endpoint = endpoint
        self._options = options

    async def watch(self) -> AsyncIterator[Mapping[str, bool]]:
        """See `Plugin.watch`."""
        async with _calling(self._endpoint, "ListAndWatch") as stub:
            async for response in stub.ListAndWatch(pb.Empty()):
                yield {device.id: device.health == "Healthy" for device in response.devices}

    async def preferred(self, available: Sequence[str], included: Sequence[str], count: int) -> Sequence[str]:
        """See `Plugin.preferred`."""
        if not self._options.get_preferred_allocation_available:
            return ()
        request = pb.PreferredAllocationRequest()
        request.container_requests.add(
            available_device_ids=available, must_include_device_ids=included, allocation_size=count
        )
        async with _calling(self._endpoint, "GetPreferredAllocation") as stub:
            response = await stub.GetPreferredAllocation(request, timeout=ADVICE_TIMEOUT)
        return list(response.container_responses[0].device_ids) if response.container_responses else ()

    async def allocate(self, ids: Sequence[str]) -> ContainerEdits:
        """See `Plugin.allocate`."""
        request = pb.AllocateRequest(container_requests=[pb.ContainerAllocateRequest(device_ids=ids)])
        async with _calling(self._endpoint, "Allocate") as stub:
            response = await stub.Allocate(request, timeout=CALL_TIMEOUT)
        if not response.container_responses:
            raise PluginError("Allocate: the response names no container")
        answer = response.container_responses[0]
        return ContainerEdits(
            env=dict(answer.envs),
            mounts=tuple((mount.host_path, mount.container_path, mount.read_only) for mount in answer.mounts),
            devices=tuple((node.host_path, node.container_path, node.permissions) for node in answer.devices),
            annotations=dict(answer.annotations),
            cdi_devices=tuple(device.name for device in answer.cdi_devices),
            pre_start=self._options.pre_start_required,
        )

    async def pre_start(self, ids: Sequence[str]) -> None:
        """See `Plugin.pre_start`."""
        if self._options.pre_start_required:
            async with _calling(self._endpoint, "PreStartContainer") as stub:
                await stub.PreStartContainer(pb.PreStartContainerRequest(device_ids=ids), timeout=CALL_TIMEOUT)


@asynccontextmanager
async def _calling(endpoint: str, method: str) -> AsyncIterator[rpc.DevicePluginAsyncStub]:
    try:
        async with channel(endpoint) as connection:
            yield rpc.DevicePluginStub(connection)
    except grpc.aio.AioRpcError as error:
        raise PluginError(f"{method}: {error_message(error)}") from error


def problem_of(resource: str, versions: Sequence[str]) -> str:
    """Why a plugin cannot register; empty if it can. Pure."""
    if VERSION not in versions:
        return f"version: {', '.join(versions)!r} is not supported; the node speaks {VERSION}"
    native = "/" not in resource or "kubernetes.io/" in resource or resource.startswith("requests.")
    if native or names.qualified(f"requests.{resource}"):
        return f"resource_name: {resource!r} must be an extended resource's name, such as example.com/gpu"
    return ""


class PluginServer(rpc.RegistrationServicer):
    """`run` serves the socket; `registered` gets each plugin with the name of its resource."""

    def __init__(self, kubelet_dir: Path, registered: Callable[[str, Plugin], None], blocking: Blocking) -> None:
        self._folder = kubelet_dir / FOLDER
        self._registered = registered
        self._blocking = blocking

    async def run(self) -> None:
        """Serve until cancelled. The node works without the socket, so a failure to listen is only a warning."""
        reported = ""
        while True:
            try:
                await self._blocking(lambda: _prepare(self._folder))
                await self._serve()
            # gRPC raises RuntimeError when it cannot bind.
            except (OSError, RuntimeError) as error:
                if str(error) != reported:
                    reported = str(error)
                    log.warning("device plugins cannot register in %s: %s", self._folder, error)
                cause = f"Device plugins cannot register on the node, in {self._folder}: {sentence(str(error))}."
                problems().report(
                    warning(
                        reasons.DEVICE_PLUGINS_UNSERVED,
                        cause,
                        restart_agent("free the folder, or set kubelet_dir in node.yaml"),
                    )
                )
            await asyncio.sleep(_RETRY_INTERVAL)

    async def _serve(self) -> None:
        server = grpc.aio.server()
        rpc.add_RegistrationServicer_to_server(self, server)
        server.add_insecure_port(f"unix://{self._folder / SOCKET}")
        try:
            await server.start()
            problems().resolve(reasons.DEVICE_PLUGINS_UNSERVED)
            await asyncio.Event().wait()
        finally:
            await server.stop(None)

    @override
    async def Register(self, request: pb.RegisterRequest, context: Any) -> pb.Empty:
        endpoint = self._folder / request.endpoint
        if self._folder in endpoint.parents and ".." not in Path(request.endpoint).parts:
            problem = await self.connect(request.resource_name, str(endpoint), [request.version])
        else:
            problem = f"endpoint: {request.endpoint!r} must name a socket in {self._folder}"
        if problem:
            log.warning("the device plugin for %r is not registered: %s", request.resource_name, problem)
            cause = f"The node refuses the device plugin for {request.resource_name!r}: {sentence(problem)}."
            # A plugin that is refused exits, and comes back after a back-off of up to five minutes.
            problems().report(
                warning(reasons.DEVICE_PLUGIN_REFUSED, cause, see_log("correct the plugin")), after=20, ttl=330
            )
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, problem)
        return pb.Empty()

    async def connect(self, resource: str, endpoint: str, versions: Sequence[str]) -> str:
        """Register the plugin at a socket. Returns why not, if it is refused; an earlier plugin then stays."""
        if problem := problem_of(resource, versions):
            return problem
        try:
            async with _calling(endpoint, "GetDevicePluginOptions") as stub:
                options = await stub.GetDevicePluginOptions(pb.Empty(), timeout=CONNECT_TIMEOUT, wait_for_ready=True)
        except PluginError as error:
            return str(error)
        problems().resolve(reasons.DEVICE_PLUGIN_REFUSED)
        self._registered(resource, SocketPlugin(endpoint, options))
        return ""


def _prepare(folder: Path) -> None:
    """Make the folder, and remove the sockets in it: that tells running plugins to register again."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    folder.mkdir(mode=0o750, exist_ok=True)
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        if probe.connect_ex(str(folder / SOCKET)) == 0:
            raise OSError(f"another program serves {SOCKET}; stop that kubelet, or set kubelet_dir in node.yaml")
    for path in sockets_in(folder):
        if path.parent == folder:
            path.unlink(missing_ok=True)


def remove_folder(kubelet_dir: Path) -> None:
    """Remove the sockets, and the folders if that empties them. Those of another running kubelet stay."""
    folder = kubelet_dir / FOLDER
    if folder.is_dir():
        with suppress(OSError):
            _prepare(folder)
            folder.rmdir()
            kubelet_dir.rmdir()
