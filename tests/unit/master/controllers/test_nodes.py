"""Lost nodes, on virtual time: what is given up, when, and what is not."""

from __future__ import annotations

import asyncio
from functools import partial

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.clock import run_virtual
from kybern.config.models import Cluster
from kybern.document import Document
from tests.unit.master.cluster import NAMESPACE, World, deployment, is_ready
from tests.unit.master.controllers.lost_nodes import deployed, patient, taints


def on(world: World, node: str) -> list[Document]:
    return [p for p in world.client.all(resources.PODS) if p["spec"].get("nodeName") == node]


def test_pods_pinned_to_a_lost_node_do_not_pile_up_and_run_when_it_is_back() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=3):
            manifest = deployment(replicas=1)
            manifest["spec"]["template"]["spec"] |= {"nodeName": "n1", "tolerations": patient(1)}
            await world.client.create(resources.DEPLOYMENTS, manifest, NAMESPACE)
            await world.until(lambda: world.rolled_out("web"))
            world.agents.down.add("n1")
            await asyncio.sleep(300)
            assert 2 <= len(on(world, "n1")) <= 10
            world.agents.down.remove("n1")
            await world.until(lambda: len(on(world, "n1")) == len(world.ready()) == 1, within=30)

    run_virtual(main())


def test_pods_of_a_lost_node_are_replaced_and_terminated_when_it_returns() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=3):
            await deployed(world, 6, patient(5))
            await asyncio.sleep(30)
            world.agents.down.add("n1")
            silent = await world.until(lambda: ("unreachable", "NoExecute") in taints(world, "n1"), within=60)
            assert 5 <= silent <= 9
            assert ("unreachable", "NoSchedule") in taints(world, "n1")
            await world.until(lambda: not any(is_ready(p) for p in on(world, "n1")), within=1)
            assert all("deletionTimestamp" not in p["metadata"] for p in on(world, "n1"))
            took = await world.until(lambda: len(world.ready()) == 6)
            assert took < 10
            # They may still run there: the objects stay until the node has confirmed their end.
            await asyncio.sleep(300)
            lost = on(world, "n1")
            assert lost and all(p["metadata"]["deletionTimestamp"] for p in lost)
            assert len(world.ready()) == 6
            world.agents.down.clear()
            await world.until(lambda: not on(world, "n1") and not taints(world, "n1"))
            assert len(world.client.all(resources.PODS)) == 6

    run_virtual(main())


def as_they_come() -> World:
    """A cluster with the default settings; pods without tolerations get the default ones."""
    world = World()
    world.cluster = Cluster()
    return world


def moved(world: World) -> bool:
    return len([p for p in world.ready() if p["spec"]["nodeName"] != "n1"]) == 6


def test_default_settings_reschedule_pods_of_a_lost_node_within_ten_seconds() -> None:
    async def main() -> None:
        for moment in (0.0, 0.7, 1.4, 1.9):  # since the last renewal
            world = as_they_come()
            async with world.running(nodes=3):
                await deployed(world, 6, [])
                await asyncio.sleep(30 + moment)
                world.agents.down.add("n1")
                took = await world.until(partial(moved, world))
                assert took < 10

    run_virtual(main())


def test_node_that_is_slow_for_five_seconds_causes_no_eviction() -> None:
    async def main() -> None:
        for moment in (0.0, 0.7, 1.4, 1.9):
            world = as_they_come()
            async with world.running(nodes=3):
                await deployed(world, 6, [])
                before = {p["metadata"]["uid"] for p in world.pods()}
                await asyncio.sleep(30 + moment)
                world.agents.down.add("n1")
                await asyncio.sleep(5)
                world.agents.down.clear()
                await asyncio.sleep(30)
                assert {p["metadata"]["uid"] for p in world.ready()} == before

    run_virtual(main())


