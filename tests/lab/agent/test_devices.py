"""A device plugin's devices as real containers see them."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path

import pytest

from kybern.api import resources
from kybern.pb.deviceplugin import device_plugin_pb2 as pb
from kybern.pb.podresources import pod_resources_pb2 as resources_pb
from kybern.pb.podresources.pod_resources_pb2_grpc import PodResourcesListerStub
from node.runtime import cdi
from node.volumes.csi_drivers import channel
from tests.device_plugin import RESOURCE, DevicePlugin, serving
from tests.lab.agent.conftest import WAIT, Node, shell

# Minor numbers 5 and 7.
DEVICES = {"a": "/dev/zero", "b": "/dev/full"}
LOOK = "echo $GPU $CDI $(stat -c %T /dev/gpu /dev/cdi) $(cat /driver/version /cdi/version); touch /cdi/x /driver/x"


async def test_devices_reach_containers_directly_and_by_cdi_and_survive_the_agent(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = tmp_path / "driver"
    driver.mkdir()
    (driver / "version").write_text("v1\n")
    devices = [
        {
            "name": name,
            "containerEdits": {"env": [f"CDI={name}"], "deviceNodes": [{"path": "/dev/cdi", "hostPath": at}]},
        }
        for name, at in DEVICES.items()
    ]
    shared = {"mounts": [{"hostPath": str(driver), "containerPath": "/cdi", "options": ["ro", "bind"]}]}
    (driver / "gpu.json").write_text(json.dumps({"kind": RESOURCE, "devices": devices, "containerEdits": shared}))
    monkeypatch.setattr(cdi, "SPEC_DIRECTORIES", (driver,))

    def answer(ids: Sequence[str]) -> pb.ContainerAllocateResponse:
        return pb.ContainerAllocateResponse(
            envs={"GPU": ids[0]},
            mounts=[pb.Mount(host_path=str(driver), container_path="/driver", read_only=True)],
            devices=[pb.DeviceSpec(host_path=DEVICES[ids[0]], container_path="/dev/gpu", permissions="rw")],
            cdi_devices=[pb.CDIDevice(name=f"{RESOURCE}={ids[0]}")],
        )

    async def look(name: str) -> str:
        await node.until(
            lambda: any(n["status"]["allocatable"].get(RESOURCE) == "2" for n in node.client.all(resources.NODES))
        )
        node.pod(name, shell(WAIT, resources={"limits": {RESOURCE: "1"}, "requests": {RESOURCE: "1"}}))
        await node.running(name)
        return await node.says(name, f"{LOOK} 2>/dev/null")

    async with serving(DevicePlugin(list(DEVICES), answer), node.config.kubelet_dir) as plugin:
        node.start()
        assert await look("first") == "b b 7 7 v1 v1"
        await node.kill()
        node.start()
        await node.until(lambda: plugin.registrations == 2)
        assert await look("second") == "a a 5 5 v1 v1"
        assert plugin.calls == [(call, [name]) for name in "ba" for call in ("Allocate", "PreStartContainer")]
        assert not (driver / "x").exists()
        async with channel(str(node.config.kubelet_dir / "pod-resources/kubelet.sock")) as connection:
            stub = PodResourcesListerStub(connection)
            pods = (await stub.List(resources_pb.ListPodResourcesRequest())).pod_resources
            held = {p.name: [(d.resource_name, *d.device_ids) for d in p.containers[0].devices] for p in pods}
            assert held == {"first": [(RESOURCE, "b")], "second": [(RESOURCE, "a")]}
            one = await stub.Get(resources_pb.GetPodResourcesRequest(pod_name="first", pod_namespace="default"))
            assert one.pod_resources.containers[0].devices[0].device_ids == ["b"]
            (offered,) = (await stub.GetAllocatableResources(resources_pb.AllocatableResourcesRequest())).devices
            assert offered.device_ids == ["a", "b"]
