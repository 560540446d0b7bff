"""Backups that are one tar file, streamed to and from restic: the cluster's state, and the pushed images."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import tarfile
from collections.abc import AsyncGenerator, AsyncIterator, Sequence

from kybern.backups.errors import BackupError
from kybern.backups.restic import Restic, Saved

FILE_NAME = "backup.tar"
# Two blocks of zeros end a tar archive.
END = bytes(2 * tarfile.BLOCKSIZE)
_CHUNK_BYTES = 512 << 10


def header(name: str, size: int) -> bytes:
    """Return the tar header for a member of this size. The name may have at most 100 bytes. Pure."""
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = size, 0o600
    return entry.tobuf(tarfile.GNU_FORMAT)


def padding(size: int) -> bytes:
    """Return the zeros that pad a tar member of this size to a whole block. Pure."""
    return bytes(-size % tarfile.BLOCKSIZE)


def member(name: str, content: bytes) -> bytes:
    """Return a complete tar member: header, content and padding. Pure."""
    return header(name, len(content)) + content + padding(len(content))


async def save(restic: Restic, chunks: AsyncGenerator[bytes, None], host: str, tags: Sequence[str]) -> Saved:
    """Stream a tar archive into a new restic snapshot.

    If `chunks` raises, restic is stopped before it sees the end of its input, so no truncated snapshot is saved.

    Raises:
        BackupError: when restic fails.
    """
    ours, theirs = socket.socketpair()
    ours.setblocking(False)

    async def feed() -> None:
        """Write the archive's chunks to restic's standard input."""
        async with contextlib.aclosing(chunks):
            async for chunk in chunks:
                await asyncio.get_running_loop().sock_sendall(ours, chunk)
        ours.shutdown(socket.SHUT_WR)

    with ours, theirs:
        options = ("--stdin", f"--stdin-filename={FILE_NAME}")
        saving = asyncio.create_task(restic.save(*options, host=host, tags=tags, stdin=theirs.fileno()))
        feeding = asyncio.create_task(feed())
        try:
            done, _ = await asyncio.wait([saving, feeding], return_when=asyncio.FIRST_EXCEPTION)
            for task in done:
                task.result()
            return saving.result()
        finally:
            saving.cancel()
            feeding.cancel()
            await asyncio.gather(saving, feeding, return_exceptions=True)


class Reader:
    """A sequential reader of the tar archive that `restic dump` streams. Methods raise BackupError."""

    def __init__(self, source: socket.socket, dumping: asyncio.Task[None]) -> None:
        self._source = source
        self._dumping = dumping
        self._left = self._padding = 0

    async def next(self) -> tarfile.TarInfo | None:
        """Skip the rest of the current member, and return the next member's header, or None at the end."""
        async for _ in self.chunks():
            pass
        block = (await self._read_exactly(self._padding + tarfile.BLOCKSIZE))[self._padding :]
        if not any(block):
            return None
        try:
            entry = tarfile.TarInfo.frombuf(block, "utf-8", "replace")
        except tarfile.HeaderError as error:
            raise BackupError(f"the backup is not an archive: {error}") from error
        self._left, self._padding = entry.size, len(padding(entry.size))
        return entry

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the unread content of the current member in chunks."""
        while self._left:
            chunk = await self._read_exactly(min(self._left, _CHUNK_BYTES))
            self._left -= len(chunk)
            yield chunk

    async def _read_exactly(self, size: int) -> bytes:
        """Read exactly `size` bytes of the archive. Raise BackupError if the archive ends before that."""
        data = bytearray()
        while len(data) < size:
            if not (piece := await asyncio.get_running_loop().sock_recv(self._source, size - len(data))):
                await self._dumping
                raise BackupError("the backup ends too early")
            data += piece
        return bytes(data)


@contextlib.asynccontextmanager
async def reading(restic: Restic, snapshot: str) -> AsyncIterator[Reader]:
    """Yield a `Reader` for the tar archive in a snapshot. Nothing is written to the repository."""
    ours, theirs = socket.socketpair()
    ours.setblocking(False)

    async def dump() -> None:
        """Run `restic dump`, which writes the archive into the socket."""
        with theirs:
            await restic.run("dump", "--", snapshot, f"/{FILE_NAME}", lock=False, stdout=theirs.fileno())

    with ours, theirs:
        dumping = asyncio.create_task(dump())
        try:
            yield Reader(ours, dumping)
        finally:
            dumping.cancel()
            await asyncio.gather(dumping, return_exceptions=True)
