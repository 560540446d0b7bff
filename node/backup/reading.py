"""Backs up a volume that pods may be writing to, and detects whether the snapshot is consistent."""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Collection
from pathlib import Path

from kybern import atomic_file
from kybern.backups.errors import BackupError
from kybern.backups.marks import PARTIAL
from kybern.backups.restic import Restic, Saved
from kybern.pb.v1 import node_agent_pb2 as pb
from node.agent.prober.pauses import Pauses
from node.backup import contents, processes
from node.backup.contents import Contents
from node.backup.freezing import Freezing
from node.backup.hooks import Hooks
from node.runtime.interface import Runtime
from node.volumes.fs.confinement import Confinement
from node.volumes.fs.mounts import mount_points
from node.volumes.interface import run_in_thread

# Tags with the bytes of a snapshot's files, with and without holes.
SIZE = "bytes="
ROOM = "room="


class Reader:
    """Takes restic snapshots of this node's volumes, with the hooks and pauses of their pods.

    `folder` holds the records that must survive a restart of the agent: pending post-hooks, paused containers, and the
    volumes with memory-mapped files.
    """

    def __init__(self, folder: Path, runtime: Runtime, pauses: Pauses) -> None:
        self._folder = folder
        self._hooks = Hooks(folder, runtime)
        self._freezing = Freezing(folder, runtime, pauses)

    async def recover(self) -> None:
        """Thaw the containers that a previous run of the agent left frozen, and start its pending post-hooks."""
        await self._freezing.recover()
        await self._hooks.recover()

    async def close(self) -> None:
        """Wait briefly for running hooks and then cancel them, because the agent is stopping."""
        await self._hooks.close()

    async def read(self, request: pb.VolumeRequest, restic: Restic, volume: Confinement) -> pb.VolumeResponse:
        """Back up a volume. The response has the snapshot, whether files changed meanwhile, and any warnings."""
        warnings: list[str] = []
        # restic skips files whose times are as in the last backup, and a mapping may have changed them since.
        mark = self._folder / f"{hashlib.sha256(os.fsencode(volume.path)).hexdigest()}.mapped"
        pausing = [hook for hook in request.hooks if hook.pause]

        async def measure(frozen: Collection[str] = (), *, since_ns: int = 0, audit: bool = False) -> Contents:
            """Scan the volume's files, and note on the node's disk if any of them is mapped for writing."""
            mapped = await contents.watched(lambda _: processes.mapped_files(tuple(frozen)))
            since = since_ns or time.time_ns()
            found = await contents.watched(
                lambda tick: contents.measure(volume.directory, tick, since_ns=since, mapped=mapped, audit=audit)
            )
            if found.mapped and not await run_in_thread(mark.exists):
                await run_in_thread(lambda: atomic_file.write(mark, b""))
            return found

        async with self._hooks.around(request.hooks, warnings):
            # File times lag behind the clock a little.
            began = time.time_ns() - 1_000_000_000
            before = first = await measure(audit=True)
            if pausing:
                # This first pass never becomes a backup. It uploads most of the data, so that the pause is short.
                await restic.backup(volume, request.claim, [PARTIAL])
            async with self._freezing.paused(pausing) as frozen:
                if pausing:
                    began = time.time_ns() - 1_000_000_000
                    before = await measure(frozen)
                tags = [*request.tags, PARTIAL, f"{SIZE}{before.size}", f"{ROOM}{before.room}"]
                read_all = request.read_all or await run_in_thread(mark.exists)
                saved = await restic.backup(volume, request.claim, tags, read_all=read_all)
                if saved.unreadable:
                    raise BackupError(saved.unreadable)
                after = await measure(frozen, since_ns=began)
        changed = after.fingerprint != before.fingerprint
        _check_complete(saved, after if changed else before)
        if not before.mapped and not after.mapped:
            await run_in_thread(lambda: mark.unlink(missing_ok=True))
        if not changed and (name := before.unwatched or after.unwatched):
            warnings.append(
                f"files may have changed while they were read: a running process writes to {name!r} through mmap, "
                "which file times do not show; the annotation backup.kybern.io/pause makes the backup consistent"
            )
        warnings += first.losses
        if mounted := await run_in_thread(lambda: _mounted_in(volume.path)):
            warnings.append(f"what is mounted in the volume is left out (such as {mounted!r})")
        backup = pb.VolumeBackup(id=saved.id, claim=request.claim, tags=tags, path=str(volume.path))
        return pb.VolumeResponse(backups=[backup], changed=changed, warnings=warnings)


def _check_complete(saved: Saved, found: Contents) -> None:
    """Raise BackupError if a snapshot has fewer files or bytes than stayed unchanged, whatever restic reported."""
    if saved.files < found.settled_files or saved.size < found.settled_size:
        raise BackupError(
            f"restic saved {saved.files} files with {saved.size} bytes, but the volume has at least "
            f"{found.settled_files} with {found.settled_size}"
        )


def _mounted_in(path: Path) -> str:
    """One of the host's mount points below a directory, relative to it; empty if there is none."""
    return next((str(point.relative_to(path)) for point in mount_points() if path in point.parents), "")
