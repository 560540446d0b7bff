"""Resizes in place, read back from the pod's status and from each container's control group."""

from __future__ import annotations

import math
from typing import Any

import pytest

from kybern.document import Document
from tests.lab.conformance.spaces import Space, conditions, holds
from tests.lab.conformance.specs import container, pod

# The CPU request and limit in thousandths, then the memory request and limit in MiB. Zero is none.
Size = tuple[int, int, int, int]

# With the shell's own commands, because these containers have only a few thousandths of a core.
_READ = """cd /sys/fs/cgroup
if [ -e cpu.max ]; then set -- cpu.weight cpu.max memory.max; echo 2
else set -- cpu/cpu.shares cpu/cpu.cfs_quota_us memory/memory.limit_in_bytes; echo 1; fi
for file; do read value rest <$file; echo $value; done"""
_RESTRICTED = {
    "runAsUser": 1000, "runAsNonRoot": True, "allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}  # fmt: skip


def _resources(size: Size) -> Document:
    def amounts(cpu: int, memory: int) -> Document:
        return {name: f"{n}{unit}" for name, n, unit in (("cpu", cpu, "m"), ("memory", memory, "Mi")) if n}

    both = {"requests": amounts(size[0], size[2]), "limits": amounts(size[1], size[3])}
    return {name: value for name, value in both.items() if value}


def _weights(shares: int) -> set[int]:
    """What cgroup v2 has for these shares. Runtimes have converted them first linearly, and later along a curve."""
    bits = math.log2(shares)
    return {1 + (shares - 2) * 9999 // 262142, math.ceil(10 ** ((bits**2 + 125 * bits) / 612 - 7 / 34))}


def _start(space: Space, sizes: list[Size]) -> None:
    containers = (
        container(name=f"c{n}", resources=_resources(size), securityContext=_RESTRICTED) for n, size in enumerate(sizes)
    )
    space.start("sized", pod(*containers))
    _check(space, sizes)


def _resize(space: Space, sizes: list[Size]) -> None:
    containers = [{"name": f"c{n}", "resources": _resources(size)} for n, size in enumerate(sizes)]
    space.patch("Pod", "sized", {"spec": {"containers": containers}}, "resize")
    _check(space, sizes)


def _check(space: Space, sizes: list[Size]) -> None:
    wanted = [_resources(size) for size in sizes]

    def done(found: Any) -> bool:
        return (
            [each["resources"] for each in found["status"]["containerStatuses"]] == wanted
            and found["status"]["observedGeneration"] == found["metadata"]["generation"]
            and not conditions(found).keys() & {"PodResizePending", "PodResizeInProgress"}
            and holds(found, "Ready")
        )

    found = space.wait("Pod", "sized", done)
    assert [each["resources"] for each in found["spec"]["containers"]] == wanted
    assert [each["restartCount"] for each in found["status"]["containerStatuses"]] == [0] * len(sizes)
    for n, (cpu, cpu_limit, _, memory_limit) in enumerate(sizes):
        version, weight, quota, memory = space.run("sized", _READ, f"c{n}").split()
        shares = max(2, cpu * 1024 // 1000)
        assert int(weight) in ({shares} if version == "1" else _weights(shares))
        assert quota in ((str(max(1000, cpu_limit * 100)),) if cpu_limit else ("-1", "max"))
        assert memory == str(memory_limit << 20) if memory_limit else memory == "max" or int(memory) > 1 << 60


@pytest.mark.parametrize(
    "changes",
    [[(5, 5), (5, 5), (-5, -5)], [(5, 5), (-5, -5), (-5, -5)], [(5, 0), (-5, 5), (5, 5)]],
    ids=["increase", "decrease", "mixed"],
)
def test_guaranteed_containers_are_resized_and_back(space: Space, changes: list[tuple[int, int]]) -> None:
    before = [(20 + 2 * n, 20 + 2 * n, 35 + 2 * n, 35 + 2 * n) for n in range(3)]
    after = [(c + dc, c + dc, m + dm, m + dm) for (c, _, m, _), (dc, dm) in zip(before, changes, strict=True)]
    _start(space, before)
    _resize(space, after)
    _resize(space, before)
    assert space.get("Pod", "sized")["status"]["qosClass"] == "Guaranteed"


def test_containers_without_a_memory_limit_get_requests_and_limits(space: Space) -> None:
    _start(space, [(20, 0, 0, 0), (0, 0, 35, 0), (20, 0, 35, 0), (20, 0, 0, 0), (0, 0, 35, 0), (0, 0, 0, 0)])
    _resize(space, [(25, 35, 0, 0), (0, 0, 30, 50), (20, 0, 30, 0), (15, 0, 35, 0), (20, 0, 40, 0), (20, 30, 35, 45)])


def test_a_resize_that_the_kernel_cannot_tell_apart_shows_in_the_status(space: Space) -> None:
    _start(space, [(2, 10, 0, 0)])
    _resize(space, [(1, 5, 0, 0)])
    _resize(space, [(2, 10, 0, 0)])


def test_a_pod_is_resized_by_replacing_it(space: Space) -> None:
    _start(space, [(20, 30, 35, 45)])
    larger = _resources((25, 35, 40, 50))
    space.update("Pod", "sized", lambda found: found["spec"]["containers"][0].update(resources=larger), "resize")
    _check(space, [(25, 35, 40, 50)])
    space.until(lambda: space.get("Pod", "sized", "resize") == space.get("Pod", "sized"), "both paths give one pod")
