"""Whom the kernel would kill, on a tree of files like its own."""

import mmap

import pytest

from node.agent.eviction.oom_scores import adjust, score_of
from node.runtime.parent_cgroup import ParentGroup

MIB = 1 << 20


@pytest.mark.parametrize(
    ("base", "held", "score"), [(1000, 100, 910), (1000, 5, 1000), (500, 100, 500), (1000, 2000, 3), (-997, 100, -997)]
)
def test_held_memory_counts_like_a_request(base, held, score):
    assert score_of(base, held * MIB, 1000 * MIB) == score


def test_a_new_small_worker_is_killed_before_a_quiet_large_database(tmp_path):
    containers = {"1": "a" * 64, "2": "b" * 64}
    files = {"cgroup.controllers": "memory", "pods/memory.max": 400 * MIB, "pods/memory.stat": "anon 0"}
    for pid, container in containers.items():
        files |= {f"pods/{container}/cgroup.procs": f"{pid}\n99", f"{pid}/oom_score_adj": 1000}
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(str(content))
    group, before = ParentGroup("/pods", tmp_path, tmp_path), dict[str, int]()
    for sizes, victim in (((80, 1), "1"), ((80, 20), "2"), ((80, 20), "1")):
        held = dict(zip(containers, sizes, strict=True))
        for pid, size in held.items():
            (tmp_path / pid / "statm").write_text(f"0 {size * MIB // mmap.PAGESIZE}")
        before = adjust(group, dict.fromkeys(containers.values(), 1000), before, tmp_path)
        badness = {
            pid: size / 400 + int((tmp_path / pid / "oom_score_adj").read_text()) / 1000 for pid, size in held.items()
        }
        assert max(badness, key=badness.__getitem__) == victim
