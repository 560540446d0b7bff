"""What the kernel enforces and reports, with whichever cgroup version and driver this machine has (tests/vm)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from node.agent.nodestatus import machine_info
from node.health.shared import SharedResourceCheck
from node.runtime.cri.setup import cgroup_version
from node.runtime.logs import reader
from node.runtime.parent_cgroup import DEFAULT_WEIGHT, GroupMemory, ParentGroup
from node.runtime.stats import cadvisor
from tests.lab.agent.conftest import WAIT, Node, shell

MIB = 2**20


def sized(memory: str, cpu: str) -> dict[str, Any]:
    return shell(
        WAIT, resources={"requests": {"memory": "32Mi", "cpu": "10m"}, "limits": {"memory": memory, "cpu": cpu}}
    )


async def test_limits_resize_statistics_and_oom_kill(node: Node) -> None:
    runtime = node.start()
    node.pod("p", sized("48Mi", "900m"), restartPolicy="Never")
    await node.running("p")
    (usage,) = await runtime.usage()
    assert usage.cpu_nanoseconds > 0
    assert 0 < usage.memory_working_set_bytes < 48 * MIB

    def limits() -> tuple[float, float]:
        values = cadvisor.container_values(usage.pid)
        return values["container_spec_memory_limit_bytes"], values["container_spec_cpu_quota"]

    assert limits() == (48 * MIB, 90_000)
    assert Path(f"/proc/{usage.pid}/oom_score_adj").read_text() != "1000\n"  # noqa: ASYNC240 - procfs does not block
    await node.client.patch(resources.PODS, "p", {"spec": {"containers": [sized("40Mi", "1500m")]}}, "default")
    await node.until(lambda: node.status("p")["containerStatuses"][0]["resources"]["limits"]["memory"] == "40Mi")
    assert limits() == (40 * MIB, 150_000)

    await node.says("p", "(sleep 1; dd if=/dev/zero of=/dev/null bs=100M count=1) >/dev/null 2>&1 &")
    if cgroup_version() == 2:
        # The kernel kills the main process with it.
        await node.until(lambda: node.status("p")["phase"] == "Failed")
        ended = node.status("p")["containerStatuses"][0]["state"]["terminated"]
        assert (ended["reason"], ended["exitCode"]) == ("OOMKilled", 137)
    else:
        await node.until(lambda: cadvisor.container_values(usage.pid)["container_oom_events_total"] == 1)
        assert node.status("p")["phase"] == "Running"


async def test_reserved_memory_bounds_all_pods_and_lowering_it_evicts_only_the_largest(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.agent.eviction.manager.INTERVAL", 0.2)
    monkeypatch.setattr("node.agent.eviction.allocatable.INTERVAL", 0.2)

    def leaving(mebibytes: int) -> dict[str, Any]:
        reserved = machine_info.capacity(node.config.data_dir).memory_bytes - mebibytes * MIB
        return {"reserved": {"memory": str(reserved)}, "eviction": {"memory.available": "20Mi"}}

    def holding(mebibytes: int) -> dict[str, Any]:
        return shell(f"dd if=/dev/zero bs={mebibytes}M count=1 | sleep 1000")

    runtime = node.start(**leaving(400))
    node.pod("huge", shell("exec dd if=/dev/zero of=/dev/null bs=500M count=1"), restartPolicy="Never")
    await node.until(lambda: node.status("huge").get("phase") in ("Failed", "Succeeded"))
    assert node.status("huge")["phase"] == "Failed"
    group = ParentGroup((await runtime.version()).cgroup_parent)
    try:
        assert (group.memory() or GroupMemory(0, 0)).limit == 400 * MIB
        node.pod("small", shell(WAIT))
        node.pod("large", holding(200))
        await node.running("small")
        await node.until(lambda: (group.memory() or GroupMemory(0, 0)).used > 200 * MIB)
        await node.kill()
        node.start(**leaving(150))
        await node.until(lambda: node.status("large").get("reason") == "Evicted")
        await node.until(lambda: (group.memory() or GroupMemory(0, 0)).limit == 150 * MIB)
        assert node.status("small")["phase"] == "Running"
        assert node.status("small")["containerStatuses"][0]["restartCount"] == 0
    finally:
        await node.kill()
        # Other tests share the runtime.
        group.limit(1 << 40, DEFAULT_WEIGHT)
        node.start()


async def test_a_container_has_a_bound_on_processes_and_is_named_at_it(node: Node) -> None:
    runtime = node.start()
    node.pod("neighbour", shell(WAIT))
    await node.running("neighbour")
    node.pod(
        "leaky", shell("(for i in $(seq 90); do until [ -e /go ]; do sleep 1; done; (true &); done) & exec sleep 900")
    )
    await node.running("leaky")
    ids = {container.pod.name: container.id for container in await runtime.containers()}
    assert node.agent.pods_group is not None
    folders = node.agent.pods_group.containers("pids")
    limit = Path(folders[ids["leaky"]]) / "pids.max"
    assert int(limit.read_text()) < machine_info.process_ids()[1] / 2
    # The bound itself would take much from the machine that runs the tests.
    limit.write_text("50")
    (Path("/proc") / limit.with_name("cgroup.procs").read_text().split()[0] / "root/go").touch()
    await node.until(lambda: limit.with_name("pids.events").read_text().split()[1] != "0")
    findings = await SharedResourceCheck(node.agent).look()
    assert [f.object.name for f in findings if f.object and f.reason == "ProcessLimitReached"] == ["leaky"]
    # As after an upgrade.
    limit.write_text("max")
    await node.until(lambda: limit.read_text().strip() != "max")


async def test_a_log_flood_is_rotated_and_named(node: Node) -> None:
    runtime = node.start()
    node.pod(
        "noisy", shell(f"for i in $(seq 60); do yes $(seq 500) | head -c 1000000; sleep 0.2; done; echo END; {WAIT}")
    )
    await node.running("noisy")
    (container,) = await runtime.containers()
    log = Path(str(container.log_path))
    await node.until(lambda: b"END" in reader.last_bytes(log, 10_000)[0])
    assert len(reader.parts(log)) > 1
    findings = await SharedResourceCheck(node.agent).look()
    assert [f.object.name for f in findings if f.object and f.reason == "LogFlood"] == ["noisy"]
