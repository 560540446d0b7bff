"""Unpacks a tar archive into a new directory while it arrives in pieces. tar is confined as restic is."""

from __future__ import annotations

import asyncio
import contextlib
import os
import tempfile
from dataclasses import dataclass, field

from kybern.api import errors
from kybern.backups.errors import BackupError
from kybern.formats.tar import reuse_buffers
from kybern.pb.v1 import node_agent_pb2 as pb
from node.volumes.fs.confinement import Confinement

# The command sends a piece every few seconds, if need be an empty one.
IDLE_TIMEOUT = 45.0
_DISK_TIMEOUT, _KILL_TIMEOUT = 300.0, 5.0
_MAX_ERROR_LENGTH = 400
# Pieces that wait for tar, so that the network and the disk work at the same time.
_MAX_QUEUED = 4
_END_OF_ARCHIVE = bytes(1024)
# Only the attributes that a container could set itself. `--ignore-zeros` makes tar read all of its input.
_TAR = (
    "tar", "--extract", "--file=-", "--ignore-zeros", "--preserve-permissions", "--same-owner", "--numeric-owner",
    "--delay-directory-restore", "--acls", "--xattrs", "--xattrs-include=user.*",
    "--xattrs-include=security.capability", "--warning=no-timestamp", "--warning=no-unknown-keyword",
    "--record-size=256K", "--read-full-records",
)  # fmt: skip


@dataclass(slots=True)
class _Upload:
    pieces: asyncio.Queue[pb.ArchivePiece] = field(default_factory=lambda: asyncio.Queue(_MAX_QUEUED))
    # The bytes that were accepted so far.
    offset: int = 0


class Imports:
    """The archives that are being unpacked, by the identities of their directories."""

    def __init__(self) -> None:
        self._uploads: dict[str, _Upload] = {}

    async def receive(self, identity: str, piece: pb.ArchivePiece) -> None:
        """Pass a piece on to `unpack`. One that comes a second time is dropped.

        Raises:
            StatusError: 503 when it should be sent again later.
            BackupError: when earlier ones are missing.
        """
        if (upload := self._uploads.get(identity)) is None:
            raise errors.unavailable("it does not wait for this archive")
        if piece.offset > upload.offset:
            raise BackupError("the import was interrupted, and the beginning of the archive is gone")
        try:
            async with asyncio.timeout(IDLE_TIMEOUT / 2):
                # Not `put`: a piece and its repetition must not both wait for their turn.
                while piece.offset == upload.offset and upload.pieces.full():  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
        except TimeoutError:
            raise errors.unavailable("its disk is slow") from None
        if piece.offset == upload.offset:
            upload.offset += len(piece.data)
            upload.pieces.put_nowait(piece)

    async def unpack(self, identity: str, target: Confinement) -> None:
        """Return once all of the archive is in the directory.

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
            try:
                whole = await _feed(upload, process, said.fileno())
                async with asyncio.timeout(_DISK_TIMEOUT):
                    code = await process.wait()
            except TimeoutError:
                raise BackupError(f"the disk has taken nothing for {_DISK_TIMEOUT:g} s") from None
            finally:
                del self._uploads[identity]
                with contextlib.suppress(ProcessLookupError, TimeoutError):
                    process.kill()
                    async with asyncio.timeout(_KILL_TIMEOUT):
                        await process.wait()
            text = os.pread(said.fileno(), _MAX_ERROR_LENGTH, 0).decode(errors="replace")
        if code != 0:
            raise BackupError("; ".join(text.splitlines()[:3]) or f"tar: exit code {code}")
        if not whole:
            raise BackupError("the archive is cut off, or is no tar archive")


async def _feed(upload: _Upload, process: asyncio.subprocess.Process, output: int) -> bool:
    """Returns whether all was written, with an archive's end, which tar itself does not insist on."""
    if (pipe := process.stdin) is None:
        return False
    tail = b""
    try:
        # tar goes on after an error, with a line for each file.
        while process.returncode is None and os.fstat(output).st_size < 1 << 20:
            try:
                async with asyncio.timeout(IDLE_TIMEOUT):
                    piece = await upload.pieces.get()
            except TimeoutError:
                raise BackupError(f"nothing of the archive has arrived for {IDLE_TIMEOUT:g} s") from None
            if pipe.is_closing():
                break
            # Each access to the field copies its bytes.
            pipe.write(data := piece.data)
            async with asyncio.timeout(_DISK_TIMEOUT):
                await pipe.drain()
            tail = (tail + data[-len(_END_OF_ARCHIVE) :])[-len(_END_OF_ARCHIVE) :]
            if piece.last:
                return tail == _END_OF_ARCHIVE
    except ConnectionError:
        pass
    finally:
        pipe.close()
    return False
