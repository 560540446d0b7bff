"""cAdvisor's series from the files of both versions of control groups."""

from __future__ import annotations

from pathlib import Path

import pytest

from node.runtime.stats import cadvisor

VERSION_1 = {
    "proc/7/cgroup": "4:memory:/c\n3:cpu,cpuacct:/c\n2:blkio:/c\n0::/\n",
    "memory/c/cgroup.procs": "7\n8\n",
    "memory/c/memory.limit_in_bytes": "1024\n",
    "memory/c/memory.oom_control": "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n",
    "cpu,cpuacct/c/cpu.cfs_quota_us": "-1\n",
    "cpu,cpuacct/c/cpu.cfs_period_us": "100000\n",
    "cpu,cpuacct/c/cpuacct.stat": "user 150\n",
    "blkio/c/blkio.throttle.io_service_bytes": "8:0 Read 5\n8:0 Write 6\n8:0 Total 11\nTotal 11\n",
}
VERSION_2 = {
    "proc/7/cgroup": "0::/c\n",
    "c/cgroup.procs": "7\n8\n",
    "c/memory.max": "1024\n",
    "c/memory.events": "oom 1\noom_kill 3\n",
    "c/cpu.max": "max 100000\n",
    "c/cpu.stat": "user_usec 1500000\n",
    "c/io.stat": "8:0 rbytes=5 wbytes=6 dbytes=0\n",
}


@pytest.mark.parametrize("files", [VERSION_1, VERSION_2], ids=["v1", "v2"])
def test_series_of_a_container(tmp_path: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert cadvisor.container_values(7, root=tmp_path, proc=tmp_path / "proc") == {
        "container_spec_memory_limit_bytes": 1024,
        "container_spec_cpu_period": 100_000,
        "container_cpu_user_seconds_total": 1.5,
        "container_oom_events_total": 3,
        "container_processes": 2,
    }
    disks = cadvisor.disk_values(7, root=tmp_path, proc=tmp_path / "proc")
    assert disks == {"8:0": {"container_fs_reads_bytes_total": 5, "container_fs_writes_bytes_total": 6}}
    assert cadvisor.container_values(9, root=tmp_path, proc=tmp_path / "proc") == {}
