"""Measures the node's free memory and disk, and each pod's usage."""

from __future__ import annotations

import logging
import os
import re
import shutil
from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from typing_extensions import override

from kybern.api.types import Pod
from kybern.config.thresholds import IMAGE_DISK, IMAGE_INODES, MEMORY, NODE_DISK, NODE_INODES, PIDS
from node.agent.eviction.manager import PodUsage, SignalObservation, StatsProvider
from node.agent.nodestatus import machine_info
from node.agent.pleg import PLEG
from node.runtime.interface import Runtime
from node.runtime.logs.reader import parts
from node.runtime.stats import cadvisor
from node.volumes.fs import tree
from node.volumes.interface import Blocking
from node.volumes.manager import VolumeManager

log = logging.getLogger(__name__)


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

    async def images(self) -> Path:
        """Where the runtime keeps images."""
        if self._images is None:
            self._images = await self._runtime.image_directory()
        return self._images

    async def image_usage(self) -> tuple[int, int]:
        """Used and total bytes of the file system that holds images."""
        disk = await self._blocking(partial(_disk, await self.images()))
        return disk.total - disk.free, disk.total

    @override
    async def available(self) -> Mapping[str, SignalObservation]:
        """The free resources by eviction signal; imagefs is left out when it is the node's own disk."""
        memory = machine_info.meminfo()
        images = await self.images()

        def disks() -> dict[str, SignalObservation]:
            observations = {NODE_DISK: _disk(self._data_dir), NODE_INODES: _inodes(self._data_dir)}
            if images.exists() and images.stat().st_dev != self._data_dir.stat().st_dev:
                observations |= {IMAGE_DISK: _disk(images), IMAGE_INODES: _inodes(images)}
            return observations

        used_pids, max_pids = machine_info.process_ids()
        return {
            MEMORY: SignalObservation(memory["MemAvailable"], memory["MemTotal"]),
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
        if not pods:
            return []
        layers = await self._runtime.layer_bytes()
        usages = []
        for pod in pods:
            try:
                usages.append(await self._blocking(partial(self._disk_of, pod, layers)))
            except OSError as error:
                log.warning("cannot measure the disk usage of pod %s: %s", pod.key, error)
        return usages

    @override
    async def inodes(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        pids = {usage.container_id: usage.pid for usage in await self._runtime.usage()}
        usages = []
        for pod in pods:
            try:
                usages.append(await self._blocking(partial(self._inodes_of, pod, pids)))
            except OSError as error:
                log.warning("cannot count the files of pod %s: %s", pod.key, error)
        return usages

    @override
    async def pids(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        used: defaultdict[str, dict[str, int]] = defaultdict(dict)
        for usage in await self._runtime.usage():
            used[usage.pod.uid][usage.name] = int(cadvisor.container_values(usage.pid).get("container_threads", 0))
        return [PodUsage(pod, used[pod.uid], {}) for pod in pods]

    def _inodes_of(self, pod: Pod, pids: Mapping[str, int]) -> PodUsage:
        layers = {
            c.name: _writable_layer(pids.get(c.id, 0)) for c in self._pleg.seen(pod.uid).containers if c.id in pids
        }
        root = self._volumes.pod_dir(pod.uid)
        on_disk = [v.name for v in pod.spec.volumes if v.empty_dir is not None and not v.empty_dir.medium]
        containers = {name: tree.usage(layer)[1] for name, layer in layers.items() if layer is not None}
        return PodUsage(pod, containers, {name: tree.usage(root / "volumes" / name)[1] for name in on_disk})

    def _disk_of(self, pod: Pod, layers: Mapping[str, int]) -> PodUsage:
        containers: defaultdict[str, int] = defaultdict(int)
        for container in self._pleg.seen(pod.uid).containers:
            containers[container.name] += layers.get(container.id, 0)
            if container.log_path is not None:
                containers[container.name] += sum(_size(part) for part in parts(container.log_path))
        root = self._volumes.pod_dir(pod.uid)
        on_disk = [v.name for v in pod.spec.volumes if v.empty_dir is not None and not v.empty_dir.medium]
        volumes = {name: tree_size(root / "volumes" / name) for name in on_disk}
        # Containers can write /etc/hosts and their termination logs too. No volume has such a name.
        volumes |= {f"/{name}": tree_size(root / name) for name in ("etc", "containers")}
        return PodUsage(pod, dict(containers), volumes)


def _disk(path: Path) -> SignalObservation:
    usage = shutil.disk_usage(path)
    return SignalObservation(usage.free, usage.total)


def _inodes(path: Path) -> SignalObservation:
    """Btrfs and others that have no fixed number say 0 of 0, and must meet no threshold."""
    status = os.statvfs(path)
    return SignalObservation(status.f_favail, status.f_files) if status.f_files else SignalObservation(2**62, 2**62)


def _writable_layer(pid: int) -> Path | None:
    """The upper directory of a process's root, if that is an overlay. Docker does not count a container's files."""
    try:
        mounts = Path(f"/proc/{pid}/mounts").read_text(errors="surrogateescape")
    except OSError:
        return None
    match = re.match(r"overlay / overlay \S*\bupperdir=([^,\s]+)", mounts)
    return Path(match[1]) if match else None


def _size(path: Path) -> int:
    try:
        return path.lstat().st_blocks * 512
    except FileNotFoundError:
        return 0


def tree_size(root: Path) -> int:
    """Bytes that a directory takes on its own file system; a file with several names counts once."""
    return tree.usage(root)[0]
