"""Unpacks a tar archive into a new directory while it arrives in pieces. tar is confined as restic is."""

from __future__ import annotations

import asyncio
import contextlib
import os
import tempfile
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from kybern import command
from kybern.api import errors
from kybern.backups.errors import BackupError
from kybern.formats.tar import END_OF_ARCHIVE, MAX_PIECES_IN_FLIGHT, PIECE_BYTES, UNPACK, reuse_buffers
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.tasks import spawn
from node.volumes.fs.confinement import Confinement
from node.volumes.interface import MakeRoom

# The client sends a piece every few seconds, even if the piece is empty.
IDLE_TIMEOUT = 45.0
# An import keeps the other requests of its namespace waiting, so it ends if all pieces are empty for this long.
STALL_TIMEOUT = 600.0
_DISK_TIMEOUT = 300.0
_KILL_TIMEOUT = 5.0
_SYNC_BYTES = 256 << 20
_MAX_ERROR_LENGTH = 400
# Pieces that wait for tar, so that the network and the disk work at the same time.
_MAX_QUEUED = 4
# Small files take more room on the disk than in the archive.
_ROOM_FACTOR = 4
_TAR = (*UNPACK, "--same-owner", "--delay-directory-restore")


@dataclass(slots=True)
class _Upload:
    """The state of one archive's upload, with the queue of pieces that wait for tar."""

    # The bytes of each piece, and whether it is the last.
    pieces: asyncio.Queue[tuple[bytes, bool]] = field(default_factory=lambda: asyncio.Queue(_MAX_QUEUED))
    # The bytes that were accepted so far.
    offset: int = 0
    changed: asyncio.Condition = field(default_factory=asyncio.Condition)
    has_ended: bool = False

    def can_answer(self, piece: pb.ArchivePiece) -> bool:
        """Whether a piece can be handled now, without waiting for room in the queue or for an earlier piece."""
        if self.has_ended:
            raise errors.unavailable("it does not wait for this archive")
        ahead = piece.offset - self.offset
        return not self.pieces.full() if ahead == 0 else not 0 < ahead < MAX_PIECES_IN_FLIGHT * PIECE_BYTES

    async def notify(self) -> None:
        """Wake the tasks that wait for a change of this upload."""
        async with self.changed:
            self.changed.notify_all()


