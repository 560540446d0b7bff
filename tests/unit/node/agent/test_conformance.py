"""What the conformance tests since 1.20 ask of a node, where no other test shows it (tests/behaviours)."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from tests.unit.node.agent.bench import Bench, container, scenario
from tests.unit.node.agent.containers.environments import build
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document
from tests.unit.node.proxy.routing import routes, targets


def test_any_printable_prefix_and_the_hosts_addresses_become_variables() -> None:
    prefixes = ("1-", "$_", "ABC_", "#@!")
    for source in ({"configMapRef": {"name": "c"}}, {"secretRef": {"name": "s"}}):
        variables = build([], envFrom=[{**source, "prefix": prefix} for prefix in prefixes])
        assert [variables[f"{prefix}k"] for prefix in prefixes] == ["v"] * len(prefixes)
    assert build([{"name": "IPS", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIPs"}}}])["IPS"] == "192.168.7.11"


def test_a_grpc_liveness_probe_restarts_only_what_fails(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        probe = {"grpc": {"port": 5000}, "periodSeconds": 2, "failureThreshold": 1}
        node.prober.bad.add("sick")
        node.start()
        node.pod("p", containers=[container(name, livenessProbe=probe) for name in ("well", "sick")])
        await node.until(lambda: node.entry("p", "sick").get("restartCount", 0) >= 2, 240)
        assert "well" in node.prober.asked
        assert node.entry("p", "well")["restartCount"] == 0

    scenario(tmp_path, steps)


def test_the_observed_generation_catches_up_with_many_updates(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p")
        await node.running("p")
        for seconds in range(5000, 4950, -1):
            await node.client.patch(resources.PODS, "p", {"spec": {"activeDeadlineSeconds": seconds}}, "default")
            await asyncio.sleep(0.01)
        await node.until(lambda: node.status("p").get("observedGeneration") == 51)

    scenario(tmp_path, steps)


def test_a_new_spec_alone_does_not_change_the_status_at_once(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p")
        await node.running("p")
        await asyncio.sleep(5)
        await node.client.patch(resources.PODS, "p", {"spec": {"activeDeadlineSeconds": 5000}}, "default")
        assert 0.5 < await node.until(lambda: node.status("p").get("observedGeneration") == 2) < 2

    scenario(tmp_path, steps)


def sized(name: str, cpu: str, memory: int) -> dict[str, Any]:
    amounts = {"cpu": cpu, "memory": f"{memory}Mi"}
    return container(name, resources={"requests": amounts, "limits": amounts})


@pytest.mark.parametrize(
    "after",
    [[(30, 40), (30, 40), (15, 25)], [(25, 35), (10, 20), (10, 20)], [(30, 30), (10, 40), (30, 40)]],
    ids=["increase", "decrease", "mixed"],
)
def test_three_containers_are_resized_in_place(tmp_path: Path, after: list[tuple[int, int]]) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", containers=[sized(name, "20m", 30) for name in "abc"])
        await node.running("p")
        before = {c.name: c.id for c in await node.containers("p")}
        desired = [sized(name, f"{cpu}m", memory) for name, (cpu, memory) in zip("abc", after, strict=True)]
        await node.client.patch(resources.PODS, "p", {"spec": {"containers": desired}}, "default")
        await node.until(lambda: all(node.entry("p", c["name"]).get("resources") == c["resources"] for c in desired))
        assert {c.name: c.id for c in await node.containers("p")} == before
        limits = [node.runtime.config(before[name]).limits for name in "abc"]
        assert [(x.cpu_quota_us // 100, x.memory_bytes >> 20) for x in limits] == after

    scenario(tmp_path, steps)


def test_an_image_volume_is_pulled_with_the_policy_always(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await node.runtime.pull_image("model:1")
        node.runtime.calls.clear()
        node.start()
        node.pod(
            "p",
            containers=[container(volumeMounts=[{"name": "v", "mountPath": "/v"}])],
            volumes=[{"name": "v", "image": {"reference": "model:1", "pullPolicy": "Always"}}],
        )
        await node.running("p")
        assert any(call == "pull_image" and "model:1" in about for call, about in node.runtime.calls)
        (running,) = await node.containers("p")
        (mount,) = (m for m in node.runtime.config(running.id).mounts if m.container_path == "/v")
        assert "model:1" in (mount.host_path / "reference").read_text()

    scenario(tmp_path, steps)


def test_each_port_of_a_service_may_have_a_slice_of_its_own() -> None:
    service = service_document(ports=[{"port": 80, "name": "a"}, {"port": 81, "name": "b"}])
    one = slice_document([endpoint("10.244.1.5")], name="one", ports=[{"port": 8090, "name": "a"}])
    two = slice_document([endpoint("10.244.1.6")], name="two", ports=[{"port": 9090, "name": "b"}])
    routed = {route.port: targets(route.endpoints) for route in routes(service, one, two)}
    assert routed == {80: ["10.244.1.5:8090"], 81: ["10.244.1.6:9090"]}


def test_burstable_containers_get_requests_and_limits_in_place(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", containers=[container("a"), container("b", resources={"requests": {"cpu": "10m"}})])
        await node.running("p")
        before = {c.name: c.id for c in await node.containers("p")}
        desired = [
            container("a", resources={"requests": {"cpu": "20m", "memory": "20Mi"}}),
            container("b", resources={"requests": {"cpu": "10m"}, "limits": {"cpu": "30m"}}),
        ]
        await node.client.patch(resources.PODS, "p", {"spec": {"containers": desired}}, "default")
        await node.until(lambda: all(node.entry("p", c["name"]).get("resources") == c["resources"] for c in desired))
        assert {c.name: c.id for c in await node.containers("p")} == before
        assert node.runtime.config(before["b"]).limits.cpu_quota_us == 3000

    scenario(tmp_path, steps)
