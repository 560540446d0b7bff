"""Measures the node's free memory and disk, and each pod's usage."""

from __future__ import annotations

import os
import shutil
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path

from typing_extensions import override

from kybern.api.types import Pod
from kybern.config.thresholds import IMAGE_DISK, MEMORY, NODE_DISK
from node.agent import host
from node.agent.eviction import Available, Measure, Use
from node.agent.observer import Observer
from node.runtime.interface import Runtime
from node.runtime.log_files import parts
from node.volumes.interface import Blocking
from node.volumes.manager import VolumeManager


class NodeMeasure(Measure):
    """Implements `node.agent.eviction.Measure`."""

    def __init__(
        self, runtime: Runtime, observer: Observer, volumes: VolumeManager, data_dir: Path, blocking: Blocking
    ) -> None:
        self._runtime = runtime
        self._observer = observer
        self._volumes = volumes
        self._data_dir = data_dir
        self._blocking = blocking
        self._images: Path | None = None

    async def images(self) -> Path:
        """Where the runtime keeps images."""
        if self._images is None:
            self._images = await self._runtime.image_directory()
        return self._images

    async def image_usage(self) -> tuple[int, int]:
        """Used and total bytes of the file system that holds images."""
        found = _disk(await self.images())
        return found.total - found.free, found.total

    @override
    async def available(self) -> Mapping[str, Available]:
        """The free resources by eviction signal; imagefs is left out when it is the node's own disk."""
        memory = host.meminfo()
        found = {
            MEMORY: Available(memory["MemAvailable"], memory["MemTotal"]),
            NODE_DISK: _disk(self._data_dir),
        }
        images = await self.images()
        if images.exists() and images.stat().st_dev != self._data_dir.stat().st_dev:
            found[IMAGE_DISK] = _disk(images)
        return found

    @override
    async def memory(self, pods: Sequence[Pod]) -> Sequence[Use]:
        used: defaultdict[str, dict[str, int]] = defaultdict(dict)
        for each in await self._runtime.usage():
            used[each.pod.uid][each.name] = each.memory_working_set_bytes
        return [Use(pod, used[pod.uid], {}) for pod in pods]

    @override
    async def disk(self, pods: Sequence[Pod]) -> Sequence[Use]:
        if not pods:
            return []
        layers = await self._runtime.layer_bytes()
        return [await self._blocking(lambda pod=pod: self._disk_of(pod, layers)) for pod in pods]  # type: ignore[misc]

    def _disk_of(self, pod: Pod, layers: Mapping[str, int]) -> Use:
        containers: defaultdict[str, int] = defaultdict(int)
        for one in self._observer.seen(pod.uid).containers:
            containers[one.name] += layers.get(one.id, 0)
            if one.log_path is not None:
                containers[one.name] += sum(_size(part) for part in parts(one.log_path))
        root = self._volumes.pod_dir(pod.uid) / "volumes"
        on_disk = [v.name for v in pod.spec.volumes if v.empty_dir is not None and not v.empty_dir.medium]
        return Use(pod, dict(containers), {name: tree_size(root / name) for name in on_disk})


def _disk(path: Path) -> Available:
    usage = shutil.disk_usage(path)
    return Available(usage.free, usage.total)


def _size(path: Path) -> int:
    try:
        return path.lstat().st_blocks * 512
    except FileNotFoundError:
        return 0


def tree_size(root: Path) -> int:
    """Bytes that a directory takes on its own file system; a file with several names counts once."""
    total, seen = 0, set()
    for folder, _, files in os.walk(root):
        for name in (".", *files):
            try:
                found = Path(folder, name).lstat()
            except FileNotFoundError:
                continue
            if (found.st_dev, found.st_ino) not in seen:
                seen.add((found.st_dev, found.st_ino))
                total += found.st_blocks * 512
    return total
