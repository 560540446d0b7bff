"""Checks that the disks which pods need take writes and have room. Tells the agent when they do not.

The usual look writes nothing, so that it wears no SD card: a write of zero bytes fails on a file system that is
read-only or shut down, and hangs on one that is frozen. Only a real write finds a device that has failed unnoticed.
"""

from __future__ import annotations

import errno
import math
import os
import tempfile
from functools import partial
from pathlib import Path

from kybern import reasons
from kybern.config.models import CriRuntime
from kybern.config.rules import thresholds
from kybern.findings import Finding
from node.agent.agent import Agent
from node.disk.space import Space, shortage_of, space_of
from node.findings import on_node
from node.runtime.interface import ContainerRuntimeError
from node.volumes.fs.prober import PathProber
from node.volumes.interface import VolumeError

# Seconds between two real writes, and while a pod waits for its start.
WRITE_INTERVAL = 3600.0
_PENDING_WRITE_INTERVAL = 60.0
# Seconds after which a disk counts as hung. A busy SD card is slow too.
HANG_TIMEOUT = 45.0
_TEST_FILE = "write-test"
_FULL = (errno.ENOSPC, errno.EDQUOT)
# The agent itself lacks something. Any other error is the disk's.
_EXHAUSTED = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
# These errors count only for the agent's own folder, because the agent need not have access to the runtime's folders.
_CLOSED = (errno.EPERM, errno.EACCES, errno.ENOENT)


def try_folder(folder: Path, *, own: bool, write: bool) -> Space:
    """Test that a folder's file system accepts writes, and return its free space.

    With `write`, one byte is really written to the device. Blocks.

    Raises:
        OSError: when the file system accepts no writes.
    """
    space = space_of(folder)
    if space.read_only:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))
    if own:
        descriptor = os.open(folder / _TEST_FILE, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.write(descriptor, b"")
        finally:
            os.close(descriptor)
    if write or (space.total_bytes and not space.free_bytes) or (space.total_inodes and not space.free_inodes):
        with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
            file.write(b"\0")
            os.fsync(file.fileno())
    return space


class DiskCheck:
    """The health check for the disks with the agent's data, the runtime's images and a CRI runtime's logs."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._node = agent.context
        self._thresholds = thresholds.parse("eviction", self._node.config.eviction)
        self._prober = PathProber(self._node.blocking, HANG_TIMEOUT)
        self._images: Path | None = None
        self._spaces: dict[Path, Space] = {}
        self._written_at = -math.inf

    @property
    def devices(self) -> set[int]:
        """The device numbers of the file systems that this check covers."""
        return {space.device for space in self._spaces.values()}

    async def look(self) -> list[Finding]:
        """Test each disk, tell the agent the result, and return a finding if a disk accepts no writes.

        A disk that is merely full keeps the node ready, because evictions free space.
        """
        now = self._node.clock.monotonic()
        pending = any(worker.pod.status.phase == "Pending" for worker in self._agent.workers)
        write = now - self._written_at >= (_PENDING_WRITE_INTERVAL if pending else WRITE_INTERVAL)
        broken, full = "", None
        for folder in await self.folders():
            own = folder == self._node.config.data_dir
            try:
                self._spaces[folder] = await self._prober.run(folder, partial(try_folder, folder, own=own, write=write))
            except VolumeError:
                broken = f"the disk of {folder} has not answered for {HANG_TIMEOUT:.0f} s"
            except OSError as error:
                if error.errno in _FULL:
                    full = full or folder
                    self._spaces[folder] = await self._prober.run(folder, partial(space_of, folder))
                elif error.errno in _EXHAUSTED:
                    raise
                elif own or error.errno not in _CLOSED:
                    broken = f"{folder} takes no writes: {error.strerror}"
            if broken:
                break
        if broken or full:
            # Only another write can tell that it is over.
            self._written_at = -math.inf
        elif write:
            self._written_at = now
        self._agent.set_disk_state(broken, full=full is not None)
        step = on_node("see what the kernel says; then repair or replace the disk", "sudo dmesg --level=err,warn")
        return (
            [Finding(reasons.DISK_NOT_WRITABLE, f"The node cannot start pods, because {broken}.", step)]
            if broken
            else []
        )

    async def shortages(self) -> list[Finding]:
        """Return a finding if disks were short of space or inodes at the last test."""
        by_device = {space.device: (folder, space) for folder, space in reversed(self._spaces.items())}
        short = [(folder, s) for folder, space in by_device.values() if (s := shortage_of(space, self._thresholds))]
        if not short:
            return []
        short.sort(key=lambda entry: (entry[1].severity, entry[0]))
        folder, worst = short[0]
        disks = ", and ".join(f"the disk of {folder} {shortage.text}" for folder, shortage in short)
        evicts = self._agent.disk.evicts(self._spaces[folder])
        effect = "evicts pods and takes no new ones" if evicts else "takes no new pods"
        cause = f"The node is running out of space: {disks}. A node with a full disk {effect}."
        step = on_node("delete files or enlarge the disk", worst.command(folder))
        return [Finding(reasons.DISK_FILLING, cause, step, severity=worst.severity)]

    async def folders(self) -> list[Path]:
        """Return the folders to test: the agent's data directory, and the runtime's folders for images and logs."""
        config = self._node.config
        if self._images is None and self._agent.runtime_ready.is_set():
            try:
                self._images = await self._node.runtime.image_directory()
            except ContainerRuntimeError:
                self._images = None
        logs = config.runtime.log_directory if isinstance(config.runtime, CriRuntime) else None
        return [folder for folder in (config.data_dir, self._images, logs) if folder is not None]
