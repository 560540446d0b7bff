"""Paths and mount programs that hang, and pods that ask for too much."""

from __future__ import annotations

import asyncio
import fcntl
import os
import threading
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from master.explain.kinds.volumes import finding_of
from node.agent.metrics import AgentMetrics
from node.volumes.csi import CsiVolumeSpec, supports_fs_group
from node.volumes.fs.mounts import LinuxMounter
from node.volumes.fs.prober import PathProber
from node.volumes.interface import VolumeError, fault_behind, run_in_thread
from node.volumes.manager import VolumeManager
from node.volumes.projected import sources
from tests.unit.node.agent.bench import Bench, scenario
from tests.unit.node.volumes.local_volumes import provision, runs, start, use


async def test_a_path_that_hangs_takes_one_thread_and_is_tried_again_when_it_answers() -> None:
    prober, release, calls = PathProber(run_in_thread, timeout=0.05), threading.Event(), []

    def hang() -> None:
        calls.append(1)
        release.wait()

    try:
        for _ in range(5):
            with pytest.raises(VolumeError, match="/share has not answered") as caught:
                await prober.run(Path("/share"), hang)
        assert len(calls) <= 1
        fault = fault_behind(caught.value)
        assert fault is not None
        assert "/share does not answer" in finding_of(fault).cause
    finally:
        release.set()
    async with asyncio.timeout(30):
        while True:
            try:
                return await prober.run(Path("/share"), hang)
            except VolumeError:
                await asyncio.sleep(0.01)


def test_a_mount_that_times_out_leaves_no_helper_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lock, program = tmp_path / "lock", tmp_path / "mount"
    program.write_text(f"#!/bin/sh\nflock {lock} sleep 60 &\nwait\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with pytest.raises(VolumeError, match="has not ended"):
        LinuxMounter(timeout=0.5).mount("server:/", tmp_path / "target", "nfs", ())

    def wait_for_helper() -> None:
        with lock.open("a") as file:
            fcntl.flock(file, fcntl.LOCK_EX)

    waiter = threading.Thread(target=wait_for_helper, daemon=True)
    waiter.start()
    waiter.join(30)
    assert not waiter.is_alive()


def test_hung_volumes_take_no_pod_start_slots(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def verify(_: VolumeManager, pod: Any) -> dict[str, Path]:
        if pod.name != "healthy":
            await asyncio.Event().wait()
        return {}

    async def steps(node: Bench) -> None:
        node.start()
        for number in range(4):
            node.pod(f"stuck-{number}")
        await asyncio.sleep(10)
        node.pod("healthy")
        await node.running("healthy")

    monkeypatch.setattr(VolumeManager, "verify", verify)
    scenario(tmp_path, steps, parallel_starts=2)


def test_the_files_of_a_pods_volumes_are_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.client.put(resources.CONFIG_MAPS, {"metadata": {"name": "c", "namespace": "default"}, "data": {"k": "v"}})
        source = {"name": "c", "items": [{"key": "k", "path": str(number)} for number in range(200)]}
        node.pod("one", volumes=[{"name": "a", "configMap": source}])
        node.pod("two", volumes=[{"name": name, "configMap": source} for name in "ab"])
        await node.running("one")
        await node.until(lambda: "may hold 1 MiB together" in str(node.entry("two")))

    monkeypatch.setattr(sources, "MAX_POD_FILES_BYTES", 1 << 20)
    scenario(tmp_path, steps)


@pytest.mark.parametrize("policy", ["File", "ReadWriteOnceWithFSType", "None"])
def test_fs_group_never_changes_a_read_only_csi_volume(policy: str) -> None:
    assert not supports_fs_group(CsiVolumeSpec("d", "h", "n", fs_type="ext4", read_only=True), policy)
    assert supports_fs_group(CsiVolumeSpec("d", "h", "n", fs_type="ext4"), policy) == (policy != "None")


def test_a_hung_volume_does_not_hold_up_orphan_cleanup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tear_down = VolumeManager.tear_down
    hung: list[str] = []

    async def hang_on_the_first(manager: VolumeManager, uid: str) -> None:
        if not hung or uid in hung:
            hung.append(uid)
            await asyncio.Event().wait()
        await tear_down(manager, uid)

    async def steps(node: Bench) -> None:
        node.start()
        await asyncio.sleep(200)

    for uid in "abc":
        (tmp_path / "pods" / uid).mkdir(parents=True)
    monkeypatch.setattr(VolumeManager, "tear_down", hang_on_the_first)
    scenario(tmp_path, steps)
    assert len(hung) == 1
    assert [path.name for path in (tmp_path / "pods").iterdir()] == hung


def test_a_hung_volume_does_not_hold_up_the_metrics_of_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    measure = AgentMetrics._measure
    hung: list[str] = []

    async def hang_on_the_first(metrics: AgentMetrics, namespace: str, name: str, path: Path) -> None:
        if not hung or name in hung:
            hung.append(name)
            await asyncio.Event().wait()
        await measure(metrics, namespace, name, path)

    async def steps(node: Bench) -> None:
        await start(node)
        for name in "ab":
            provision(node, tmp_path / "volumes", name)
            use(node, name, name)
            await runs(node, name)
        assert node.agent is not None
        for _ in range(3):
            capacity = (await node.agent.metrics.volumes())[0]
            assert {sample.labels["persistentvolumeclaim"] for sample in capacity.samples} == {"a", "b"} - set(hung)
        assert len(hung) == 1

    monkeypatch.setattr(AgentMetrics, "_measure", hang_on_the_first)
    scenario(tmp_path / "node", steps)
