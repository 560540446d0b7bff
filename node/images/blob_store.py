"""The blobs of pushed images that this node keeps for the cluster: a file for each, named by its digest."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import os
import secrets
import shutil
import time
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import BinaryIO

from kybern import atomic_file
from kybern.api import errors
from kybern.api.errors import Reason, StatusError
from kybern.clock import Clock
from kybern.config.rules.thresholds import Threshold
from kybern.images.blob_client import NO_ROOM, StoredBlob
from kybern.images.manifests import CHUNK_BYTES, UNUSED_TIMEOUT, Blob, is_digest
from node.disk.policy import eviction_level

log = logging.getLogger(__name__)

_ALGORITHM = "sha256:"
# The longest step, in seconds, in which a file system keeps times.
_TIME_STEP = 1.0

# Tries to give the disk of a path this many free bytes.
MakeRoom = Callable[[Path, int], Awaitable[None]]


class BlobStore:
    """Every method raises StatusError. Times of use are kept in memory: after a restart, all blobs count as new."""

    def __init__(
        self, directory: Path, eviction: Mapping[str, Threshold], clock: Clock, make_room: MakeRoom | None = None
    ) -> None:
        self._make_room = make_room
        self._directory = directory
        self._eviction = eviction
        self._clock = clock
        self._started = clock.monotonic()
        self._touched: dict[str, float] = {}
        self._incoming_bytes = 0
        self._swept = False
        self._sweeping = asyncio.Lock()

    async def all(self) -> list[StoredBlob]:
        """All blobs."""
        await self._sweep()
        with self._disk_errors():
            paths = await asyncio.to_thread(list, self._directory.glob("*"))
        digests = {digest for path in paths if is_digest(digest := _ALGORITHM + path.name)}
        recent = self._clock.monotonic() - UNUSED_TIMEOUT
        self._touched = {key: at for key, at in self._touched.items() if key in digests or at > recent}
        return await self._stat(digests)

    async def version(self) -> str:
        """A text that differs after a blob has come or gone, also by somebody else's hand."""

        def stat() -> str:
            with contextlib.suppress(FileNotFoundError):
                status = self._directory.stat()
                # A directory's time has coarse steps, so a second change can follow within the same one.
                is_fresh = 0 <= time.time() - status.st_ctime < _TIME_STEP
                return "" if is_fresh else f"{status.st_ino}/{status.st_ctime_ns}"
            return "none"

        with self._disk_errors():
            return await asyncio.to_thread(stat)

    async def touch(self, digests: Iterable[str]) -> list[StoredBlob]:
        """Mark blobs as in use; returns those that are here."""
        marks = dict.fromkeys(map(_checked, digests), self._clock.monotonic())
        self._touched |= marks
        return await self._stat(marks)

    @contextlib.asynccontextmanager
    async def room_for(self, blob: Blob) -> AsyncGenerator[None, None]:
        """Reserve disk space for a `write` within the block.

        Raises:
            StatusError: 507 when the blob would get pods evicted.
        """
        _checked(blob.digest)
        await self._sweep()
        with self._disk_errors():
            await asyncio.to_thread(atomic_file.make_directories, self._directory, mode=0o700)
            disk = await asyncio.to_thread(shutil.disk_usage, self._directory)
        reserve = eviction_level(disk.total, self._eviction)
        if self._make_room is not None and (needed := blob.size + self._incoming_bytes + reserve) > disk.free:
            await self._make_room(self._directory, needed)
            with self._disk_errors():
                disk = await asyncio.to_thread(shutil.disk_usage, self._directory)
        room = disk.free - self._incoming_bytes - reserve
        if blob.size > room:
            text = f"{self._directory} has {max(room, 0)} bytes above the eviction threshold; a layer needs {blob.size}"
            raise StatusError(NO_ROOM, Reason.INTERNAL, text)
        self._incoming_bytes += blob.size
        try:
            yield
        finally:
            self._incoming_bytes -= blob.size

    async def write(self, blob: Blob, chunks: AsyncIterable[bytes]) -> None:
        """Store a blob durably, or nothing.

        Raises:
            StatusError: 400 when the data do not match size and digest.
        """
        hasher, size = hashlib.sha256(), 0

        def append(file: BinaryIO, chunk: bytes) -> None:
            hasher.update(chunk)
            file.write(chunk)

        with self._disk_errors(), contextlib.ExitStack() as stack:
            file = stack.enter_context(atomic_file.replacing(self._path(blob.digest)))
            async for chunk in chunks:
                if (size := size + len(chunk)) > blob.size:
                    raise errors.bad_request(f"size: the data of {blob.digest} are longer than {blob.size} bytes")
                await asyncio.to_thread(append, file, chunk)
            if (size, _ALGORITHM + hasher.hexdigest()) != (blob.size, blob.digest):
                raise errors.bad_request(f"digest: the {size} bytes that arrived do not match {blob.digest}")
            self._touched[blob.digest] = self._clock.monotonic()
            await asyncio.to_thread(stack.pop_all().close)
        self._touched[blob.digest] = self._clock.monotonic()

    async def read(self, blob: Blob) -> AsyncGenerator[bytes, None]:
        """The contents. A damaged file is removed, so that it gets replaced, and its last piece is never given out.

        Raises:
            StatusError: 404 when it is not here, 500 when it is damaged.
        """
        path, hasher = self._path(blob.digest), hashlib.sha256()

        def take(file: BinaryIO) -> bytes:
            hasher.update(chunk := file.read(CHUNK_BYTES))
            return chunk

        with self._disk_errors(), path.open("rb") as file:
            if os.fstat(file.fileno()).st_size != blob.size:
                raise StatusError(404, Reason.NOT_FOUND, f"its copy of {blob.digest} has another size")
            chunk = await asyncio.to_thread(take, file)
            while following := await asyncio.to_thread(take, file):
                yield chunk
                chunk = following
            if _ALGORITHM + hasher.hexdigest() != blob.digest:
                log.warning("%s is damaged; it is removed and will be copied again", path)
                await self._remove(path)
                raise errors.internal(f"its copy of {blob.digest} was damaged")
            yield chunk

    async def delete(self, digest: str, stamp: float) -> None:
        """Remove a blob, unless it was touched after the listing that gave `stamp`."""
        if self._touched.get(digest, self._started) == stamp:
            with self._disk_errors(), contextlib.suppress(FileNotFoundError):
                await self._remove(self._path(digest))

    async def _remove(self, path: Path) -> None:
        # No touch can come between the caller's check and this rename; freeing the blocks takes longer.
        trash = path.rename(path.with_name(f".{secrets.token_hex(8)}.old"))  # noqa: ASYNC240
        await asyncio.to_thread(trash.unlink, missing_ok=True)

    async def _stat(self, digests: Iterable[str]) -> list[StoredBlob]:
        def sizes() -> Iterator[Blob]:
            for digest in digests:
                with contextlib.suppress(FileNotFoundError):
                    yield Blob(digest, self._path(digest).stat().st_size)

        with self._disk_errors():
            blobs = await asyncio.to_thread(list, sizes())
        now, stamps = self._clock.monotonic(), [self._touched.get(blob.digest, self._started) for blob in blobs]
        return [StoredBlob(blob, now - stamp, stamp) for blob, stamp in zip(blobs, stamps, strict=True)]

    async def _sweep(self) -> None:
        """Remove the temporary files of an agent that was killed; once, before this one makes any."""

        def sweep() -> None:
            for path in self._directory.glob(".*"):
                path.unlink(missing_ok=True)

        async with self._sweeping:
            if not self._swept:
                with self._disk_errors():
                    await asyncio.to_thread(sweep)
                self._swept = True

    def _path(self, digest: str) -> Path:
        return self._directory / _checked(digest).removeprefix(_ALGORITHM)

    @contextlib.contextmanager
    def _disk_errors(self) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError:
            raise StatusError(404, Reason.NOT_FOUND, "it does not have the layer") from None
        except OSError as error:
            raise errors.unavailable(f"{self._directory}: {error.strerror or error}") from error


def _checked(digest: str) -> str:
    if not is_digest(digest):
        raise errors.bad_request("digest: it must be sha256: and 64 hexadecimal digits")
    return digest
