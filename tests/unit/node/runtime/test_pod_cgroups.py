"""The control group of a whole pod, on the kinds of host that the lab is not."""

from __future__ import annotations

from pathlib import Path

import pytest

from node.runtime import pod_cgroups
from node.runtime.interface import ContainerConfig, ContainerResources, ContainerRuntimeError


def test_cgroup_v2(tmp_path: Path) -> None:
    (tmp_path / "cgroup.controllers").touch()
    limits = ContainerResources(cpu_shares=1024, cpu_quota_us=50_000)
    with pytest.raises(ContainerRuntimeError, match="cannot apply the pod's resources"):
        pod_cgroups.PodGroups(tmp_path).limit("/pod", limits)
    (tmp_path / "pod").mkdir()
    pod_cgroups.PodGroups(tmp_path).limit("/pod", limits)
    written = {file.name: file.read_text() for file in (tmp_path / "pod").iterdir()}
    assert written == {"cpu.weight": "39", "cpu.max": "50000 100000", "memory.max": "max"}


def test_a_slice_of_systemd(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[list[str]] = []
    monkeypatch.setattr("kybern.command.run", lambda words, **_: asked.append(words))
    group = pod_cgroups.name_of("kybern.slice", "a-b")
    pod_cgroups.PodGroups().limit(group, ContainerResources(cpu_shares=2, cpu_quota_us=12_500, memory_bytes=4096))
    properties = ["CPUWeight=1", "CPUQuota=13%", "MemoryMax=4096"]
    assert asked == [["systemctl", "set-property", "--runtime", "kybern-poda_b.slice", *properties]]


def test_the_weights_of_both_formulas() -> None:
    shares = (2, 102, 1024, 2000, 262_144)
    assert [pod_cgroups.linear_weight(number) for number in shares] == [1, 4, 39, 77, 10_000]
    assert [pod_cgroups.quadratic_weight(number) for number in shares] == [1, 17, 100, 170, 10_000]


async def test_a_pod_is_weighed_as_the_runtime_weighs_containers(tmp_path: Path) -> None:
    (tmp_path / "cgroup.controllers").touch()
    groups, one_cpu = pod_cgroups.PodGroups(tmp_path, tmp_path / "proc"), ContainerResources(cpu_shares=1024)

    async def pod_weight(pid: int, shares: int, given: int | None) -> int:
        """The weight of a new pod whose container has got the weight `given`, or has ended at once."""
        name, pod = f"container{pid}", tmp_path / f"pod{pid}"
        (pod / name).mkdir(parents=True)
        groups.limit(pod.name, one_cpu)
        limits = ContainerResources(cpu_shares=shares)
        groups.created(name, pod.name, ContainerConfig("main", "busybox", limits=limits, pod_limits=one_cpu))
        if given is not None:
            (tmp_path / f"proc/{pid}").mkdir(parents=True)
            (tmp_path / f"proc/{pid}/cgroup").write_text(f"0::/{pod.name}/{name}\n")
            (pod / name / "memory.current").touch()
            (pod / name / "cpu.weight").write_text(f"{given}\n")
        await groups.started(name, pid)
        return int((pod / "cpu.weight").read_text())

    assert await pod_weight(1, shares=102, given=17) == 100
    # These two say nothing about the formula.
    assert await pod_weight(2, shares=2, given=1) == 100
    assert await pod_weight(3, shares=102, given=None) == 100
    assert await pod_weight(4, shares=102, given=4) == 39
