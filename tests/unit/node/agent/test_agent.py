"""Scenarios of the whole agent on virtual time."""

from __future__ import annotations

import asyncio
import itertools
from pathlib import Path

import pytest

from kybern.api import resources
from kybern.api.errors import unavailable
from node.agent.network_gate import NetworkGate
from node.network.interface import NetworkError
from node.runtime.interface import ContainerState
from tests.unit.node.agent.bench import Bench, container, pod, scenario


def test_a_pod_is_started_and_its_status_says_so(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("web")
        await node.running("web")
        status = node.status("web")
        assert status["podIP"] == "10.244.0.2"
        assert status["podIPs"] == [{"ip": "10.244.0.2"}]
        assert (status["hostIP"], status["qosClass"]) == ("192.168.7.11", "BestEffort")
        assert {c["type"]: c["status"] for c in status["conditions"]} == {
            "PodReadyToStartContainers": "True",
            "Initialized": "True",
            "Ready": "True",
            "ContainersReady": "True",
            "PodScheduled": "True",
        }
        entry = node.entry("web")
        assert entry["ready"]
        assert entry["started"]
        assert entry["restartCount"] == 0
        assert entry["containerID"].startswith("fake://")
        assert "running" in entry["state"]
        await asyncio.sleep(1)
        assert node.reasons("web") == ["Pulling", "Pulled", "Created", "Started"]

    scenario(tmp_path, steps)


def test_a_deleted_pod_gets_its_grace_period_and_then_its_object_goes(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("deaf", containers=[container(command=["sh", "-c", "trap '' TERM; httpd"])])
        await node.running("deaf")
        await node.client.delete(resources.PODS, "deaf", "default")
        await asyncio.sleep(29)
        assert node.exists("deaf")
        assert await node.containers("deaf")
        took = 29 + await node.until(lambda: not node.exists("deaf"))
        assert 30 <= took < 32
        await asyncio.sleep(1)
        assert not await node.containers("deaf", running=False)
        assert not await node.runtime.sandboxes()
        assert not await node.network.addresses()
        assert not list((tmp_path / "pods").iterdir())
        assert "Killing" in node.reasons("deaf")

    scenario(tmp_path, steps)


def test_a_shorter_grace_period_takes_the_place_of_a_longer_one(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("deaf", containers=[container(command=["sh", "-c", "trap '' TERM; httpd"])])
        await node.running("deaf")
        await node.client.delete(resources.PODS, "deaf", "default")
        await asyncio.sleep(1)
        await node.client.delete(resources.PODS, "deaf", "default", grace_seconds=5)
        took = await node.until(lambda: not node.exists("deaf"))
        assert 5 <= took < 7

    scenario(tmp_path, steps)


def test_crash_loop_backoff(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("bad", containers=[container(command=["false"])])
        starts: list[float] = []
        loop = asyncio.get_running_loop()
        seen_ids: set[str] = set()
        while loop.time() < 1300:
            for one in await node.runtime.containers():
                if one.id not in seen_ids and one.started_at is not None:
                    seen_ids.add(one.id)
                    starts.append(loop.time())
            await asyncio.sleep(0.1)
        waits = [round(b - a) for a, b in itertools.pairwise(starts)]
        assert waits[:7] == [0, 10, 20, 40, 80, 160, 300]
        waiting = node.entry("bad")["state"]["waiting"]
        assert waiting["reason"] == "CrashLoopBackOff"
        assert waiting["message"].startswith("back-off 5m0s restarting failed container=main pod=bad_default(")
        assert node.entry("bad")["lastState"]["terminated"]["exitCode"] == 1
        assert node.entry("bad")["restartCount"] == len(starts) - 1
        assert node.status("bad")["phase"] == "Running"
        # Of the attempts only the last two are kept.
        assert len(await node.containers("bad", running=False)) == 2

    scenario(tmp_path, steps)


def test_an_agent_that_restarts_adopts_what_runs(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("web", containers=[container(readinessProbe={"tcpSocket": {"port": 80}})])
        node.pod("once", containers=[container(command=["sleep", "5"])], restartPolicy="Never")
        await node.running("web", "once")
        await node.until(lambda: node.condition("web", "Ready")["status"] == "True")
        before = await node.containers("web")
        await node.stop()
        await asyncio.sleep(60)
        node.runtime.calls.clear()
        node.client.calls.clear()
        node.start()
        await node.until(lambda: node.status("once")["phase"] == "Succeeded")
        await asyncio.sleep(60)
        assert await node.containers("web") == before
        done = {name for name, _ in node.runtime.calls}
        assert not done & {"run_sandbox", "create_container", "start_container", "stop_container"}
        # A pod that serves is not declared unready only because its agent was away.
        statuses = [c.body for c in node.client.calls if c.subresource == "status" and c.key.name == "web"]
        assert all(e["ready"] for s in statuses for e in s["status"]["containerStatuses"])

    scenario(tmp_path, steps)


def test_an_agent_that_dies_in_the_middle_of_a_start_goes_on_with_it(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        for moment in range(1, 25):
            node.start()
            node.pod(f"p{moment}", initContainers=[container("init", ["true"])])
            await asyncio.sleep(moment * 0.02)
            await node.stop()
        node.start()
        names = [f"p{moment}" for moment in range(1, 25)]
        await node.running(*names)
        assert len(await node.containers()) == len(names)
        assert len(await node.runtime.sandboxes()) == len(names)
        assert all(node.entry(name)["restartCount"] == 0 for name in names)

    scenario(tmp_path, steps)


def test_pods_keep_running_and_restarting_during_an_api_outage(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("web")
        node.pod("victim")
        await node.running("web", "victim")
        node.client.fail_next("*", unavailable("cut off"), times=100_000)
        node.client.break_watches()
        await asyncio.sleep(30)
        (first,) = await node.containers("web")
        node.runtime.finish(first.id, 3)
        await asyncio.sleep(30)
        (second,) = await node.containers("web")
        assert second.attempt == 1
        # Meanwhile one of them is deleted, and nobody can tell the agent.
        node.client._failures.clear()
        await node.client.delete(resources.PODS, "victim", "default", grace_seconds=0)
        await node.until(lambda: node.entry("web").get("restartCount") == 1)
        await asyncio.sleep(20)
        assert not await node.containers("victim", running=False)
        assert await node.containers("web") == [second]

    scenario(tmp_path, steps)


def test_orphaned_containers_are_removed_after_the_informer_syncs(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("old")
        node.pod("kept")
        await node.running("old", "kept")
        await node.stop()
        await node.client.delete(resources.PODS, "old", "default", grace_seconds=0)
        node.client.fail_next("list", unavailable("cut off"), times=50)
        node.start()
        await asyncio.sleep(5)
        assert len(await node.containers()) == 2
        node.client._failures.clear()
        await asyncio.sleep(60)
        assert [c.pod.name for c in await node.containers(running=False)] == ["kept"]
        assert len(list((tmp_path / "pods").iterdir())) == 1

    scenario(tmp_path, steps)


def test_runtime_outage_and_recovery(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("web")
        await node.running("web")

        def ready() -> str:
            stored_node = node.client.read(resources.NODES, "n1")
            assert stored_node is not None
            return str(next(c["status"] for c in stored_node["status"]["conditions"] if c["type"] == "Ready"))

        assert ready() == "True"
        before = await node.containers("web")
        node.runtime.lose()
        await node.until(lambda: ready() == "False")
        await asyncio.sleep(60)
        node.runtime.restore()
        await node.until(lambda: ready() == "True")
        await asyncio.sleep(30)
        assert await node.containers("web") == before
        node.runtime.lose()
        await asyncio.sleep(30)
        node.runtime.restore(kill=True)
        await node.until(lambda: node.entry("web")["restartCount"] == 1, 60)
        await node.until(lambda: node.condition("web", "Ready")["status"] == "True", 60)
        assert len(await node.containers("web")) == 1

    scenario(tmp_path, steps)


def test_recreated_pod_starts_only_after_its_predecessor_terminates(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("db-0", containers=[container(command=["sh", "-c", "trap '' TERM; httpd"])])
        await node.running("db-0")
        await node.client.delete(resources.PODS, "db-0", "default", grace_seconds=0)
        node.client.put(resources.PODS, pod("db-0", uid="second"))
        most = 0
        for _ in range(1000):
            most = max(most, len(await node.containers("db-0")))
            await asyncio.sleep(0.02)
        assert most == 1
        await node.running("db-0")
        (only,) = await node.containers("db-0")
        assert only.pod.uid == "second"

    scenario(tmp_path, steps)


def test_force_deleted_pod_is_stopped(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("web")
        await node.running("web")
        await node.client.delete(resources.PODS, "web", "default", grace_seconds=0)
        await asyncio.sleep(5)
        assert not await node.containers("web", running=False)
        assert node.agent is not None
        assert len(node.agent.workers) == 0

    scenario(tmp_path, steps)


def test_parallel_starts_are_limited(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.runtime._start_seconds = 1.0
        node.start()
        names = [f"p{number}" for number in range(8)]
        for name in names:
            node.pod(name)
        starting = 0
        for _ in range(200):
            containers = await node.runtime.containers()
            starting = max(starting, sum(c.state is ContainerState.CREATED for c in containers))
            await asyncio.sleep(0.05)
        assert starting == 3
        await node.running(*names)

    scenario(tmp_path, steps, parallel_starts=3)


def test_pods_that_come_before_the_network_wait_for_it(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.gate = NetworkGate(ready=False)
        node.start()
        node.pod("early")
        node.pod("host", hostNetwork=True)
        node.pod("leaves")
        await node.running("host")
        await node.client.delete(resources.PODS, "leaves", "default")
        await node.until(lambda: not node.exists("leaves"), 2)
        stored_node = node.client.read(resources.NODES, "n1")
        assert stored_node is not None
        assert {c["status"] for c in stored_node["status"]["conditions"] if c["type"] == "NetworkUnavailable"} == {
            "True"
        }
        node.gate.open()
        assert await node.until(lambda: node.status("early").get("phase") == "Running") < 1
        assert "FailedCreatePodSandBox" not in node.reasons("early")

    scenario(tmp_path, steps)


def test_graceful_node_shutdown(tmp_path: Path) -> None:
    """Those that are always restarted begin again afterwards; work that was cut off has failed."""

    async def steps(node: Bench) -> None:
        agent = node.start()
        node.pod("web")
        node.pod("deaf", containers=[container(command=["sh", "-c", "trap '' TERM; httpd"])])
        node.pod("job", restartPolicy="Never")
        node.pod("dns", priority=2_000_000_000)
        await node.running("web", "deaf", "job", "dns")
        (dns,) = await node.containers("dns")
        (deaf,) = await node.containers("deaf")
        await agent.shut_down(lambda: None)
        ended = {c.id: c.finished_at for c in await node.containers(running=False)}
        assert None not in ended.values()
        assert ended[deaf.id] < ended[dns.id]  # type: ignore[operator]
        await node.until(lambda: node.status("job")["phase"] == "Failed")
        assert node.status("job")["reason"] == "Terminated"
        assert node.condition("web", "Ready")["status"] == "False"
        await node.stop()
        for sandbox in await node.runtime.sandboxes():
            node.runtime.kill_sandbox(sandbox.id)
        node.start()
        await node.until(lambda: node.condition("web", "Ready")["status"] == "True")
        assert node.entry("web")["restartCount"] == 1
        assert node.status("job")["phase"] == "Failed"

    scenario(tmp_path, steps)


@pytest.mark.parametrize("policy", ["Always", "Never"])
@pytest.mark.parametrize(
    ("asked", "critical", "given"), [(5, 0, 5), (120, 0, 120), (900, 0, 180), (900, 10, 170), (900, 900, 120)]
)
def test_a_pod_gets_its_grace_period_at_a_shutdown_up_to_the_limit(tmp_path, policy, asked, critical, given) -> None:
    async def steps(node: Bench) -> None:
        agent, deaf = node.start(), container(command=["sh", "-c", "trap '' TERM; httpd"])
        if critical:
            node.pod("dns", priority=2_000_000_000, terminationGracePeriodSeconds=critical)
        node.pod("db", containers=[deaf], restartPolicy=policy, terminationGracePeriodSeconds=asked)
        await node.running("db")
        begun = asyncio.get_running_loop().time()
        await agent.shut_down(lambda: None)
        assert given <= asyncio.get_running_loop().time() - begun < given + 2
        assert not await node.containers()

    scenario(tmp_path, steps)


def test_an_address_is_not_enough_to_start_while_network_policies_are_not_in_force(tmp_path: Path, monkeypatch) -> None:
    async def stuck(*_) -> None:
        await asyncio.sleep(15)
        raise NetworkError("network policies are not in force")

    async def steps(node: Bench) -> None:
        monkeypatch.setattr(node.network, "admit", stuck)
        node.start()
        node.pod("web")
        await asyncio.sleep(200)
        assert await node.containers() == []
        assert "FailedCreatePodSandBox" in node.reasons("web")
        monkeypatch.undo()
        await node.until(lambda: node.status("web").get("phase") == "Running", 400)

    scenario(tmp_path, steps)
