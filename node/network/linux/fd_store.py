"""Named file descriptors that stay open when the process that uses them is killed.

A copy of each is queued as a message in a Unix socket pair. The kernel keeps what is queued for as long as any process
has that pair, even one that does nothing with it, and whoever gets the pair next reads the descriptors back.
"""

from __future__ import annotations

import array
import asyncio
import contextlib
import json
import logging
import os
import socket
from collections.abc import Sequence

log = logging.getLogger(__name__)

Name = tuple[str | int, ...]

_MAX_NAME_BYTES = 1024
_MAX_DESCRIPTORS = 8
# A message takes about a kilobyte, and all are queued twice during a flush.
_QUEUE_BYTES = 16 << 20
# asm-generic/socket.h: like SO_SNDBUF, but root may exceed net.core.wmem_max.
_SO_SNDBUFFORCE = 32
_FLUSH_DELAY = 1.0
# Of entries that were dropped, this many may still be queued, or a quarter of the present ones. Linux counts queued
# descriptors for the user, and lets no unprivileged process of that user pass any once they exceed its RLIMIT_NOFILE.
_MAX_DROPPED = 16


def send(sock: socket.socket, data: bytes, descriptors: Sequence[int]) -> None:
    """Send a message with file descriptors."""
    sock.sendmsg([data], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))])


def receive(sock: socket.socket) -> tuple[bytes, list[int]]:
    """Receive a message with file descriptors, which child processes do not inherit."""
    descriptors = array.array("i")
    room = socket.CMSG_SPACE(_MAX_DESCRIPTORS * descriptors.itemsize)
    data, controls, _, _ = sock.recvmsg(_MAX_NAME_BYTES, room, socket.MSG_CMSG_CLOEXEC)
    for _, _, content in controls:
        descriptors.frombytes(content)
    return data, list(descriptors)


async def ready(descriptor: int, *, to_write: bool = False) -> None:
    """Wait until a descriptor can be read, or written. Uvloop has neither `sock_recvfrom` nor a way to splice."""
    loop, event = asyncio.get_running_loop(), asyncio.Event()
    add, remove = (loop.add_writer, loop.remove_writer) if to_write else (loop.add_reader, loop.remove_reader)
    add(descriptor, event.set)
    try:
        await event.wait()
    finally:
        remove(descriptor)


class FdStore:
    """Owns the descriptors that are put into it. Only one process at a time may use a queue."""

    def __init__(self) -> None:
        self._entries: dict[Name, tuple[int, ...]] = {}
        self._pair: tuple[socket.socket, ...] = ()
        self._queued = 0
        self._flushing: asyncio.TimerHandle | None = None
        self._is_full = False

    def queue(self) -> list[int]:
        """The socket pair, for the process that is to keep the descriptors. Until the first call nothing is queued."""
        if not self._pair:
            self._pair = socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
            for option in (socket.SO_SNDBUF, _SO_SNDBUFFORCE):
                with contextlib.suppress(PermissionError):
                    self._pair[0].setsockopt(socket.SOL_SOCKET, option, _QUEUE_BYTES)
            self.flush()
        return [end.fileno() for end in self._pair]

    def adopt(self, queue: Sequence[int]) -> None:
        """Take over another process's `queue` with all that is in it."""
        self._pair = tuple(socket.socket(fileno=end) for end in queue)
        for end in self._pair:
            end.setblocking(False)
            end.set_inheritable(False)
        with contextlib.suppress(BlockingIOError):
            while True:
                name, descriptors = receive(self._pair[1])
                self._set(tuple(json.loads(name)), descriptors)
        self.flush()

    def get(self, name: Name) -> tuple[int, ...]:
        """The descriptors of that name; none if there is no such entry."""
        return self._entries.get(name, ())

    def names(self, *prefix: str | int) -> list[Name]:
        """The names that begin so."""
        return [name for name in self._entries if name[: len(prefix)] == prefix]

    def put(self, name: Name, *descriptors: int) -> None:
        """Add an entry, or replace one."""
        if name in self._entries:
            self._flush_soon()
        self._set(name, descriptors)
        self._post(name)

    def drop(self, name: Name) -> None:
        """Remove an entry. Its files stay open until the next `flush`, which comes within a second."""
        if name in self._entries:
            for descriptor in self._entries.pop(name):
                os.close(descriptor)
            self._flush_soon()

    def flush(self) -> None:
        """Make the queue hold just the present entries. They are queued again before the old messages go."""
        self._cancel_flush()
        old, self._queued = self._queued, 0
        for name in self._entries:
            self._post(name)
        for _ in range(old):
            # Without room for a message's descriptors, the kernel closes them.
            self._pair[1].recv(1)

    def close(self) -> None:
        """Close this process's descriptors. What is queued stays for those who have the queue."""
        if self._flushing is not None:
            self.flush()
        for descriptors in self._entries.values():
            for descriptor in descriptors:
                os.close(descriptor)
        for end in self._pair:
            end.close()
        self._entries, self._pair, self._queued = {}, (), 0

    def _set(self, name: Name, descriptors: Sequence[int]) -> None:
        for replaced in self._entries.pop(name, ()):
            os.close(replaced)
        self._entries[name] = tuple(descriptors)

    def _post(self, name: Name) -> None:
        if not self._pair:
            return
        try:
            send(self._pair[0], json.dumps(name).encode(), self._entries[name])
        except OSError as error:
            if not self._is_full:
                log.warning("some sockets will not outlive this process: %s", error)
            self._is_full = True
        else:
            self._queued += 1

    def _flush_soon(self) -> None:
        if self._queued - len(self._entries) > max(_MAX_DROPPED, len(self._entries) // 4):
            self.flush()
        elif self._flushing is None and self._pair:
            self._flushing = asyncio.get_running_loop().call_later(_FLUSH_DELAY, self.flush)

    def _cancel_flush(self) -> None:
        if self._flushing is not None:
            self._flushing.cancel()
            self._flushing = None
