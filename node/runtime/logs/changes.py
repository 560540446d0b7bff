"""Wakes the followers of logs when a file in their folder changes.

All followers share one inotify instance, because root has few of them, and the pods use them too. Each watch fires
once, so a container that writes all the time does not wake the agent for every line.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from weakref import WeakKeyDictionary

_LIBC = ctypes.CDLL(None, use_errno=True)
# The constants and the event's layout are those of inotify(7).
_IN_MODIFY = 0x2
_IN_MOVED_TO = 0x80
_IN_CREATE = 0x100
_IN_MOVE_SELF = 0x800
_IN_ONESHOT = 0x8000_0000
_MASK = ctypes.c_uint32(_IN_MODIFY | _IN_MOVED_TO | _IN_CREATE | _IN_MOVE_SELF | _IN_ONESHOT)
_EVENT = struct.Struct("iIII")
_OVERFLOW = -1
_READ_BYTES = 64 * 1024


class FolderChanges:
    """The watches of one event loop."""

    def __init__(self) -> None:
        self._instance = -1
        self._followers = 0
        self._waiting: dict[int, set[asyncio.Future[None]]] = {}

    @contextlib.contextmanager
    def following(self) -> Iterator[None]:
        """Keep the instance during the block. Closing it after each change would block the loop for milliseconds."""
        self._followers += 1
        try:
            yield
        finally:
            self._followers -= 1
            if not self._followers and self._instance >= 0:
                asyncio.get_running_loop().remove_reader(self._instance)
                os.close(self._instance)
                self._instance = -1

    @contextlib.contextmanager
    def next_in(self, folder: Path) -> Iterator[asyncio.Future[None]]:
        """A future that is done once the folder may have changed. Use it while `following`.

        It is done at once if the folder cannot be watched, because it is missing or root's watches are used up.
        """
        change: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if (watch := self._add_watch(folder)) < 0:
            change.set_result(None)
            yield change
            return
        waiting = self._waiting.setdefault(watch, set())
        waiting.add(change)
        try:
            yield change
        finally:
            waiting.discard(change)
            if not waiting and self._waiting.get(watch) is waiting:
                del self._waiting[watch]
                _LIBC.inotify_rm_watch(self._instance, watch)

    def _add_watch(self, folder: Path) -> int:
        if self._instance < 0:
            self._instance = _LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
            if self._instance < 0:
                return -1
            asyncio.get_running_loop().add_reader(self._instance, self._wake)
        return int(_LIBC.inotify_add_watch(self._instance, bytes(folder), _MASK))

    def _wake(self) -> None:
        events, offset = os.read(self._instance, _READ_BYTES), 0
        while offset < len(events):
            watch, _, _, name_bytes = _EVENT.unpack_from(events, offset)
            offset += _EVENT.size + name_bytes
            for fired in tuple(self._waiting) if watch == _OVERFLOW else (watch,):
                for change in self._waiting.pop(fired, ()):
                    change.set_result(None)


_BY_LOOP: WeakKeyDictionary[asyncio.AbstractEventLoop, FolderChanges] = WeakKeyDictionary()


def folder_changes() -> FolderChanges:
    """The watches of the running loop."""
    return _BY_LOOP.setdefault(asyncio.get_running_loop(), FolderChanges())
