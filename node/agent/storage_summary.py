"""The figures of disks in `/stats/summary`: the node's file systems, and what pods keep on them."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from kybern.api.types import Pod
from kybern.clock import Clock, rfc3339
from node.agent.eviction.manager import PodUsage
from node.agent.eviction.stats import NodeStatsProvider
from node.runtime.interface import ContainerRuntimeError
from node.volumes.interface import Blocking

log = logging.getLogger(__name__)

# Seconds for which the pods' figures are reused, and that a request waits for new ones.
_CACHE_TTL = 60.0
_REQUEST_TIMEOUT = 3.0


class StorageSummary:
    """`run` measures pods only on demand, because that walks all their files."""

    def __init__(
        self,
        stats: NodeStatsProvider,
        pods: Callable[[], Iterable[Pod]],
        data_dir: Path,
        clock: Clock,
        blocking: Blocking,
    ) -> None:
        self._stats = stats
        self._pods = pods
        self._data_dir = data_dir
        self._clock = clock
        self._blocking = blocking
        # By pod uid, and when that was.
        self._usage: dict[str, PodUsage] = {}
        self._time = ""
        self._requested = asyncio.Event()
        self._fresh = asyncio.Event()

    async def run(self) -> None:
        """Measure on request, until cancelled."""
        while True:
            await self._requested.wait()
            try:
                self._usage = {usage.pod.uid: usage for usage in await self._stats.disk(list(self._pods()))}
                self._time = rfc3339(self._clock.now())
            except (ContainerRuntimeError, OSError) as error:
                log.info("cannot measure the files of pods: %s", error)
            self._fresh.set()
            await asyncio.sleep(_CACHE_TTL)
            self._fresh.clear()
            self._requested.clear()

    async def add_to(self, summary: dict[str, Any]) -> None:
        """Complete a summary; with the last known figures of pods, if measuring is slow.

        Raises:
            ContainerRuntimeError: when the runtime does not answer.
        """
        self._requested.set()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_REQUEST_TIMEOUT):
                await self._fresh.wait()
        now, folder = rfc3339(self._clock.now()), await self._stats.images()
        # A runtime in a container of its own names a folder that the host does not have.
        paths = await self._blocking(lambda: (self._data_dir, folder if folder.exists() else self._data_dir))
        node, images = await self._blocking(lambda: [_file_system(path, now) for path in paths])
        summary["node"] |= {"fs": node, "runtime": {"imageFs": images, "containerFs": images}}
        for pod in summary["pods"]:
            if (usage := self._usage.get(pod["podRef"]["uid"])) is not None:
                _add_usage(pod, usage, _room(node, self._time), _room(images, self._time))


def _file_system(path: Path, time: str) -> dict[str, Any]:
    status = os.statvfs(path)
    return {
        "time": time,
        "capacityBytes": status.f_blocks * status.f_frsize,
        "availableBytes": status.f_bavail * status.f_frsize,
        "usedBytes": (status.f_blocks - status.f_bfree) * status.f_frsize,
        "inodes": status.f_files,
        "inodesFree": status.f_ffree,
        "inodesUsed": status.f_files - status.f_ffree,
    }


def _room(file_system: Mapping[str, Any], time: str) -> dict[str, Any]:
    """What all users of a file system have in common."""
    return {key: file_system[key] for key in ("capacityBytes", "availableBytes", "inodes", "inodesFree")} | {
        "time": time
    }


def _add_usage(pod: dict[str, Any], usage: PodUsage, node: dict[str, Any], images: dict[str, Any]) -> None:
    pod["ephemeral-storage"] = node | {"usedBytes": usage.total}
    for container in pod["containers"]:
        logs = usage.logs.get(container["name"], 0)
        container["logs"] = node | {"usedBytes": logs}
        container["rootfs"] = images | {"usedBytes": usage.containers.get(container["name"], 0) - logs}
    names = [volume.name for volume in usage.pod.spec.volumes if volume.name in usage.volumes]
    if names:
        pod["volume"] = [*pod.get("volume", ()), *(node | {"name": n, "usedBytes": usage.volumes[n]} for n in names)]
