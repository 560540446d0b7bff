"""The control group of a whole pod, on the kinds of host that the lab is not."""

from __future__ import annotations

from pathlib import Path

import pytest

from node.runtime import pod_cgroups
from node.runtime.interface import ContainerResources, ContainerRuntimeError


def test_cgroup_v2(tmp_path: Path) -> None:
    (tmp_path / "cgroup.controllers").touch()
    limits = ContainerResources(cpu_shares=1024, cpu_quota_us=50_000)
    with pytest.raises(ContainerRuntimeError, match="cannot apply the pod's resources"):
        pod_cgroups.limit("/pod", limits, tmp_path)
    (tmp_path / "pod").mkdir()
    pod_cgroups.limit("/pod", limits, tmp_path)
    written = {file.name: file.read_text() for file in (tmp_path / "pod").iterdir()}
    assert written == {"cpu.weight": "39", "cpu.max": "50000 100000", "memory.max": "max"}


def test_a_slice_of_systemd() -> None:
    assert pod_cgroups.name_of("kybern.slice", "a-b") == "kybern-poda_b.slice"
    limits = ContainerResources(cpu_shares=2, cpu_quota_us=12_500, memory_bytes=4096)
    assert pod_cgroups.properties(limits) == ["CPUWeight=1", "CPUQuota=13%", "MemoryMax=4096"]
