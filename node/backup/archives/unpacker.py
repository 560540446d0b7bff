"""Runs the tar that unpacks an import's archive, and feeds it the archive piece by piece.

tar runs in a confinement: a mount namespace in which the archive's symbolic links cannot lead to the host's files. If
the upload is interrupted, tar can be left waiting for the next byte, and a later import continues with the same process
(`kept_imports.py`).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import tempfile
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import IO

from kybern import command
from kybern.backups.errors import BackupError
from kybern.formats.checksums import Checksum
from kybern.formats.tar import END_OF_ARCHIVE, UNPACK
from kybern.tasks import spawn
from node.backup.archives import pipes
from node.volumes.fs.confinement import Confinement

_DISK_TIMEOUT = 300.0
_KILL_TIMEOUT = 5.0
SYNC_BYTES = 128 << 20
_MAX_ERROR_LENGTH = 400
# An import fails once tar has printed this much. tar continues after an error, and prints a line for each file.
_MAX_OUTPUT_BYTES = 1 << 20
_TAR = (*UNPACK, "--same-owner", "--delay-directory-restore")


class Unpacker:
    """A running tar process, which its user must `stop`. Its directory may be renamed once it has begun to write.

    Methods raise BackupError when the archive is invalid or the disk refuses, and OSError.
    """

    def __init__(self, process: asyncio.subprocess.Process, pipe: IO[bytes], said: IO[bytes], disk: Path) -> None:
        self._process = process
        self._pipe = pipe
        self._said = said
        self._disk = disk
        # The checksum of all pieces that were passed to `write`.
        self.checksum = Checksum()
        self._unwritten, self._tail = memoryview(b""), b""
        self._syncing: asyncio.Task[object] | None = None
        self._synced = 0

    @classmethod
    async def start(cls, target: Confinement, disk: Path, options: Sequence[str] = ()) -> Unpacker:
        """Start tar in `target`.

        `disk` is a directory on the same file system that will not be renamed, for syncing.
        """
        wrapper = ("setpriv", "--pdeathsig", "KILL", "choom", "-n", "500", "--", *target.wrapper)
        with contextlib.ExitStack() as stack:
            said = stack.enter_context(tempfile.TemporaryFile())
            pipe, stdin = map(stack.enter_context, pipes.create(to_program=True))
            process = await asyncio.create_subprocess_exec(
                *wrapper, *_TAR, *options, f"--directory={target.path}",
                stdin=stdin, stdout=said, stderr=said, pass_fds=(target.namespace,),
                env={"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"},
            )  # fmt: skip
            stdin.close()
            unpacking = cls(process, pipe, said, disk)
            stack.pop_all()
        return unpacking

    @property
    def can_go_on(self) -> bool:
        """Whether tar is waiting for more of the archive, and has printed no error."""
        return self._process.returncode is None and not self._pipe.closed and not os.fstat(self._said.fileno()).st_size

    async def write(self, piece: bytes) -> None:
        """Give tar the next piece. A call that is cancelled leaves the rest of it to the next call."""
        await self._flush()
        self.checksum.add(piece)
        self._unwritten = memoryview(piece)
        self._tail = (self._tail + piece[-len(END_OF_ARCHIVE) :])[-len(END_OF_ARCHIVE) :]
        await self._flush()
        self._sync_if_due()

    async def finish(self) -> None:
        """End the archive after its last piece, and wait until tar has unpacked it."""
        await self._flush()
        await self._wait()
        # The end marker is checked here, because tar itself accepts an archive that was cut off before it.
        if self._tail != END_OF_ARCHIVE:
            raise BackupError("the archive is cut off, or is no tar archive")
        if self._syncing is not None:
            await self._syncing

    async def stop(self) -> None:
        """End tar, if it still runs."""
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        if self._syncing is not None:
            self._syncing.cancel()
        self._pipe.close()
        self._said.close()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_KILL_TIMEOUT):
                await self._process.wait()

    async def _flush(self) -> None:
        """Write the rest of the current piece to tar. Fail if tar has exited, or has printed too many errors."""
        with contextlib.suppress(BrokenPipeError):
            async with _disk_timeout():
                while self._unwritten:
                    self._unwritten = self._unwritten[await pipes.write_some(self._pipe, self._unwritten) :]
        if self._unwritten or os.fstat(self._said.fileno()).st_size > _MAX_OUTPUT_BYTES:
            await self._wait()
            raise BackupError("the archive is cut off, or is no tar archive")

    async def _wait(self) -> None:
        """End tar's input, and wait for its exit code."""
        self._pipe.close()
        async with _disk_timeout():
            code = await self._process.wait()
        if code != 0:
            text = os.pread(self._said.fileno(), _MAX_ERROR_LENGTH, 0).decode(errors="replace")
            raise BackupError("; ".join(text.splitlines()[:3]) or f"tar: exit code {code}")

    def _sync_if_due(self) -> None:
        """Start a sync in the background if one is due, so that the final sync need not write gigabytes."""
        if self._syncing is not None:
            if not self._syncing.done():
                return
            # The kernel reports a failed write only once, so the result of every sync must be checked.
            self._syncing.result()
        if self.checksum.size - self._synced > SYNC_BYTES:
            self._synced = self.checksum.size
            sync = command.run_async(["sync", "--file-system", self._disk], timeout=None)
            self._syncing = spawn(sync, name="import-sync", expected=(OSError,))


@contextlib.asynccontextmanager
async def _disk_timeout() -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(_DISK_TIMEOUT):
            yield
    except TimeoutError:
        raise BackupError(f"the disk has taken nothing for {_DISK_TIMEOUT:g} s") from None
