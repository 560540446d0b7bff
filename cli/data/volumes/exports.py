"""The client's side of an export: reads the archive of a claim or a backup, and gives it to a target.

`read` streams the answer of the master's export route as parts: bytes of a tar archive, and `Note`s that say where an
archive begins and that it is complete. A `Receiver` writes them to the target, which is a tar file or a folder. If
files change while the node reads them, a second archive begins, and replaces the first.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, Callable
from typing import Self

import msgspec

from cli.data.volumes.targets import Resumable, Target
from kybern.api.records.routes.volume_exports import EXPORT_PATH, FrameReader, Note
from kybern.client.rest import Api
from kybern.errors import UserError
from kybern.formats.tar import END_OF_ARCHIVE, reuse_buffers
from kybern.formatting import printable

# The pieces of an archive, between a note that it begins and a note that it is complete.
Parts = AsyncGenerator[bytes | Note, None]
# A callback that gets the number of bytes received, and the estimated total, which is 0 if unknown.
Progress = Callable[[int, int], object]

# Seconds without data. The master may have to list the backups before it sends the first frame.
_SILENCE_TIMEOUT = 200.0


async def read(
    api: Api, namespace: str, claim: str, backup: str = "", *, into: Target | None = None, only: str = ""
) -> Parts:
    """Yield the archive of a claim, or of its `backup` (a full id), or of `only` one path in that backup.

    If an interrupted export has left pieces in the target `into`, the node gets their checksums. For each piece that is
    unchanged, it sends a note instead of the bytes.

    Raises:
        StatusError: when the API refuses, or the answer breaks off.
        UserError: when the master cannot export.
    """
    reuse_buffers()
    try:
        held = into.held() if isinstance(into, Resumable) else b""
    except OSError as error:
        raise UserError(printable(f"cannot write {into}: {error.strerror or error}")) from error
    query = {"namespace": namespace, "claim": claim, **({"backup": backup} if backup else {})}
    query |= {"only": only} if only else {}
    async with contextlib.aclosing(_parts(api, query, held)) as parts:
        async for part in parts:
            yield part


async def check(api: Api, namespace: str, claim: str) -> None:
    """Raise any error that `read` would raise before the first byte, without touching the claim's pods."""
    async for _ in _parts(api, {"namespace": namespace, "claim": claim, "check": "true"}):
        pass


async def _parts(api: Api, query: dict[str, str], held: bytes = b"") -> Parts:
    reader = FrameReader()
    try:
        async with contextlib.aclosing(api.stream(EXPORT_PATH, query, _SILENCE_TIMEOUT, held)) as chunks:
            async for chunk in chunks:
                for part in reader.feed(chunk):
                    yield part
    except (ValueError, msgspec.DecodeError) as error:
        raise UserError(f"the master's answer cannot be read: {error}") from error


async def receive(parts: Parts, target: Target, progress: Progress = lambda *_: None) -> Note:
    """Write an archive to a target, and return its final note. The target is created only if the archive is complete.

    Raises:
        UserError, StatusError: when the archive cannot be read or written.
    """
    with Receiver(target, progress) as receiver:
        await receiver.take_all(parts)
    return receiver.outcome()


class Receiver:
    """Writes the parts of an export to a target, and closes the target after its `with` block.

    The target is finished only if the final note has the received size, and the archive has tar's end marker. So a
    truncated archive is never kept as complete. Methods raise UserError.
    """

    def __init__(self, target: Target, progress: Progress) -> None:
        self.target = target
        self._progress = progress
        self._total, self._tail = 0, b""
        self._outcome: Note | None = None
        # The number of bytes so far, and how many of them were reused from an interrupted export.
        self.size = self.reused = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.target.close()

    async def take_all(self, parts: Parts) -> None:
        """Process parts until the archive is complete, or there are no more."""
        async with contextlib.aclosing(parts):
            async for part in parts:
                self.take(part)
                if self._outcome is not None:
                    return

    def take(self, part: bytes | Note) -> None:
        """Process the next part: write its bytes, or act on its note."""
        try:
            if isinstance(part, bytes):
                self.target.write(part)
                self._count(part)
            elif part.same and isinstance(self.target, Resumable):
                self._count(self.target.reuse(part.same))
                self.reused += part.same
            elif part.error:
                raise UserError(printable(f"the export has failed: {part.error}"))
            elif part.begins is not None:
                self.size, self.reused, self._total, self._tail = 0, 0, part.begins, b""
                self.target.begin()
            elif part.complete == self.size and self._tail == END_OF_ARCHIVE:
                self._outcome = msgspec.structs.replace(part, warnings=(*part.warnings, *self.target.finish()))
        except OSError as error:
            raise UserError(printable(f"cannot write {self.target}: {error.strerror or error}")) from error

    def _count(self, data: bytes) -> None:
        self.size += len(data)
        self._tail = (self._tail + data[-len(END_OF_ARCHIVE) :])[-len(END_OF_ARCHIVE) :]
        self._progress(self.size, self._total)

    def outcome(self) -> Note:
        """Return the archive's final note. Raise UserError if the archive is incomplete."""
        if self._outcome is None:
            raise UserError("the export has failed: the archive is cut off")
        return self._outcome
