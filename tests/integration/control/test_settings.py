"""The controllers' settings: switching them off, and the power-off hook."""

from __future__ import annotations

import asyncio

import pytest

from kybern.api import resources
from kybern.clock import run_virtual
from kybern.config.models import ControllersConfig, PowerOffHook
from master.controllers.main import check_controllers
from master.controllers.nodes import power_off
from tests.integration.control.power_off import HOOKED, Switch
from tests.integration.control.served import ServedWorld, serving
from tests.integration.control.workloads import SETS, create, template
from tests.unit.master.cluster import NAMESPACE, deployment


@pytest.fixture
def switch(monkeypatch: pytest.MonkeyPatch) -> Switch:
    power_switch = Switch()
    monkeypatch.setattr(power_off, "run_hook", power_switch)
    return power_switch


async def stateful_pod(world: ServedWorld) -> str:
    """Start one; returns its node."""
    await create(world, SETS, template=template())
    await world.until(lambda: len(world.ready()) == 1)
    return places(world)[0]


def places(world: ServedWorld) -> list[str]:
    return [p["spec"].get("nodeName") for p in world.client.all(resources.PODS)]


def test_a_disabled_controller_does_nothing() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1", ControllersConfig(disabled=["replicaset-controller"])):
            await world.client.create(resources.DEPLOYMENTS, deployment(), NAMESPACE)
            await asyncio.sleep(30)
            assert world.sets()
            assert not world.pods()

    run_virtual(main())


def test_invalid_settings_are_reported() -> None:
    check_controllers(HOOKED)
    with pytest.raises(ValueError, match=r"no controller 'cron'; there are .*cronjob-controller"):
        check_controllers(ControllersConfig(disabled=["cron"]))
    with pytest.raises(ValueError, match=r"power_off\.command: '/no/such' is not an executable"):
        check_controllers(ControllersConfig(power_off=PowerOffHook(["/no/such"])))


def test_without_a_hook_a_stateful_pod_waits_for_its_node() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            node = await stateful_pod(world)
            world.agents.down.add(node)
            await asyncio.sleep(200)
            assert places(world) == [node]

    run_virtual(main())


def test_stateful_pod_moves_only_after_fencing(switch: Switch) -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1", HOOKED):
            node = await stateful_pod(world)
            switch.failure = "exit code 1: no route to the BMC"
            world.agents.down.add(node)
            await asyncio.sleep(100)
            assert switch.asked == [node, node]
            assert places(world) == [node]
            assert "no route to the BMC" in world.events("PowerOffFailed")[0]
            switch.failure = ""
            await world.until(lambda: len(world.ready()) == 1)
            assert places(world) != [node]
            world.agents.down.clear()
            await world.until(lambda: not any(n["spec"].get("taints") for n in world.client.all(resources.NODES)))
            assert len(switch.asked) == 3

    run_virtual(main())


def test_no_machine_is_fenced_without_need(switch: Switch) -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1", HOOKED):
            node, both = await stateful_pod(world), {"n1", "n2"}
            await world.client.create(resources.DEPLOYMENTS, deployment("stateless"), NAMESPACE)
            # A node without stateful pods; all nodes at once; a node that is back in time, twice.
            for down, seconds in ((both - {node}, 70), (both, 70), ({node}, 35), ({node}, 35)):
                world.agents.down |= down
                await asyncio.sleep(seconds)
                world.agents.down.clear()
                await asyncio.sleep(15)
            assert not switch.asked

    run_virtual(main())


@pytest.mark.parametrize(
    ("command", "seconds", "result"),
    [
        (["sh", "-c", 'test "$0" = n1'], 60, ""),
        (["sh", "-c", 'echo "$0 is still on" >&2; exit 3'], 60, "exit code 3: n1 is still on"),
        (["sh", "-c", "sleep 600"], 0.1, "timed out after 0.1 s"),
        (["/no/such"], 60, "cannot run /no/such: No such file or directory"),
    ],
)
def test_power_off_hook_succeeds_only_with_exit_code_zero(command: list[str], seconds: float, result: str) -> None:
    assert asyncio.run(power_off.run_hook(PowerOffHook(command, timeout=seconds), "n1")) == result