class Imports:
    """Receives uploaded tar archives and unpacks them. Each upload is keyed by its target directory's identity."""

    def __init__(self, make_room: MakeRoom | None = None) -> None:
        self._make_room = make_room
        self._uploads: dict[str, _Upload] = {}

    async def receive(self, identity: str, piece: pb.ArchivePiece) -> None:
        """Queue a piece of an archive for `unpack`. A duplicate piece is ignored.

        Raises:
            StatusError: 503 when the piece should be sent again later.
            BackupError: when earlier pieces are missing.
        """
        if (upload := self._uploads.get(identity)) is None:
            raise errors.unavailable("it does not wait for this archive")
        try:
            async with asyncio.timeout(IDLE_TIMEOUT / 2), upload.changed:
                await upload.changed.wait_for(lambda: upload.can_answer(piece))
                if piece.offset > upload.offset:
                    raise BackupError("the import was interrupted, and the beginning of the archive is gone")
                if piece.offset == upload.offset:
                    # Each access to the field copies its bytes.
                    upload.pieces.put_nowait((data := piece.data, piece.last))
                    upload.offset += len(data)
                    upload.changed.notify_all()
        except TimeoutError:
            raise errors.unavailable("its disk is slow, or an earlier piece is missing") from None

    async def unpack(self, identity: str, target: Confinement) -> None:
        """Run tar on the pieces that `receive` queues, and return when the whole archive is unpacked in `target`.

        Raises:
            BackupError: when the archive is invalid or does not arrive, or the disk refuses.
        """
        reuse_buffers()
        wrapper = ("setpriv", "--pdeathsig", "KILL", "choom", "-n", "500", "--", *target.wrapper)
        with tempfile.TemporaryFile() as said:
            process = await asyncio.create_subprocess_exec(
                *wrapper, *_TAR, f"--directory={target.path}",
                stdin=asyncio.subprocess.PIPE, stdout=said, stderr=said, pass_fds=(target.namespace,),
                env={"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"},
            )  # fmt: skip
            upload = self._uploads[identity] = _Upload()
            syncing = spawn(_keep_syncing(upload, target.path), name="import-sync", expected=(OSError,))
            try:
                whole = await _feed(upload, process, said.fileno(), partial(self._prepare, target.path))
                async with asyncio.timeout(_DISK_TIMEOUT):
                    code = await process.wait()
                # The kernel reports a failed write only once, so the result of every sync must be checked.
                upload.has_ended = True
                await upload.notify()
                await syncing
            except TimeoutError:
                raise BackupError(f"the disk has taken nothing for {_DISK_TIMEOUT:g} s") from None
            finally:
                del self._uploads[identity]
                syncing.cancel()
                upload.has_ended = True
                with contextlib.suppress(ProcessLookupError, TimeoutError):
                    process.kill()
                    async with asyncio.timeout(_KILL_TIMEOUT):
                        await process.wait()
                await upload.notify()
            text = os.pread(said.fileno(), _MAX_ERROR_LENGTH, 0).decode(errors="replace")
        if code != 0:
            raise BackupError("; ".join(text.splitlines()[:3]) or f"tar: exit code {code}")
        if not whole:
            raise BackupError("the archive is cut off, or is no tar archive")

    async def _prepare(self, path: Path, size: int) -> None:
        """Make room for a piece that has arrived. The disks' owner looks too seldom for a small disk."""
        if self._make_room is not None:
            await self._make_room(path, size * _ROOM_FACTOR)


async def _keep_syncing(upload: _Upload, path: Path) -> None:
    """Sync the file system periodically during an upload, so that the final sync need not write gigabytes."""
    synced = 0

    def is_due() -> bool:
        """Whether the upload has ended, or enough data has arrived for another sync to disk."""
        return upload.has_ended or upload.offset - synced > _SYNC_BYTES

    while True:
        async with upload.changed:
            await upload.changed.wait_for(is_due)
        if upload.has_ended:
            return
        synced = upload.offset
        await command.run_async(["sync", "--file-system", path], timeout=None)


async def _feed(
    upload: _Upload, process: asyncio.subprocess.Process, output: int, prepare: Callable[[int], Awaitable[None]]
) -> bool:
    """Write the upload's pieces to tar. Return whether all were written, including the end-of-archive marker.

    `prepare` is told the size of each piece first. tar itself accepts an archive without that marker.
    """
    if (pipe := process.stdin) is None:
        return False
    tail, now = b"", asyncio.get_running_loop().time
    advanced = now()
    try:
        # The size of tar's output is limited, because tar continues after an error and prints a line for each file.
        while process.returncode is None and os.fstat(output).st_size < 1 << 20:
            try:
                async with asyncio.timeout(IDLE_TIMEOUT):
                    data, last = await upload.pieces.get()
            except TimeoutError:
                raise BackupError(f"nothing of the archive has arrived for {IDLE_TIMEOUT:g} s") from None
            if not (data or last) and now() - advanced > STALL_TIMEOUT:
                raise BackupError(f"the source of the archive has delivered nothing for {STALL_TIMEOUT:g} s")
            await prepare(len(data))
            if pipe.is_closing():
                break
            await upload.notify()
            pipe.write(data)
            async with asyncio.timeout(_DISK_TIMEOUT):
                await pipe.drain()
            tail = (tail + data[-len(END_OF_ARCHIVE) :])[-len(END_OF_ARCHIVE) :]
            advanced = now() if data else advanced
            if last:
                return tail == END_OF_ARCHIVE
    except ConnectionError:
        pass
    finally:
        pipe.close()
    return False
