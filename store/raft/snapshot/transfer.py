"""Sends snapshots to followers whose next entry is no longer in the leader's log.

The leader streams its newest snapshot with a small window, so other messages still get through and neither side holds
it all in memory. Unacknowledged parts are resent after a timeout. If the follower restarts, the transfer starts over.
"""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from dataclasses import dataclass, field
from typing import BinaryIO, Protocol, TypeVar

from kybern.tasks import spawn
from store.raft import failpoints, messages
from store.raft.snapshot.files import CorruptSnapshotError, Header, SnapshotDirectory, SnapshotFile, verify

log = logging.getLogger(__name__)

R = TypeVar("R")

PART_BYTES = 256 << 10
# Maximum unacknowledged bytes.
WINDOW_BYTES = 1 << 20


class View(Protocol):
    """What transfers need to know of Raft and tell it; see `replication.HardenedRaft`."""

    @property
    def term(self) -> int:
        """The current term."""
        ...

    @property
    def applied_index(self) -> int:
        """Entries up to here have been applied."""
        ...

    @property
    def behind(self) -> set[str]:
        """Members that need a snapshot, while this member leads."""
        ...

    def snapshot_installed(self, peer: str, index: int) -> None:
        """A follower has the snapshot up to `index`."""
        ...


@dataclass(slots=True, eq=False)
class _Outgoing:
    file: SnapshotFile
    descriptor: int
    progressed: float
    transfer: int = field(default_factory=lambda: secrets.randbits(63))
    sent: int = 0
    confirmed: int = 0
    task: asyncio.Task[None] | None = None


class Sender:
    """A leader's side."""

    def __init__(
        self, raft: View, send: Callable[[str, messages.Message], bool], now: Callable[[], float], resend_timeout: float
    ) -> None:
        """`resend_timeout`: seconds without progress after which something is sent again."""
        self._raft = raft
        self._send = send
        self._now = now
        self._resend_timeout = resend_timeout
        self._open: dict[str, _Outgoing] = {}
        # The snapshots that were installed since the last turn. The entries after them have not been sent yet.
        self._just_installed: list[int] = []
        self.bytes_sent = 0
        self.finished = 0

    def advance(self, newest: SnapshotFile | None) -> None:
        """Begin, continue and end transfers; called in every turn."""
        self._just_installed.clear()
        behind = self._raft.behind
        for peer in [peer for peer in self._open if peer not in behind]:
            self._close(peer)
        now = self._now()
        for peer in sorted(behind):
            outgoing = self._open.get(peer)
            if outgoing is None:
                if newest is None:
                    continue
                outgoing = self._begin(peer, newest, now)
            if now - outgoing.progressed > self._resend_timeout:
                outgoing.progressed = now
                outgoing.sent = outgoing.confirmed
                if outgoing.confirmed == outgoing.file.size:
                    # All sent; an empty part polls whether it is installed.
                    self._part(peer, outgoing, b"")
            if outgoing.task is None and self._may_send(outgoing):
                outgoing.task = spawn(self._stream(peer, outgoing), name="raft-send")

    def lowest(self) -> int | None:
        """The first log entry that snapshot recipients will need."""
        under_way = (outgoing.file.header.index for outgoing in self._open.values())
        return min((*under_way, *self._just_installed), default=None)

    def reply(self, peer: str, message: messages.SnapshotReply) -> None:
        """A follower says how far it is."""
        outgoing = self._open.get(peer)
        if outgoing is None or message.transfer != outgoing.transfer or message.term != self._raft.term:
            return
        if message.offset > outgoing.file.size:
            raise messages.InvalidMessageError(f"{peer} confirms {message.offset} bytes of a snapshot, which has fewer")
        outgoing.progressed = self._now()
        if message.installed:
            index = outgoing.file.header.index
            log.info("%s has the snapshot up to entry %d", peer, index)
            self.finished += 1
            self._just_installed.append(index)
            self._close(peer)
            self._raft.snapshot_installed(peer, index)
        elif message.offset < outgoing.confirmed:
            outgoing.sent = outgoing.confirmed = message.offset
        else:
            outgoing.confirmed = message.offset
            # A late reply may acknowledge more than was resent.
            outgoing.sent = max(outgoing.sent, message.offset)

    async def stop(self) -> None:
        """End all transfers."""
        tasks = [outgoing.task for outgoing in self._open.values() if outgoing.task is not None]
        for peer in list(self._open):
            self._close(peer)
        await asyncio.gather(*tasks, return_exceptions=True)

    def _begin(self, peer: str, newest: SnapshotFile, now: float) -> _Outgoing:
        # Open for the whole transfer: a newer snapshot may remove the name meanwhile.
        descriptor = os.open(newest.path, os.O_RDONLY | os.O_CLOEXEC)
        outgoing = self._open[peer] = _Outgoing(newest, descriptor, now)
        log.info(
            "sending %s the snapshot up to entry %d (%d bytes): the log does not go back to what it has",
            peer,
            newest.header.index,
            newest.size,
        )
        return outgoing

    def _may_send(self, outgoing: _Outgoing) -> bool:
        return outgoing.sent < outgoing.file.size and outgoing.sent - outgoing.confirmed < WINDOW_BYTES

    async def _stream(self, peer: str, outgoing: _Outgoing) -> None:
        try:
            while self._open.get(peer) is outgoing and self._may_send(outgoing):
                at = outgoing.sent
                data = await asyncio.to_thread(os.pread, outgoing.descriptor, PART_BYTES, at)
                if self._open.get(peer) is not outgoing or at != outgoing.sent:
                    continue
                if not data or not self._part(peer, outgoing, data):
                    # The buffer is full; draining it triggers another turn.
                    return
                outgoing.sent += len(data)
                self.bytes_sent += len(data)
        finally:
            outgoing.task = None
            if self._open.get(peer) is not outgoing:
                os.close(outgoing.descriptor)

    def _part(self, peer: str, outgoing: _Outgoing, data: bytes) -> bool:
        header = outgoing.file.header
        part = messages.SnapshotPart(
            self._raft.term,
            outgoing.transfer,
            header.index,
            header.term,
            outgoing.file.size,
            outgoing.sent,
            data,
        )
        return self._send(peer, part)

    def _close(self, peer: str) -> None:
        outgoing = self._open.pop(peer)
        if outgoing.task is None:
            os.close(outgoing.descriptor)


