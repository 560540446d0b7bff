"""Syncs an image's layers before their first use, and repairs those that a power cut has damaged.

Runtimes record a layer as unpacked while its files are only in the page cache, and never unpack it again. A file beside
a layer's folder says that it has been found complete and then synced. A layer without that mark is checked, unless the
pull that has just ended has unpacked it.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import shutil
import tempfile
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, TypeVar
from weakref import WeakValueDictionary

from kybern.linux import sync_file_system
from node.runtime import pause
from node.runtime.interface import ContainerRuntimeError, Image
from node.runtime.layers.model import Archive, Layer, LayerStore, make_folder

log = logging.getLogger(__name__)

T = TypeVar("T")

MARK = "kybern-synced"
# The copy of an archive must not fill the disk under the node's pods.
_MIN_FREE_BYTES = 256 << 20
_MAX_REMEMBERED = 256

# The places from which a layer, given by its uncompressed digest, can be fetched again.
Origins = Callable[[str], AsyncGenerator[Archive, None]]


@dataclass(slots=True)
class Outcome:
    """How many files were restored, and whether a layer is known to be damaged still."""

    restored: int = 0
    is_damaged: bool = False


class LayerKeeper:
    """Looks after the images of one runtime."""

    def __init__(self, store: LayerStore) -> None:
        self._store = store
        self._turn = asyncio.Lock()
        self._locks: WeakValueDictionary[Path, asyncio.Lock] = WeakValueDictionary()
        # By image id. An image that is removed and comes back has other folders.
        self._known: dict[str, Sequence[Layer]] = {}
        # The images whose layers the runtime does not show, and that have been synced since their last pull.
        self._synced: set[str] = set()

    async def pulling(self, pull: Callable[[], Awaitable[Image]]) -> Image:
        """Run a pull, and sync and mark the layers that it has unpacked. Raises ContainerRuntimeError."""
        # These times are compared with those of files, so they are the system's.
        start = time.time()
        image = await pull()
        self._synced.discard(image.id)
        # `settle` follows, and reports what is wrong.
        with suppress(OSError):
            await asyncio.to_thread(_sync_new, await self._layers(image.id), start, time.time())
        return image

    async def settle(self, image_id: str, origins: Origins) -> Outcome:
        """Make an image fit for use. A layer that cannot be checked is only synced, and is tried again next time.

        Raises:
            ContainerRuntimeError: when the runtime does not answer.
        """
        outcome = Outcome()
        if image_id in self._synced:
            return outcome
        try:
            if not (layers := await self._layers(image_id)):
                await asyncio.to_thread(_sync, await self._store.image_directory(), [])
                self._synced.add(image_id)
            for layer in await asyncio.to_thread(_unmarked, layers):
                async with self._locks.setdefault(layer.folder, asyncio.Lock()):
                    if await asyncio.to_thread(_unmarked, [layer]):
                        is_complete = await self._mend(layer, origins, outcome)
                        await asyncio.to_thread(_sync, layer.folder, [layer] if is_complete else [])
        except OSError as error:
            log.warning("the image %s cannot be checked and synced: %s", image_id, error)
        return outcome

    async def _layers(self, image_id: str) -> Sequence[Layer]:
        known = self._known.get(image_id, ())
        if len(known) > 0 and await asyncio.to_thread(known[-1].folder.exists):
            return known
        if len(self._known) >= _MAX_REMEMBERED:
            self._known.clear()
            self._synced.clear()
        try:
            layers = self._known[image_id] = await self._store.image_layers(image_id)
        except ContainerRuntimeError as failure:
            if failure.unavailable:
                raise
            log.warning("the layers of the image %s cannot be checked: %s", image_id, failure)
            return []
        return layers

    async def _mend(self, layer: Layer, origins: Origins, outcome: Outcome) -> bool:
        """Whether a layer is complete now."""
        if layer.is_intact is not None and await self._in_turn(layer.is_intact):
            return True
        if layer.archive is not None and await self._restore(layer, layer.archive, outcome):
            return True
        async with aclosing(origins(layer.diff_id)) as archives:
            async for archive in archives:
                if await self._restore(layer, archive, outcome):
                    return True
        outcome.is_damaged |= layer.is_intact is not None
        return False

    async def _restore(self, layer: Layer, archive: Archive, outcome: Outcome) -> bool:
        from node.runtime.layers import restoring  # noqa: PLC0415 - loaded at the first use

        try:
            await asyncio.to_thread(make_folder, layer.folder)
            with await asyncio.to_thread(lambda: tempfile.TemporaryFile(dir=layer.folder.parent)) as copy:
                async with aclosing(archive()) as chunks:
                    async for chunk in chunks:
                        await asyncio.to_thread(_append, copy, chunk, layer.folder)
                restored = await self._in_turn(lambda: restoring.restore(layer.folder, copy, layer.diff_id))
        except (ContainerRuntimeError, OSError) as failure:
            if isinstance(failure, ContainerRuntimeError) and failure.unavailable:
                raise
            log.warning("the layer in %s cannot be compared with its archive: %s", layer.folder, failure)
            return False
        if restored:
            log.warning("restored %d damaged files of the layer in %s", restored, layer.folder)
        outcome.restored += restored
        return True

    async def _in_turn(self, check: Callable[[], T]) -> T:
        """One check at a time. After a reboot, they would otherwise take all of the agent's threads."""
        async with self._turn:
            return await asyncio.to_thread(check)


async def of_pause(_: str) -> AsyncGenerator[Archive, None]:
    """The `Origins` of the sandboxes' image, which the agent has made."""

    async def archive() -> AsyncGenerator[bytes, None]:
        yield pause.image_tar()

    yield archive


def _append(file: IO[bytes], chunk: bytes, folder: Path) -> None:
    if shutil.disk_usage(folder).free < _MIN_FREE_BYTES:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    file.write(chunk)


def _unmarked(layers: Sequence[Layer]) -> list[Layer]:
    return [layer for layer in layers if not layer.folder.with_name(MARK).exists()]


def _sync_new(layers: Sequence[Layer], start: float, end: float) -> None:
    if new := [layer for layer in _unmarked(layers) if _is_from(layer, start, end)]:
        _sync(new[0].folder, new)


def _is_from(layer: Layer, start: float, end: float) -> bool:
    """Whether a layer was unpacked in this time. An empty folder may have been made in the place of a lost one."""
    with suppress(FileNotFoundError):
        return start <= layer.folder.stat().st_ctime <= end and any(layer.folder.iterdir())
    return False


def _sync(directory: Path, complete: Sequence[Layer]) -> None:
    """A mark need not be synced itself: without it, the layer is only checked again."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file_system(descriptor)
    finally:
        os.close(descriptor)
    for layer in complete:
        layer.folder.with_name(MARK).touch()