def test_zone_outage_reschedules_pods_to_other_zones() -> None:
    async def main() -> None:
        world = World()
        for number in range(6):
            world.add_node(f"n{number}", labels={"topology.kubernetes.io/zone": "ab"[number % 2]})
        async with world.agents_running(), world.leading():
            await deployed(world, 6, patient(0))
            world.agents.down.update(("n0", "n2", "n4"))
            await world.until(lambda: len(world.ready()) == 6 and not any(on_lost(world)), within=60)

    def on_lost(world: World) -> list[bool]:
        return [is_ready(p) for n in ("n0", "n2", "n4") for p in on(world, n)]

    run_virtual(main())


def test_eviction_honors_toleration_seconds() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=2):
            await deployed(world, 4, patient(None))
            world.agents.down.add("n1")
            await asyncio.sleep(900)
            assert len(on(world, "n1")) == 2
            assert all("deletionTimestamp" not in p["metadata"] for p in on(world, "n1"))

    run_virtual(main())


def test_node_that_recovers_in_time_causes_no_eviction() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=2):
            await deployed(world, 4, patient(30))
            before = {p["metadata"]["uid"] for p in world.pods()}
            world.agents.down.add("n1")
            await world.until(lambda: ("unreachable", "NoExecute") in taints(world, "n1"), within=60)
            await asyncio.sleep(20)
            world.agents.down.clear()
            await asyncio.sleep(120)
            assert {p["metadata"]["uid"] for p in world.ready()} == before
            assert not taints(world, "n1")

    run_virtual(main())


def test_second_outage_resets_toleration_seconds() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=3):
            await deployed(world, 3, patient(30))
            for _ in range(2):
                world.agents.down.add("n1")
                await world.until(lambda: ("unreachable", "NoExecute") in taints(world, "n1"), within=60)
                taken = await world.until(lambda: any(p["metadata"].get("deletionTimestamp") for p in on(world, "n1")))
                assert 29 <= taken <= 32
                world.agents.down.clear()
                await world.until(lambda: not taints(world, "n1") and not on(world, "n1"))
                await world.client.patch(resources.DEPLOYMENTS, "web", {"spec": {"replicas": 0}}, NAMESPACE)
                await world.until(lambda: not world.client.all(resources.PODS))
                await world.client.patch(resources.DEPLOYMENTS, "web", {"spec": {"replicas": 3}}, NAMESPACE)
                await world.until(lambda: len(world.ready()) == 3)

    run_virtual(main())


def test_eviction_timers_are_per_pod_and_taint() -> None:
    async def main() -> None:
        world = World()
        taint = {"key": "maintenance", "value": "soon", "effect": "NoExecute"}
        late = {"key": "late", "effect": "NoExecute"}
        tolerations = [
            {"key": "maintenance", "operator": "Exists", "tolerationSeconds": 60},
            {"key": "late", "operator": "Exists", "tolerationSeconds": 40},
        ]

        async def pod(name: str, **more: str) -> None:
            spec = {"nodeName": "n1", "containers": [{"name": "c", "image": "v1"}], "tolerations": tolerations}
            await world.client.create(resources.PODS, {"metadata": {"name": name}, "spec": spec}, NAMESPACE)

        def going(name: str) -> bool:
            stored_pod = world.client.read(resources.PODS, name, NAMESPACE)
            return stored_pod is None or "deletionTimestamp" in stored_pod["metadata"]

        async with world.running(nodes=2):
            await pod("first")
            await asyncio.sleep(5)
            await world.client.patch(resources.NODES, "n1", {"spec": {"taints": [taint]}})
            await asyncio.sleep(30)
            await pod("second")
            assert 29 <= await world.until(lambda: going("first")) <= 31
            assert 29 <= await world.until(lambda: going("second")) <= 31
            await pod("third")
            await asyncio.sleep(50)
            await world.client.patch(resources.NODES, "n1", {"spec": {"taints": [late]}})
            assert 39 <= await world.until(lambda: going("third")) <= 41

    run_virtual(main())


