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

from kybern.linux import open_regular, sync_file_system
from node.runtime import pause
from node.runtime.interface import ContainerRuntimeError, Image
from node.runtime.layers.model import Archive, Layer, LayerStore, make_folder

log = logging.getLogger(__name__)

T = TypeVar("T")

MARK = "kybern-synced"
# The copy of a fetched archive must not fill the disk under the node's pods.
_MIN_FREE_BYTES = 256 << 20
# For a layer that may well be healthy, it must not make the node purge its trash or evict pods either.
_MIN_FREE_SHARE = 0.2
# Seconds until a layer that could not be checked may delay a start again.
_RETRY_INTERVAL = 600.0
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

    def __init__(self, store: LayerStore, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._monotonic = monotonic
        self._store = store
        self._turn = asyncio.Lock()
        self._locks: WeakValueDictionary[Path, asyncio.Lock] = WeakValueDictionary()
        # By image id. An image that is removed and comes back has other folders.
        self._known: dict[str, Sequence[Layer]] = {}
        # The images whose layers the runtime does not show, and that have been synced since their last pull.
        self._synced: set[str] = set()
        # The folders that have been found complete, and have no mark yet.
        self._complete: set[Path] = set()
        # When the folders that could only be synced are checked again.
        self._postponed: dict[Path, float] = {}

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
        """Make an image fit for use. A layer that cannot be checked is only synced, and is tried again later.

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
            self._postponed = {folder: due for folder, due in self._postponed.items() if due > self._monotonic()}
            if unmarked := await asyncio.to_thread(_unmarked, [x for x in layers if x.folder not in self._postponed]):
                await self._settle(unmarked, origins, outcome)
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

    async def _settle(self, layers: Sequence[Layer], origins: Origins, outcome: Outcome) -> None:
        unknown: list[Path] = []
        for layer in layers:
            async with self._locks.setdefault(layer.folder, asyncio.Lock()):
                if layer.folder in self._complete or not await asyncio.to_thread(_unmarked, [layer]):
                    continue
                is_complete = await self._check(layer, outcome)
                is_damaged = is_complete is False
                # A registry that does not answer would otherwise cost its timeout for each layer.
                if not is_complete and not outcome.is_damaged and (is_damaged or not unknown):
                    is_complete = await self._fetch(layer, origins, outcome, is_damaged=is_damaged)
                if is_complete:
                    self._complete.add(layer.folder)
                elif is_damaged:
                    outcome.is_damaged = True
                else:
                    unknown.append(layer.folder)
        # Only once, because each sync also waits for all that the pods have written.
        complete = [layer for layer in layers if layer.folder in self._complete]
        await asyncio.to_thread(_sync, layers[0].folder, complete)
        self._complete -= {layer.folder for layer in complete}
        self._postponed |= dict.fromkeys(unknown, self._monotonic() + _RETRY_INTERVAL)

    async def _check(self, layer: Layer, outcome: Outcome) -> bool | None:
        """Whether a layer is complete, after a repair with what the node has. None if the node cannot tell."""
        try:
            await asyncio.to_thread(make_folder, layer.folder)
            if (path := layer.archive) is None:
                return await self._in_turn(layer.is_intact) if layer.is_intact is not None else None
            with await asyncio.to_thread(open_regular, path.parent, path.name) as archive:
                await self._restore(layer, archive, outcome)
        except OSError as error:
            log.warning("the layer in %s cannot be checked on this node: %s", layer.folder, error)
            return None
        return True

    async def _fetch(self, layer: Layer, origins: Origins, outcome: Outcome, *, is_damaged: bool) -> bool:
        """Restore a layer from the first origin that has it, and return whether one has."""
        free_share = 0.0 if is_damaged else _MIN_FREE_SHARE
        async with aclosing(origins(layer.diff_id)) as archives:
            async for archive in archives:
                try:
                    with await asyncio.to_thread(lambda: tempfile.TemporaryFile(dir=layer.folder.parent)) as copy:
                        async with aclosing(archive()) as chunks:
                            async for chunk in chunks:
                                await asyncio.to_thread(_append, copy, chunk, layer.folder, free_share)
                        await self._restore(layer, copy, outcome)
                except (ContainerRuntimeError, OSError) as failure:
                    log.warning("the layer in %s cannot be compared with its archive: %s", layer.folder, failure)
                else:
                    return True
        return False

    async def _restore(self, layer: Layer, archive: IO[bytes], outcome: Outcome) -> None:
        from node.runtime.layers import restoring  # noqa: PLC0415 - loaded at the first use

        if restored := await self._in_turn(lambda: restoring.restore(layer.folder, archive, layer.diff_id)):
            log.warning("restored %d damaged files of the layer in %s", restored, layer.folder)
        outcome.restored += restored

    async def _in_turn(self, check: Callable[[], T]) -> T:
        """One check at a time. After a reboot, they would otherwise take all of the agent's threads."""
        async with self._turn:
            return await asyncio.to_thread(check)


async def of_pause(_: str) -> AsyncGenerator[Archive, None]:
    """The `Origins` of the sandboxes' image, which the agent has made."""

    async def archive() -> AsyncGenerator[bytes, None]:
        yield pause.image_tar()

    yield archive


def _append(file: IO[bytes], chunk: bytes, folder: Path, free_share: float) -> None:
    disk = shutil.disk_usage(folder)
    if disk.free < max(_MIN_FREE_BYTES, disk.total * free_share):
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
