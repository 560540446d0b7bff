"""Measures the node's free memory and disk, and each pod's usage."""

from __future__ import annotations

import logging
import os
import re
import shutil
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from typing_extensions import override

from kybern.api.syntax.file_names import FileName, below
from kybern.api.types import Pod
from kybern.config.rules.thresholds import IMAGE_DISK, IMAGE_INODES, MEMORY, NODE_DISK, NODE_INODES, PIDS
from node.agent.eviction.files import FileCount, count_in_turns
from node.agent.eviction.manager import PodUsage, SignalObservation, StatsProvider
from node.agent.images.volumes import directories_of
from node.agent.nodestatus import machine_info
from node.agent.pleg import PLEG
from node.runtime.interface import Container, ContainerRuntimeError, Runtime
from node.runtime.logs.reader import parts
from node.runtime.stats import cadvisor
from node.volumes.fs import tree
from node.volumes.interface import Blocking
from node.volumes.manager import VolumeManager

log = logging.getLogger(__name__)

# Seconds for counting the files of all pods. No eviction, not even for memory, happens meanwhile.
COUNT_TIMEOUT = 20.0


@dataclass(frozen=True, slots=True)
class _PodFiles:
    pod: Pod
    layers: Sequence[tuple[Container, Path | None]]
    volumes: Mapping[str, Path]
    images: Sequence[Path]
    count: FileCount

    def usage(self, containers: Mapping[str, int], amounts: Mapping[Path, int]) -> PodUsage:
        volumes = {name: amounts[path] for name, path in self.volumes.items()}
        images = sum(amounts[path] for path in self.images)
        return PodUsage(self.pod, containers, volumes, images, not self.count.complete, self.count.unmeasurable)