def test_no_eviction_during_a_full_disruption() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=2):
            await deployed(world, 4, patient(0))
            before = {p["metadata"]["uid"] for p in world.pods()}
            world.agents.down.update(("n1", "n2"))
            await asyncio.sleep(300)
            assert ("unreachable", "NoSchedule") in taints(world, "n2")
            assert all(is_ready(p) for p in world.pods())
            world.agents.down.clear()
            await asyncio.sleep(120)
            assert {p["metadata"]["uid"] for p in world.ready()} == before
            assert not any(taints(world, n) for n in ("n1", "n2"))

    run_virtual(main())


def test_node_still_down_after_full_disruption_is_lost_after_a_full_grace_period() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=3):
            await deployed(world, 6, patient(0))
            world.agents.down.update(("n1", "n2", "n3"))
            await asyncio.sleep(100)
            world.agents.down.difference_update(("n1", "n2"))
            took = await world.until(lambda: len([p for p in world.ready() if p["spec"]["nodeName"] != "n3"]) == 6)
            assert took >= 8

    run_virtual(main())


def test_a_new_leader_gives_every_node_a_full_grace_period() -> None:
    async def main() -> None:
        world = World()
        for name in ("n1", "n2", "n3"):
            world.add_node(name)
        async with world.agents_running():
            async with world.leading():
                await deployed(world, 3, patient(0))
            # Nobody leads, and one node is away in the meantime.
            world.agents.down.add("n1")
            await asyncio.sleep(200)
            before = {p["metadata"]["uid"] for p in world.pods()}
            async with world.leading(seed=2):
                await asyncio.sleep(6)
                assert {p["metadata"]["uid"] for p in world.pods()} == before
                world.agents.down.clear()
                await asyncio.sleep(60)
                assert {p["metadata"]["uid"] for p in world.ready()} == before

    run_virtual(main())


def test_node_evictions_are_rate_limited() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=6):
            await asyncio.sleep(10)
            world.agents.down.update(("n1", "n2"))
            gone: dict[str, float] = {}
            while len(gone) < 2:
                for name in ("n1", "n2"):
                    if ("unreachable", "NoExecute") in taints(world, name):
                        gone.setdefault(name, world.clock.monotonic())
                await asyncio.sleep(0.1)
            first, second = sorted(gone.values())
            assert 9 <= second - first <= 11

    run_virtual(main())


def test_pods_of_a_deleted_node_are_removed_and_replaced() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=2):
            await deployed(world, 4, patient(None))
            world.agents.down.add("n1")
            await world.client.delete(resources.NODES, "n1")
            await world.until(lambda: len(world.ready()) == 4 and not on(world, "n1"))
            assert {p["spec"]["nodeName"] for p in world.ready()} == {"n2"}

    run_virtual(main())


def test_out_of_service_taint_force_deletes_terminating_pods() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=2):
            await deployed(world, 2, patient(0))
            world.agents.down.add("n1")
            await world.until(lambda: any(p["metadata"].get("deletionTimestamp") for p in on(world, "n1")))
            await asyncio.sleep(60)
            assert on(world, "n1")
            stored_node = world.client.read(resources.NODES, "n1")
            assert stored_node is not None
            out = {"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}
            patch = {"spec": {"taints": [*stored_node["spec"]["taints"], out]}}
            await world.client.patch(resources.NODES, "n1", patch)
            await world.until(lambda: not on(world, "n1"))

    run_virtual(main())


def test_cordoned_nodes_are_tainted_and_take_no_pods() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=2):
            await world.client.patch(resources.NODES, "n1", {"spec": {"unschedulable": True}})
            await world.until(lambda: ("unschedulable", "NoSchedule") in taints(world, "n1"))
            await deployed(world, 3, [])
            assert {p["spec"]["nodeName"] for p in world.pods()} == {"n2"}
            await world.client.patch(resources.NODES, "n1", {"spec": {"unschedulable": None}})
            await world.until(lambda: not taints(world, "n1"))

    run_virtual(main())


def test_conflict_with_the_agent_is_retried() -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=2):
            await asyncio.sleep(10)
            world.agents.down.add("n1")
            world.client.fail_next("patch", StatusError(409, "Conflict", "the object has been modified"), times=3)
            await world.until(lambda: ("unreachable", "NoExecute") in taints(world, "n1"), within=60)

    run_virtual(main())
