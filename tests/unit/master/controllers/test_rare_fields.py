"""Fields and well-known keys of autoscalers and of nodes in a cloud that no other test sets or looks at."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from kybern.api import resources
from kybern.api.kinds.autoscaling import HORIZONTAL_POD_AUTOSCALERS
from kybern.clock import run_virtual
from kybern.pb.v1 import cloud_pb2 as pb
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.autoscaling.autoscalers import autoscaler, load, status, web


@pytest.mark.parametrize(("tolerance", "desired"), [("0.1", 1), ("0.01", 2)])
def test_an_autoscaler_follows_one_container_within_its_tolerance(tolerance: str, desired: int) -> None:
    async def main() -> None:
        world = World()
        async with world.running():
            await world.client.create(resources.DEPLOYMENTS, web(), NAMESPACE)
            await world.until(lambda: len(world.ready()) == 1)
            loading = asyncio.create_task(load(world, lambda: 0.108))
            source = {"name": "cpu", "container": "c", "target": {"type": "Utilization", "averageUtilization": 50}}
            metrics = [{"type": "ContainerResource", "containerResource": source}]
            document = autoscaler(metrics=metrics, behavior={"scaleUp": {"tolerance": tolerance}})
            await world.client.create(HORIZONTAL_POD_AUTOSCALERS, document, NAMESPACE)
            await world.until(lambda: any("containerResource" in m for m in status(world).get("currentMetrics") or ()))
            loading.cancel()
            seen = status(world)
            assert seen["currentMetrics"][0]["containerResource"]["current"]["averageUtilization"] == 54
            assert (seen["currentReplicas"], seen["desiredReplicas"]) == (1, desired)
            assert all(condition["message"] for condition in seen["conditions"])

    run_virtual(main())


class StoppedMachines:
    """A cloud whose machines are all switched off."""

    async def does(self) -> SimpleNamespace:
        return SimpleNamespace(machines=True, routes=False)

    async def machine(self, *_: object) -> pb.GetMachineResponse:
        return pb.GetMachineResponse(provider_id="test://1", instance_type="small", stopped=True)


def test_a_cloud_initializes_a_node_and_says_when_it_is_switched_off(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        world = World()

        def taints() -> set[str]:
            return {t["key"] for t in (world.client.read(resources.NODES, "new") or {})["spec"].get("taints", ())}

        async with world.running():
            world.add_node(
                "new", taints=[{"key": "node.cloudprovider.kubernetes.io/uninitialized", "effect": "NoSchedule"}]
            )
            await world.until(lambda: not taints())
            labels = (world.client.read(resources.NODES, "new") or {})["metadata"]["labels"]
            assert labels["node.kubernetes.io/instance-type"] == "small"
            world.agents.down.add("new")
            await world.until(lambda: "node.cloudprovider.kubernetes.io/shutdown" in taints())

    monkeypatch.setattr("master.controllers.cloud.nodes.provider_of", lambda *_: StoppedMachines())
    run_virtual(main())