class NodeStatsProvider(StatsProvider):
    """Implements `node.agent.eviction.manager.StatsProvider`."""

    def __init__(
        self, runtime: Runtime, pleg: PLEG, volumes: VolumeManager, data_dir: Path, blocking: Blocking
    ) -> None:
        self._runtime = runtime
        self._pleg = pleg
        self._volumes = volumes
        self._data_dir = data_dir
        self._blocking = blocking
        self._images: Path | None = None
        # By pod, the count that the last round did not finish. Starting anew, no round would see its last files.
        self._unfinished: dict[str, FileCount] = {}
        # Bytes of memory that all pods together have left, where they are bounded.
        self.pods_memory: Callable[[], int | None] = lambda: None

    async def images(self) -> Path:
        """Where the runtime keeps images."""
        if self._images is None:
            self._images = await self._runtime.image_directory()
        return self._images

    @override
    async def available(self) -> Mapping[str, SignalObservation]:
        """The free resources by eviction signal; imagefs is left out when it is the node's own disk."""
        memory, of_pods = machine_info.meminfo(), self.pods_memory()
        free = memory["MemAvailable"] if of_pods is None else min(memory["MemAvailable"], of_pods)
        images = await self.images()

        def disks() -> dict[str, SignalObservation]:
            observations = {NODE_DISK: _disk(self._data_dir), NODE_INODES: _inodes(self._data_dir)}
            if images.exists() and images.stat().st_dev != self._data_dir.stat().st_dev:
                observations |= {IMAGE_DISK: _disk(images), IMAGE_INODES: _inodes(images)}
            return observations

        used_pids, max_pids = machine_info.process_ids()
        return {
            MEMORY: SignalObservation(free, memory["MemTotal"]),
            PIDS: SignalObservation(max(0, max_pids - used_pids), max_pids),
            **await self._blocking(disks),
        }

    @override
    async def memory(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        used: defaultdict[str, dict[str, int]] = defaultdict(dict)
        for usage in await self._runtime.usage():
            used[usage.pod.uid][usage.name] = usage.memory_working_set_bytes
        return [PodUsage(pod, used[pod.uid], {}) for pod in pods]

    @override
    async def disk(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        if not pods and not self._unfinished:
            return []
        try:
            reported = await self._runtime.layer_bytes()
        except ContainerRuntimeError as error:
            # One container with very many files is enough for that.
            log.info("the runtime cannot measure the containers' layers: %s", error)
            reported = {}
        counted = await self._count_files(pods)
        return await self._blocking(lambda: [self._disk_of(files, reported) for files in counted])

    @override
    async def inodes(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        return [
            files.usage({c.name: files.count.inodes[layer] for c, layer in files.layers if layer}, files.count.inodes)
            for files in await self._count_files(pods)
        ]

    @override
    async def pids(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        used: defaultdict[str, dict[str, int]] = defaultdict(dict)
        for usage in await self._runtime.usage():
            used[usage.pod.uid][usage.name] = int(cadvisor.container_values(usage.pid).get("container_threads", 0))
        return [PodUsage(pod, used[pod.uid], {}) for pod in pods]

    async def _count_files(self, pods: Sequence[Pod]) -> list[_PodFiles]:
        pids = {usage.container_id: usage.pid for usage in await self._runtime.usage()}
        containers = {pod.uid: self._pleg.seen(pod.uid).containers for pod in pods}

        earlier, self._unfinished = self._unfinished, {}

        def count() -> list[_PodFiles]:
            known, counted = set(_upper_directories("self")), []
            for pod in pods:
                root = self._volumes.pod_dir(pod.uid)
                on_disk = [v.name for v in pod.spec.volumes if v.empty_dir is not None and not v.empty_dir.medium]
                volumes = {name: below(root / "volumes", FileName(name)) for name in on_disk}
                # Containers can write /etc/hosts and their termination logs too. No volume has such a name.
                volumes = {f"/{name}": below(root, FileName(name)) for name in ("etc", "containers")} | volumes
                layers = [(c, _writable_layer(pids.get(c.id, 0), known)) for c in containers[pod.uid]]
                of_images = [below(root / "volumes", FileName(v.name)) for v in pod.spec.volumes if v.image]
                images = [path for volume in of_images for path in directories_of(volume)]
                roots = dict.fromkeys([*volumes.values(), *(layer for _, layer in layers if layer), *images])
                goes_on = pod.uid in earlier and earlier[pod.uid].roots == tuple(roots)
                counted.append(
                    _PodFiles(pod, layers, volumes, images, earlier.pop(pod.uid) if goes_on else FileCount(roots))
                )
            for given_up in earlier.values():
                given_up.steps.close()
            deadline = time.monotonic() + COUNT_TIMEOUT
            count_in_turns([files.count for files in counted], lambda: time.monotonic() > deadline)
            return counted

        counted = await self._blocking(count)
        self._unfinished = {files.pod.uid: files.count for files in counted if not files.count.has_ended}
        return counted

    def _disk_of(self, files: _PodFiles, reported: Mapping[str, int]) -> PodUsage:
        containers: defaultdict[str, int] = defaultdict(int)
        logs: defaultdict[str, int] = defaultdict(int)
        for container, layer in files.layers:
            # Runtimes walk by path, and miss what is deeper than PATH_MAX.
            containers[container.name] += max(reported.get(container.id, 0), files.count.size[layer] if layer else 0)
            if container.log_path is not None:
                logs[container.name] += sum(_size(part) for part in parts(container.log_path))
        together = {name: size + logs[name] for name, size in containers.items()}
        return replace(files.usage(together, files.count.size), logs=dict(logs))


def _disk(path: Path) -> SignalObservation:
    usage = shutil.disk_usage(path)
    return SignalObservation(usage.free, usage.total)


def _inodes(path: Path) -> SignalObservation:
    """Btrfs and others that have no fixed number say 0 of 0, and must meet no threshold."""
    status = os.statvfs(path)
    return SignalObservation(status.f_favail, status.f_files) if status.f_files else SignalObservation(2**62, 2**62)


def _upper_directories(process: str) -> dict[Path, str]:
    """The upper directories of the overlays that a process sees, and where they are mounted."""
    try:
        mounts = os.fsdecode(Path(f"/proc/{process}/mounts").read_bytes())
    except OSError:
        return {}
    return {
        Path(upper): point for point, upper in re.findall(r"^\S+ (\S+) overlay \S*\bupperdir=([^,\s]+)", mounts, re.M)
    }


def _writable_layer(pid: int, known: Collection[Path]) -> Path | None:
    """The upper directory of a process's root, if that is an overlay. Docker does not count a container's files.

    It must be among the host's own: in a user namespace, a container mounts overlays with any text for a path.
    """
    return next((path for path, point in _upper_directories(str(pid)).items() if point == "/" and path in known), None)


def _size(path: Path) -> int:
    try:
        return path.lstat().st_blocks * 512
    except OSError:
        return 0


def tree_size(root: Path) -> int:
    """Bytes that a directory takes on its own file system; a file with several names counts once."""
    return tree.usage(root)[0]
