"""A node that cannot run pods is not ready, says why, and comes back. Clocks that jump stop no pod."""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from node.agent.runtime_health import TRIAL
from node.disk.space import Space
from node.health import checks, disks, pods
from node.health.checks import Check
from node.health.disks import DiskCheck
from node.runtime.interface import ContainerRuntimeError, Sandbox, SandboxConfig
from tests.background import background
from tests.unit.node.agent.bench import Bench, container, scenario

ROOMY = Space(1, 50, 100, 50, 100)


def condition(node: Bench, kind: str = "Ready") -> tuple[str, str]:
    return next(((c.status, c.reason) for c in node.node().status.conditions if c.type == kind), ("", ""))


@asynccontextmanager
async def checking_disks(node: Bench) -> AsyncIterator[None]:
    agent = node.start()
    check = DiskCheck(agent)
    async with background(checks.run([Check("a", check.look, 10), Check("b", check.shortages, 10)], agent.check)):
        await node.until(lambda: node.node().ready)
        yield


def test_a_read_only_disk_makes_the_node_not_ready_and_leaves_its_pods_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spaces = [ROOMY]
    monkeypatch.setattr(disks, "space_of", lambda path: spaces[-1])

    async def steps(node: Bench) -> None:
        node.pod("p")
        async with checking_disks(node):
            await node.running("p")
            spaces.append(Space(1, 50, 100, 50, 100, read_only=True))
            await node.until(lambda: condition(node) == ("False", "DiskNotWritable"))
            await node.until(lambda: "Read-only file system" in str(node.findings().get("DiskNotWritable")))
            assert len(await node.containers("p")) == 1
            spaces.pop()
            await node.until(lambda: node.node().ready and not node.findings(), 45)

    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    ("number", "kind", "status"),
    [(errno.EIO, "Ready", "False"), (errno.EFBIG, "Ready", "False"), (errno.ENOSPC, "DiskPressure", "True")],
)
def test_an_idle_disk_is_written_once_an_hour_and_a_failed_write_is_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int, kind: str, status: str
) -> None:
    written, failures = [], list[OSError]()

    def try_folder(folder: Path, *, own: bool, write: bool) -> Space:
        if write and own:
            written.append(folder)
            if failures:
                raise failures[0]
        return ROOMY

    monkeypatch.setattr(disks, "try_folder", try_folder)
    monkeypatch.setattr(disks, "WRITE_INTERVAL", 200.0)

    async def steps(node: Bench) -> None:
        async with checking_disks(node):
            await asyncio.sleep(150)
            assert len(written) == 1
            failures.append(OSError(number, os.strerror(number)))
            await asyncio.sleep(100)
            assert condition(node, kind)[0] == status
            assert node.node().ready is (number == errno.ENOSPC)
            failures.clear()
            await node.until(lambda: condition(node, kind)[0] != status)

    scenario(tmp_path, steps, eviction={})


def test_a_disk_that_runs_out_of_inodes_is_a_warning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disks, "try_folder", lambda folder, own, write: Space(1, 50, 100, 120, 1000))

    async def steps(node: Bench) -> None:
        async with checking_disks(node):
            await node.until(lambda: "DiskFilling" in node.findings())
            finding = node.findings()["DiskFilling"]
            assert f"the disk of {tmp_path} has 12 % of its 1,000 inodes free" in finding.cause
            assert (finding.severity, finding.next.command) == ("Warning", f"sudo df -i {tmp_path}")

    scenario(tmp_path, steps)


@pytest.mark.parametrize("only_the_pod", [False, True])
def test_failing_sandboxes_blame_the_node_only_if_a_plain_one_fails_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, only_the_pod: bool
) -> None:
    async def steps(node: Bench) -> None:
        run_sandbox, tried = node.runtime.run_sandbox, set()

        async def refuse(config: SandboxConfig) -> Sandbox:
            tried.add(config.pod)
            if only_the_pod and config.pod == TRIAL:
                return await run_sandbox(config)
            raise ContainerRuntimeError("runc: not found", reason="CreatePodSandboxError")

        monkeypatch.setattr(node.runtime, "run_sandbox", refuse)
        node.start()
        node.pod("p")
        await asyncio.sleep(60)
        assert TRIAL in tried
        assert node.node().ready is only_the_pod
        assert set(node.findings()) == (set() if only_the_pod else {"SandboxesFail"})
        monkeypatch.undo()
        await node.until(lambda: node.node().ready and not node.findings(), 60)
        assert not await node.runtime.sandboxes(TRIAL.uid)

    scenario(tmp_path, steps)


