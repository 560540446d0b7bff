"""Points the kernel's OOM killer at the container that has grown. Writes the `oom_score_adj` of containers' processes.

The kernel kills the largest process. That is a quiet database when its neighbour starts a hundred small workers. So
most of what a process has held at two looks counts as if it had been requested. Evictions deal with slow growth.
"""

from __future__ import annotations

import asyncio
import contextlib
import mmap
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path

from kybern.api.types import Pod
from kybern.clock import until_tick
from node.agent.containers.qos import oom_score_adj
from node.agent.context import NodeContext
from node.runtime.parent_cgroup import ParentGroup
from node.runtime.stats.cgroups import PROC, read_file

INTERVAL = 30.0
# Not all of it, so that the largest still goes first when none has grown.
_CREDITED_SHARE = 0.9
# Smaller processes keep the score that a kubelet would give.
_MIN_BYTES = 8 << 20
# The lowest score of a pod that is not Guaranteed.
_MIN_SCORE = 3
# Bounds the cost for one container.
_MAX_PROCESSES = 200


def score_of(base: int, held: int, limit: int) -> int:
    """The score of a process that has held `held` of the pods' `limit` bytes; `base` is its container's. Pure."""
    return base if held < _MIN_BYTES else min(base, max(_MIN_SCORE, 1000 - int(1000 * _CREDITED_SHARE * held / limit)))


def adjust(
    group: ParentGroup, bases: Mapping[str, int], before: Mapping[str, int], proc: Path = PROC
) -> dict[str, int]:
    """Score the processes of containers, whose own scores are `bases`. Returns the next call's `before`. Blocks."""
    sizes: dict[str, int] = {}
    if (memory := group.memory()) is None or not memory.limit:
        return sizes
    for container_id, folder in group.containers("memory").items():
        if (base := bases.get(container_id, 0)) < _MIN_SCORE:
            continue
        for pid in _processes(folder):
            # The process may have ended, and a node in a container may be unable to lower scores.
            with contextlib.suppress(OSError):
                sizes[pid] = int(read_file(f"{proc}/{pid}/statm").split()[1]) * mmap.PAGESIZE
                score = score_of(base, min(sizes[pid], before.get(pid, 0)), memory.limit)
                present = int(read_file(file := f"{proc}/{pid}/oom_score_adj"))
                # Any other score is the program's own choice.
                if present != score and _MIN_SCORE <= present <= base:
                    Path(file).write_text(str(score))
    return sizes


async def run(node: NodeContext, pods: Callable[[], Iterable[Pod]], group: Callable[[], ParentGroup | None]) -> None:
    """Keep the scores until cancelled."""
    sizes: dict[str, int] = {}
    while True:
        await asyncio.sleep(until_tick(INTERVAL))
        if (parent := group()) is not None:
            sizes = await node.blocking(partial(adjust, parent, dict(_bases(node, pods())), sizes))


def _bases(node: NodeContext, pods: Iterable[Pod]) -> Iterator[tuple[str, int]]:
    for pod in pods:
        specs = {spec.name: spec for spec in (*pod.spec.init_containers, *pod.spec.containers)}
        for container in node.pleg.seen(pod.uid).containers:
            if container.name in specs:
                yield container.id, oom_score_adj(pod.spec, specs[container.name], node.host.memory_bytes)


def _processes(folder: str) -> list[str]:
    try:
        return read_file(f"{folder}/cgroup.procs").split()[:_MAX_PROCESSES]
    except OSError:
        return []