@dataclass(slots=True, eq=False)
class _Incoming:
    peer: str
    transfer: int
    index: int
    index_term: int
    size: int
    file: BinaryIO | None = None
    # Bytes received, and bytes written.
    taken: int = 0
    written: int = 0
    waiting: deque[bytes] = field(default_factory=deque)
    installing: bool = False


class Receiver:
    """A follower's side: one transfer at a time, written to `SnapshotDirectory.incoming`."""

    def __init__(
        self,
        raft: View,
        directory: SnapshotDirectory,
        executor: Executor,
        send: Callable[[str, messages.Message], bool],
        install: Callable[[Header], Awaitable[None]],
        cluster: str,
    ) -> None:
        """`install` replaces the log and state with the snapshot, which is verified and durable by then."""
        self._raft = raft
        self._directory = directory
        self._executor = executor
        self._send = send
        self._install = install
        self._cluster = cluster
        self._incoming: _Incoming | None = None
        self._task: asyncio.Task[None] | None = None
        self.installed = 0

    def part(self, peer: str, message: messages.SnapshotPart) -> None:
        """Receive a part from the leader."""
        if message.term != self._raft.term:
            return
        if self._raft.applied_index >= message.index:
            self._reply(peer, message.transfer, message.size, installed=True)
            return
        incoming = self._incoming
        if incoming is None or incoming.transfer != message.transfer or incoming.peer != peer:
            if self._task is not None:
                # An earlier transfer is still writing; the leader will retry.
                self._incoming = incoming if incoming is not None and incoming.installing else None
                return
            self._drop()
            if message.offset:
                self._reply(peer, message.transfer, 0)
                return
            incoming = _Incoming(peer, message.transfer, message.index, message.index_term, message.size)
            self._incoming = incoming
            log.info("receiving a snapshot from %s up to entry %d (%d bytes)", peer, message.index, message.size)
        if message.offset != incoming.taken or not message.data:
            self._reply(peer, message.transfer, incoming.written)
            return
        if incoming.taken - incoming.written > 2 * WINDOW_BYTES or incoming.taken + len(message.data) > incoming.size:
            raise messages.InvalidMessageError("more snapshot data than announced")
        incoming.taken += len(message.data)
        incoming.waiting.append(message.data)
        if self._task is None:
            self._task = spawn(self._work(incoming), name="raft-receive")

    async def stop(self) -> None:
        """Abort the current transfer."""
        task = self._task
        if task is not None:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        self._drop()

    def _drop(self) -> None:
        """Discard the received data; no write is in progress."""
        if self._incoming is not None and self._incoming.file is not None:
            self._incoming.file.close()
        self._incoming = None

    async def _work(self, incoming: _Incoming) -> None:
        try:
            while incoming.waiting and self._incoming is incoming:
                data = incoming.waiting.popleft()
                await self._run(self._write, incoming, data)
                incoming.written += len(data)
                self._reply(incoming.peer, incoming.transfer, incoming.written)
            if incoming.written == incoming.size and self._incoming is incoming:
                incoming.installing = True
                header = await self._run(self._finish, incoming)
                await self._install(header)
                self._drop()
                self.installed += 1
                self._reply(incoming.peer, incoming.transfer, incoming.size, installed=True)
        except (OSError, CorruptSnapshotError) as error:
            log.warning("cannot accept the snapshot from %s, which must resend it: %s", incoming.peer, error)
            self._drop()
        finally:
            self._task = None
            if incoming.file is not None and self._incoming is not incoming:
                # Another transfer replaced it meanwhile.
                incoming.file.close()

    def _write(self, incoming: _Incoming, data: bytes) -> None:
        if incoming.file is None:
            incoming.file = self._directory.incoming.open("wb")
            failpoints.hit("install.begin")
        incoming.file.write(data)
        failpoints.hit("install.partial")

    def _finish(self, incoming: _Incoming) -> Header:
        """Sync the file and verify that it is the announced snapshot."""
        assert incoming.file is not None  # noqa: S101 - something was written
        incoming.file.flush()
        os.fsync(incoming.file.fileno())
        incoming.file.close()
        failpoints.hit("install.synced")
        path = self._directory.incoming
        header = verify(path)
        if (header.index, header.term, header.cluster) != (incoming.index, incoming.index_term, self._cluster):
            raise CorruptSnapshotError(path, 0, f"entry {header.index} of term {header.term} of {header.cluster!r}")
        failpoints.hit("install.verified")
        return header

    def _reply(self, peer: str, transfer: int, offset: int, *, installed: bool = False) -> None:
        self._send(peer, messages.SnapshotReply(self._raft.term, transfer, offset, installed))

    async def _run(self, call: Callable[..., R], *arguments: object) -> R:
        return await asyncio.get_running_loop().run_in_executor(self._executor, call, *arguments)
