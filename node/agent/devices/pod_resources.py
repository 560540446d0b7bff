"""Serves `pod-resources/kubelet.sock`, where GPU exporters and network plugins ask which container has which device."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
from typing_extensions import override

from kybern.api.types import Pod
from kybern.pb.podresources import pod_resources_pb2 as pb
from kybern.pb.podresources import pod_resources_pb2_grpc as rpc
from node.agent.devices.manager import DeviceManager
from node.agent.state.model import is_sidecar
from node.volumes.interface import Blocking

log = logging.getLogger(__name__)

FOLDER = "pod-resources"
SOCKET = "kubelet.sock"
_RETRY_INTERVAL = 60.0


class PodResourcesServer(rpc.PodResourcesListerServicer):
    """`run` serves the socket; `pods` gives those that have not ended."""

    def __init__(
        self, kubelet_dir: Path, devices: DeviceManager, pods: Callable[[], Iterable[Pod]], blocking: Blocking
    ) -> None:
        self._folder = kubelet_dir / FOLDER
        self._devices = devices
        self._pods = pods
        self._blocking = blocking

    async def run(self) -> None:
        """Serve until cancelled. The node works without the socket, so a failure to listen is only logged."""
        while True:
            server = grpc.aio.server()
            rpc.add_PodResourcesListerServicer_to_server(self, server)
            try:
                await self._blocking(lambda: _prepare(self._folder))
                server.add_insecure_port(f"unix://{self._folder / SOCKET}")
                await server.start()
                await asyncio.Event().wait()
            # gRPC raises RuntimeError when it cannot bind.
            except (OSError, RuntimeError) as error:
                log.info("cannot serve %s: %s", self._folder / SOCKET, error)
            finally:
                await server.stop(None)
            await asyncio.sleep(_RETRY_INTERVAL)

    @override
    async def List(self, request: pb.ListPodResourcesRequest, context: Any) -> pb.ListPodResourcesResponse:
        return pb.ListPodResourcesResponse(pod_resources=map(self._resources_of, self._pods()))

    @override
    async def Get(self, request: pb.GetPodResourcesRequest, context: Any) -> pb.GetPodResourcesResponse:
        namespace, name = request.pod_namespace, request.pod_name
        pods = [pod for pod in self._pods() if (pod.namespace, pod.name) == (namespace, name)]
        if not pods:
            await context.abort(grpc.StatusCode.NOT_FOUND, f"pod {name} in namespace {namespace} not found")
        return pb.GetPodResourcesResponse(pod_resources=self._resources_of(pods[0]))

    @override
    async def GetAllocatableResources(
        self, request: pb.AllocatableResourcesRequest, context: Any
    ) -> pb.AllocatableResourcesResponse:
        healthy = self._devices.healthy().items()
        devices = (pb.ContainerDevices(resource_name=name, device_ids=sorted(ids)) for name, ids in healthy if ids)
        return pb.AllocatableResourcesResponse(devices=devices)

    def _resources_of(self, pod: Pod) -> pb.PodResources:
        resources, held = pb.PodResources(name=pod.name, namespace=pod.namespace), self._devices.held_by(pod.uid)
        for spec in (*filter(is_sidecar, pod.spec.init_containers), *pod.spec.containers):
            own = (allocation for allocation in held if allocation.container == spec.name)
            devices = (pb.ContainerDevices(resource_name=each.resource, device_ids=each.ids) for each in own)
            resources.containers.add(name=spec.name, devices=devices)
        return resources


def _prepare(folder: Path) -> None:
    """Make the folder, which keeps other users out, and remove a socket that nobody serves."""
    folder.mkdir(mode=0o750, parents=True, exist_ok=True)
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        if probe.connect_ex(str(folder / SOCKET)) == 0:
            raise OSError("another program serves it")
    (folder / SOCKET).unlink(missing_ok=True)


def remove_folder(kubelet_dir: Path) -> None:
    """Remove the socket and its folder, unless another kubelet serves it."""
    if (folder := kubelet_dir / FOLDER).is_dir():
        with suppress(OSError):
            _prepare(folder)
            folder.rmdir()
