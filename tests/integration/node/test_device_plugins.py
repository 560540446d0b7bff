"""The device plugin protocol over real sockets."""

from __future__ import annotations

import asyncio
import os
import stat
import tempfile
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc.aio
import pytest
from typing_extensions import override

from kybern.client.fake import FakeClient
from kybern.clock import SystemClock
from kybern.pb.csi import registration_pb2 as registration
from kybern.pb.csi import registration_pb2_grpc
from kybern.pb.deviceplugin import device_plugin_pb2 as pb
from kybern.pb.deviceplugin import device_plugin_pb2_grpc as rpc
from node.agent.devices import plugins
from node.agent.devices.interface import Plugin, PluginError
from node.agent.devices.plugins import PluginServer, remove_folder
from node.volumes.csi_drivers import DriverRegistry
from node.volumes.interface import run_inline
from tests.device_plugin import RESOURCE, DevicePlugin, register, serving
from tests.waiting import eventually_async


class Node:
    def __init__(self, root: Path) -> None:
        self.root, self.folder = root, root / "device-plugins"
        self.plugins: dict[str, Plugin] = {}
        self.server = PluginServer(root, self.plugins.__setitem__, run_inline)

    async def registered(self) -> Plugin:
        await eventually_async(lambda: RESOURCE in self.plugins, "the plugin registers", timeout=60)
        return self.plugins[RESOURCE]


async def end(task: asyncio.Task[None]) -> None:
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    # A socket's path has at most 107 bytes.
    with tempfile.TemporaryDirectory() as root:
        node = Node(Path(root))
        task = asyncio.create_task(node.server.run())
        await eventually_async((node.folder / "kubelet.sock").exists, "the node listens", timeout=60)
        yield node
        await end(task)


def plugin() -> DevicePlugin:
    return DevicePlugin(["a", "b", "c"], lambda ids: pb.ContainerAllocateResponse(envs={"GPUS": ",".join(ids)}))


async def test_every_call_reaches_the_plugin_and_its_death_ends_the_list(node: Node) -> None:
    async with serving(plugin(), node.root) as served:
        client = await node.registered()
        lists = client.watch()
        assert await anext(lists) == {"a": True, "b": True, "c": True}
        served.health["b"] = "Unhealthy"
        assert await anext(lists) == {"a": True, "b": False, "c": True}
        assert await client.preferred(["a", "b", "c"], ["a"], 2) == ["a", "c"]
        edits = await client.allocate(["a", "c"])
        assert (edits.env, edits.pre_start) == ({"GPUS": "a,c"}, True)
        await client.pre_start(["a"])
        assert served.calls == [("Allocate", ["a", "c"]), ("PreStartContainer", ["a"])]
    with pytest.raises(PluginError, match="ListAndWatch"):
        await anext(lists)


async def test_an_allocate_that_hangs_times_out(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plugins, "CALL_TIMEOUT", 0.1)
    async with serving(plugin(), node.root) as served:
        served.hangs = True
        with pytest.raises(PluginError, match=r"Allocate: .*DEADLINE_EXCEEDED"):
            await (await node.registered()).allocate(["a"])


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"version": "v1alpha2"}, "version: 'v1alpha2' is not supported"),
        ({"resource_name": "cpu"}, "resource_name: 'cpu' must be"),
        ({"resource_name": "kubernetes.io/gpu"}, "resource_name"),
        ({"resource_name": "example.com/a b"}, "resource_name"),
        ({"endpoint": "../other.sock"}, "endpoint: '../other.sock' must name a socket in"),
        ({"endpoint": ""}, "endpoint"),
        ({"endpoint": "missing.sock"}, "GetDevicePluginOptions"),
    ],
)
async def test_a_bad_registration_is_refused(
    node: Node, monkeypatch: pytest.MonkeyPatch, fields: dict[str, str], message: str
) -> None:
    monkeypatch.setattr(plugins, "CONNECT_TIMEOUT", 0.1)
    with pytest.raises(grpc.aio.AioRpcError, match=message):
        await register(node.folder, **fields)
    assert not node.plugins


async def test_the_socket_of_another_kubelet_is_left_alone(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    second = Node(node.root)
    task = asyncio.create_task(second.server.run())
    await eventually_async(lambda: "another program serves" in caplog.text, "the warning", timeout=60)
    async with serving(plugin(), node.root):
        await node.registered()
    await end(task)


async def test_a_plugin_registers_by_a_socket_in_plugins_registry(node: Node) -> None:
    class Registration(registration_pb2_grpc.RegistrationServicer):
        @override
        async def GetInfo(self, request: Any, context: Any) -> registration.PluginInfo:
            return registration.PluginInfo(type="DevicePlugin", name=RESOURCE, supported_versions=["v1beta1"])

        @override
        async def NotifyRegistrationStatus(self, request: Any, context: Any) -> registration.RegistrationStatusResponse:
            return registration.RegistrationStatusResponse()

    server = grpc.aio.server()
    registration_pb2_grpc.add_RegistrationServicer_to_server(Registration(), server)
    rpc.add_DevicePluginServicer_to_server(plugin(), server)
    (node.root / "plugins_registry").mkdir()
    server.add_insecure_port(f"unix://{node.root}/plugins_registry/gpu.sock")
    await server.start()
    registry = DriverRegistry(FakeClient(SystemClock()), lambda: ("n1", "uid"), node.root, run_inline)
    registry.device_plugins = node.server.connect
    task = asyncio.create_task(registry.run())
    try:
        assert (await (await node.registered()).allocate(["b"])).env == {"GPUS": "b"}
        assert not registry.registered()
    finally:
        await end(task)
        await server.stop(None)


def test_a_reset_removes_only_our_part_of_the_kubelet_folder(tmp_path: Path) -> None:
    ours, shared = tmp_path / "ours", tmp_path / "shared"
    for folder in (ours / "device-plugins", shared / "device-plugins", shared / "plugins"):
        folder.mkdir(parents=True)
    os.mknod(ours / "device-plugins/kubelet.sock", stat.S_IFSOCK)
    remove_folder(ours)
    remove_folder(shared)
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["plugins", "shared"]