def test_a_runtime_that_answers_but_lists_nothing_is_not_ready(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def steps(node: Bench) -> None:
        async def fail(*_: Any) -> None:
            raise ContainerRuntimeError("metadata is corrupt")

        node.start()
        await node.until(lambda: node.node().ready)
        monkeypatch.setattr(node.runtime, "containers", fail)
        await node.until(lambda: "metadata is corrupt" in str(node.findings().get("RuntimeDown")), 120)
        assert node.node().ready
        await node.until(lambda: condition(node) == ("False", "ContainerRuntimeNotReady"), 180)
        monkeypatch.undo()
        await node.until(lambda: node.node().ready and not node.findings(), 60)

    scenario(tmp_path, steps)


def test_a_slow_runtime_leaves_the_node_ready_and_a_hung_one_does_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        await node.until(lambda: node.node().ready)
        for _ in range(3):
            monkeypatch.setattr(node.runtime, "version", asyncio.Event().wait)
            await asyncio.sleep(25)
            assert node.node().ready
            monkeypatch.undo()
            await asyncio.sleep(15)
        monkeypatch.setattr(node.runtime, "version", asyncio.Event().wait)
        await node.until(lambda: condition(node) == ("False", "ContainerRuntimeNotReady"), 55)

    scenario(tmp_path, steps)


def test_a_container_that_cannot_be_removed_is_a_finding(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        agent = node.start()
        node.pod("p")
        await node.running("p")
        for method in ("remove_container", "remove_sandbox"):
            node.runtime.fail(method, ContainerRuntimeError("device is busy"), times=100)
        await node.client.delete(resources.PODS, "p", "default")
        await asyncio.sleep(90)
        (finding,) = await pods.look(agent.workers, node.clock)
        assert "default/p: device is busy" in finding.cause

    scenario(tmp_path, steps)


@pytest.mark.parametrize("failed_start", [False, True])
def test_a_clock_that_is_set_back_delays_no_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failed_start: bool
) -> None:
    async def steps(node: Bench) -> None:
        if failed_start:
            node.runtime.fail("create_container", ContainerRuntimeError("no", reason="CreateContainerError"))
        node.start()
        node.pod("p")
        for _ in range(0 if failed_start else 2):
            await asyncio.sleep(2)
            node.runtime.finish((await node.containers("p"))[0].id, 1)
        await asyncio.sleep(2)
        assert not await node.containers("p")
        now = node.clock.now
        monkeypatch.setattr(node.clock, "now", lambda: now() - timedelta(days=1))
        await asyncio.sleep(20)
        assert await node.containers("p")

    scenario(tmp_path, steps)


def test_a_clock_that_is_set_back_delays_no_deadline(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", activeDeadlineSeconds=60)
        await asyncio.sleep(30)
        now = node.clock.now
        monkeypatch.setattr(node.clock, "now", lambda: now() - timedelta(days=1))
        await asyncio.sleep(20)
        assert await node.containers("p")
        await node.until(lambda: node.status("p").get("reason") == "DeadlineExceeded", 15)

    scenario(tmp_path, steps)


def test_all_containers_restart_once_for_each_end_after_the_clock_is_set_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def steps(node: Bench) -> None:
        rules = [{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]
        node.start()
        node.pod("p", containers=[container(restartPolicy="Never", restartPolicyRules=rules), container("other")])
        await node.running("p")
        for attempt in (1, 2, 3):
            node.runtime.finish(next(c.id for c in await node.containers("p") if c.name == "main"), 42)
            await asyncio.sleep(2)
            monkeypatch.setattr(node.clock, "now", lambda now=node.clock.now: now() - timedelta(days=1))
            await asyncio.sleep(60)
            assert [c.attempt for c in await node.containers("p")] == [attempt, attempt]

    scenario(tmp_path, steps)
