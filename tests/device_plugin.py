"""A small device plugin, from the specification: it serves, registers, and does both again when its socket goes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
from typing_extensions import override

from kybern.pb.deviceplugin import device_plugin_pb2 as pb
from kybern.pb.deviceplugin import device_plugin_pb2_grpc as rpc
from tests.background import background

RESOURCE = "example.com/gpu"
ENDPOINT = "gpu.sock"


class DevicePlugin(rpc.DevicePluginServicer):
    """Prefers its last devices; `answer` makes the response to Allocate, and `calls` records what was asked."""

    def __init__(self, ids: Sequence[str], answer: Callable[[Sequence[str]], pb.ContainerAllocateResponse]) -> None:
        self.health = dict.fromkeys(ids, "Healthy")
        self.calls: list[tuple[str, list[str]]] = []
        self.registrations = 0
        self.hangs = False
        self._answer = answer

    @override
    async def GetDevicePluginOptions(self, request: pb.Empty, context: Any) -> pb.DevicePluginOptions:
        return pb.DevicePluginOptions(pre_start_required=True, get_preferred_allocation_available=True)

    @override
    async def ListAndWatch(self, request: pb.Empty, context: Any) -> AsyncIterator[pb.ListAndWatchResponse]:
        sent = None
        while True:
            if sent != self.health:
                sent = dict(self.health)
                yield pb.ListAndWatchResponse(devices=[pb.Device(id=name, health=sent[name]) for name in sent])
            await asyncio.sleep(0.05)

    @override
    async def GetPreferredAllocation(
        self, request: pb.PreferredAllocationRequest, context: Any
    ) -> pb.PreferredAllocationResponse:
        response = pb.PreferredAllocationResponse()
        for container in request.container_requests:
            ids = dict.fromkeys((*container.must_include_device_ids, *reversed(container.available_device_ids)))
            response.container_responses.add(device_ids=list(ids)[: container.allocation_size])
        return response

    @override
    async def Allocate(self, request: pb.AllocateRequest, context: Any) -> pb.AllocateResponse:
        if self.hangs:
            await asyncio.Event().wait()
        self.calls += [("Allocate", list(container.device_ids)) for container in request.container_requests]
        return pb.AllocateResponse(container_responses=[self._answer(c.device_ids) for c in request.container_requests])

    @override
    async def PreStartContainer(
        self, request: pb.PreStartContainerRequest, context: Any
    ) -> pb.PreStartContainerResponse:
        self.calls.append(("PreStartContainer", list(request.device_ids)))
        return pb.PreStartContainerResponse()


async def register(folder: Path, **fields: Any) -> None:
    """Call the node's Registration service, as soon as it listens."""
    usual: dict[str, Any] = {"version": "v1beta1", "endpoint": ENDPOINT, "resource_name": RESOURCE}
    request = pb.RegisterRequest(**usual | fields)
    async with grpc.aio.insecure_channel(f"unix://{folder}/kubelet.sock") as channel:
        await rpc.RegistrationStub(channel).Register(request, timeout=60, wait_for_ready=True)


async def _run(plugin: DevicePlugin, folder: Path) -> None:
    while True:
        while not (folder / "kubelet.sock").exists():  # noqa: ASYNC110 - as plugins without inotify do
            await asyncio.sleep(0.05)
        server = grpc.aio.server()
        rpc.add_DevicePluginServicer_to_server(plugin, server)
        server.add_insecure_port(f"unix://{folder / ENDPOINT}")
        try:
            await server.start()
            await register(folder)
            plugin.registrations += 1
            while (folder / ENDPOINT).exists():  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        finally:
            await server.stop(None)


@asynccontextmanager
async def serving(plugin: DevicePlugin, kubelet_dir: Path) -> AsyncIterator[DevicePlugin]:
    """Run the plugin meanwhile."""
    async with background(_run(plugin, kubelet_dir / "device-plugins")):
        yield plugin
