"""The Node object, the Lease, and what else a node does by itself, on virtual time."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from kybern import struct
from kybern.api import resources
from kybern.api.errors import unavailable
from kybern.api.records.nodes import node_leases
from kybern.api.types import Condition, Lease, decode
from kybern.client import kinds
from kybern.client.fake import FakeClient
from kybern.client.informer import Informer
from kybern.clock import run_virtual
from kybern.config.models import Cluster
from kybern.config.rules.thresholds import NODE_DISK
from node.agent.eviction.manager import SignalObservation
from node.agent.images.gc import items_of
from node.agent.nodestatus.machine_info import Capacity, Pressure, os_image
from node.agent.nodestatus.status import NodeHealth, conditions_of, resources_of
from node.disk import policy
from node.disk.policy import Amount, Levels
from node.network.fake import UnwiredPodNetwork
from node.network.interface import NetworkError
from node.runtime.interface import Image
from tests.unit.node.agent.bench import Bench, scenario

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def stored(node: Bench) -> dict[str, Any]:
    stored_node = node.client.read(resources.NODES, "n1")
    assert stored_node is not None
    return stored_node


def ready(node: Bench) -> str:
    stored_node = node.client.read(resources.NODES, "n1") or {}
    conditions = stored_node.get("status", {}).get("conditions", ())
    return next((str(c["status"]) for c in conditions if c["type"] == "Ready"), "")


def test_a_node_registers(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        agent = node.start()
        await asyncio.wait_for(agent.ready(), 5)
        await node.until(lambda: ready(node) == "True")
        stored_node = stored(node)
        labels = stored_node["metadata"]["labels"]
        assert (labels["kubernetes.io/hostname"], labels["kubernetes.io/os"], labels["disk"]) == ("n1", "linux", "ssd")
        status = stored_node["status"]
        assert {a["type"]: a["address"] for a in status["addresses"]} == {
            "InternalIP": "192.168.7.11",
            "Hostname": "n1",
        }
        assert status["daemonEndpoints"] == {"kubeletEndpoint": {"Port": 10250}}
        assert len(status["nodeInfo"]) == 10
        assert status["nodeInfo"]["containerRuntimeVersion"] == "fake://1.0"
        assert status["capacity"]["pods"] == "110"
        assert {c["type"] for c in status["conditions"]} == {
            "Ready",
            "MemoryPressure",
            "DiskPressure",
            "PIDPressure",
            "NetworkUnavailable",
        }

    scenario(tmp_path, steps, labels={"disk": "ssd"})


def test_a_known_node_gets_its_labels_and_keeps_those_of_others(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        theirs = {
            "metadata": {"name": "n1", "labels": {"theirs": "x", "disk": "hdd"}},
            "spec": {"podCIDR": "10.1.0.0/24"},
        }
        node.client.put(resources.NODES, theirs)
        node.start()
        await node.until(lambda: "conditions" in stored(node).get("status", {}))
        stored_node = stored(node)
        assert stored_node["metadata"]["labels"]["theirs"] == "x"
        assert stored_node["metadata"]["labels"]["disk"] == "ssd"
        assert stored_node["spec"]["podCIDR"] == "10.1.0.0/24"

    scenario(tmp_path, steps, labels={"disk": "ssd"})


def test_the_lease_is_renewed_whatever_happens(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        agent = node.start()
        await agent.registration.registered.wait()

        async def hang() -> None:
            await asyncio.Event().wait()

        node.runtime.version = hang  # type: ignore[assignment,method-assign]
        node.runtime.lose()
        await asyncio.sleep(20)
        for _ in range(10):
            lease = node.client.read(resources.LEASES, "n1", "kube-node-lease")
            assert lease is not None
            renewed = datetime.fromisoformat(lease["spec"]["renewTime"])
            assert (node.clock.now() - renewed).total_seconds() <= 2.1
            assert lease["spec"]["leaseDurationSeconds"] == 8
            await asyncio.sleep(7)

    scenario(tmp_path, steps)


def test_status_is_written_when_it_changes_and_every_five_minutes(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        await node.until(lambda: ready(node) == "True")
        await asyncio.sleep(15)
        node.client.calls.clear()
        await asyncio.sleep(1000)
        writes = [c for c in node.client.calls if c.resource == resources.NODES]
        assert len(writes) == 3

    scenario(tmp_path, steps)


def test_node_marked_lost_reports_ready_at_once(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        await node.until(lambda: ready(node) == "True")
        await asyncio.sleep(15)
        conditions = [{**c, "status": "Unknown"} for c in stored(node)["status"]["conditions"]]
        patch = {"status": {"conditions": conditions}}
        await node.client.patch(resources.NODES, "n1", patch, subresource="status")
        assert await node.until(lambda: ready(node) == "True") < 1

    scenario(tmp_path, steps)


def test_a_node_registers_when_the_api_comes_later(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.client.fail_next("*", unavailable("not yet"), times=30)
        node.start()
        await node.until(lambda: node.client.read(resources.NODES, "n1") is not None, 60)

    scenario(tmp_path, steps)


FINE = Pressure(2**33, 2**36, 2**37, 100, 32768)


@pytest.mark.parametrize(
    ("health", "pressure", "expected"),
    [
        (NodeHealth(), FINE, {}),
        (NodeHealth("no runtime"), FINE, {"Ready": "ContainerRuntimeNotReady"}),
        (NodeHealth("", "no range"), FINE, {"Ready": "NetworkNotReady", "NetworkUnavailable": "NetworkNotReady"}),
        (NodeHealth(), replace(FINE, memory_available=2**20), {"MemoryPressure": "NodeHasInsufficientMemory"}),
        (NodeHealth(), replace(FINE, disk_available=2**30), {"DiskPressure": "NodeHasInsufficientDisk"}),
        (NodeHealth(), replace(FINE, processes=32000), {"PIDPressure": "NodeHasInsufficientPID"}),
    ],
)
def test_conditions(health: NodeHealth, pressure: Pressure, expected: dict[str, str]) -> None:
    good = {"Ready": "True"}
    conditions = conditions_of(health, pressure, (), NOW)
    wrong = {c["type"]: c["reason"] for c in conditions if c["status"] != good.get(c["type"], "False")}
    assert wrong == expected


def test_transitions_keep_their_time() -> None:
    before = [Condition("Ready", "True", last_transition_time=NOW - timedelta(days=1))]
    conditions = {c["type"]: c for c in conditions_of(NodeHealth(), FINE, before, NOW)}
    assert conditions["Ready"]["lastTransitionTime"] == "2025-12-31T00:00:00Z"
    assert conditions["Ready"]["lastHeartbeatTime"] == "2026-01-01T00:00:00Z"
    assert conditions["DiskPressure"]["lastTransitionTime"] == "2026-01-01T00:00:00Z"


def test_allocatable_excludes_reserved_resources_and_eviction_thresholds(tmp_path: Path) -> None:
    config = Bench(tmp_path, reserved={"cpu": "250m", "memory": "1Gi"}).config
    capacity, allocatable = resources_of(config, Capacity(4000, 8 * 2**30, 2**40))
    assert (capacity["cpu"], allocatable["cpu"]) == ("4", "3750m")
    assert (capacity["memory"], allocatable["memory"]) == (f"{8 * 2**20}Ki", f"{7 * 2**20 - 100 * 1024}Ki")
    assert (allocatable["ephemeral-storage"], allocatable["pods"]) == (f"{2**30 * 9 // 10}Ki", "110")


@pytest.mark.parametrize(
    ("max_pods", "cluster", "allocatable"),
    [
        (253, Cluster(), "253"),
        (500, Cluster(), "253"),
        (500, Cluster(node_cidr_bits=22), "500"),
        (110, Cluster(node_cidr_bits=29), "5"),
        (500, Cluster(pod_transport="cni"), "500"),
    ],
)
def test_a_node_offers_no_more_pods_than_it_has_addresses(
    tmp_path: Path, max_pods: int, cluster: Cluster, allocatable: str
) -> None:
    config = struct.replace(Bench(tmp_path, max_pods=max_pods).config, cluster=cluster)
    amounts = resources_of(config, Capacity(4000, 8 * 2**30, 2**40))
    assert [each["pods"] for each in amounts] == [str(max_pods), allocatable]


def test_os_image() -> None:
    assert os_image('NAME="x"\nPRETTY_NAME="Debian GNU/Linux 12"\n') == "Debian GNU/Linux 12"
    assert os_image("") == "Linux"


# --- images


def image(name: str, size: int = 10) -> Image:
    return Image(name, (name,), (), size)


def test_image_gc_removes_the_least_recently_used_first() -> None:
    ages = {"a": 10, "b": 30, "c": 20, "new": 1}
    seen = {name: NOW - timedelta(minutes=minutes) for name, minutes in ages.items()}
    every = [image(name) for name in ages]

    def chosen(to_free: int) -> list[str]:
        goal = Amount(to_free)
        return [item.key for item in policy.decide(Amount(), Levels(goal, goal, goal), items_of(every, seen, NOW))]

    assert chosen(0) == []
    assert chosen(10) == ["b"]
    assert chosen(11) == ["b", "c"]
    assert chosen(1000) == ["b", "c", "a"]


def test_images_go_only_from_a_disk_that_is_short(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        # The record cannot be written, as on a full disk.
        (tmp_path / "own-images.json").mkdir()
        node.runtime.add_image("pushed.kybern.invalid/docker.io/library/old:1")
        node.start()
        for free, images in ((17, 1), (16, 0)):
            node.measure.left[NODE_DISK] = SignalObservation(free, 100)
            await asyncio.sleep(150)
            assert len(await node.runtime.images()) == images

    scenario(tmp_path, steps)


# --- network without wires


def test_unwired_pod_network_allocates_ips_from_the_pod_cidr() -> None:
    async def main() -> None:
        client = FakeClient()
        nodes = Informer(client, kinds.NODES)
        informer = asyncio.create_task(nodes.run())
        network = UnwiredPodNetwork("n1", nodes)
        with pytest.raises(NetworkError, match="no pod range yet"):
            await network.attach("s1", Path("/ns"))
        client.put(resources.NODES, {"metadata": {"name": "n2"}, "spec": {"podCIDR": "10.244.9.0/24"}})
        client.put(resources.NODES, {"metadata": {"name": "n1"}, "spec": {"podCIDR": "10.244.3.0/29"}})
        await network.ready()
        first = await network.attach("s1", Path("/ns"))
        assert await network.attach("s1", Path("/ns")) == first
        others = [await network.attach(f"x{n}", Path("/ns")) for n in range(4)]
        assert len({first, *others}) == 5
        with pytest.raises(NetworkError, match="no address is free"):
            await network.attach("y", Path("/ns"))
        await network.detach("s1")
        assert await network.attach("y", Path("/ns")) == first
        assert len(await network.addresses()) == 5
        informer.cancel()

    run_virtual(main())


@pytest.mark.parametrize(("restarting", "seconds"), [(False, 60), (True, 300)])
def test_the_lease_is_extended_until_the_next_agent_has_started(tmp_path: Path, restarting: bool, seconds: int) -> None:
    async def steps(node: Bench) -> None:
        async def duration() -> int:
            await asyncio.sleep(15)
            return int(node.client.all(resources.LEASES)[0]["spec"]["leaseDurationSeconds"])

        agent = node.start()
        usual = await duration()
        await agent.extend_lease(restarting=restarting)
        await node.stop()
        node.runtime.lose()
        node.start()
        assert await duration() == seconds
        node.runtime.restore()
        assert await duration() == usual

    scenario(tmp_path, steps)


def test_an_agent_that_dies_while_it_starts_has_the_usual_grace_period(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        def lease() -> Lease:
            return decode(json.dumps(node.client.all(resources.LEASES)[0]).encode(), Lease)

        node.start()
        await asyncio.sleep(15)
        await node.stop()
        # As beside heartbeats.
        renewed = node.client.all(resources.LEASES)[0]["spec"]["renewTime"]
        annotations = {node_leases.GRACE_PERIOD: node_leases.annotation(8, renewed)}
        patch = {"metadata": {"annotations": annotations}, "spec": {"leaseDurationSeconds": 480}}
        await node.client.patch(resources.LEASES, "n1", patch, "kube-node-lease")
        before = lease()
        node.runtime.lose()
        node.start()
        await asyncio.sleep(15)
        assert lease().spec.renew_time != before.spec.renew_time
        assert node_leases.grace_period(lease()) == 8

    scenario(tmp_path, steps)
