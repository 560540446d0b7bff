"""Keeps this node's copy of one volume as its record says. Writes the record."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import errno
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine
from typing import Protocol

from msgspec.structs import replace

from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import replication
from kybern.api.helpers.replication import INCOMPLETE, MAX_FAULT_LENGTH, Fault, Replication, Standing
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.types import decode
from kybern.backoff import Backoff
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.tasks import spawn
from node.volumes.replicated import drbd, protocol
from node.volumes.replicated.drbd import Device, Endpoints, Status
from node.volumes.replicated.files import CopyFiles, Memory
from node.volumes.replicated.host import Host
from node.volumes.replicated.protocol import Action, Copy, Disk, Facts, Link, Step
from node.volumes.replicated.upkeep import Upkeep

log = logging.getLogger(__name__)

POLL_INTERVAL = 0.5
# Seconds that two copies have to connect.
CONNECT_TIMEOUT = 20.0
_API_TIMEOUT = 5.0
_MOUNT_CHECK_INTERVAL = 10.0
# A failure is reported once it has lasted so long. Many end with the next change of the device's state.
_FAULT_DELAY = 5.0


class Surroundings(Protocol):
    """What a copy needs of the rest of the node. Its coroutines raise OSError."""

    async def endpoints(self, record: Replication) -> Endpoints:
        """How to reach the other copy. From now on only that node reaches the volume's port."""
        ...

    async def in_use(self, record: Replication) -> bool:
        """Whether a pod that has the volume is not torn down yet."""
        ...

    def is_needed(self, volume: StorageObject) -> bool:
        """Whether a pod that is not being deleted has the volume."""
        ...

    async def kill(self, record: Replication) -> None:
        """Send SIGKILL to every process of the pods that have the volume."""
        ...


@dataclasses.dataclass(frozen=True, slots=True)
class NodeParts:
    """What all copies of a node share."""

    name: str
    client: Client
    clock: Clock
    host: Host
    surroundings: Surroundings


class Replica:
    """`run` looks at the device twice a second, and asks the API only when there is something to do."""

    def __init__(self, node: NodeParts, volume: StorageObject, record: Replication) -> None:
        self._node = node
        self.volume, self.record = volume, record
        self._files = CopyFiles(node.host, record.folder)
        self._device = Device(node.host, volume.name, record.minor, self._files)
        self._upkeep = Upkeep(self._device, self._files, node.clock)
        self._memory: Memory | None = None
        self._owns_device = False
        self._mounted, self._mount_checked = False, -math.inf
        # Whatever uses the file system, and so hangs while the device is frozen. The loop must go on to thaw it.
        self._work: asyncio.Task[None] | None = None
        self._copy: Copy | None = None
        self._unconnected_since = node.clock.monotonic()
        self._fault: Fault | None = None
        self._fault_due = math.inf
        self._restarts, self._start_at = Backoff(base=1.0, cap=60.0), -math.inf
        self._work_retries, self._work_at = Backoff(base=0.5, cap=10.0), -math.inf
        self._changed = asyncio.Event()

    @property
    def usable(self) -> bool:
        """Whether a container may start with the volume."""
        record, copy = self.record, self._copy
        return (
            record.primary == self._node.name and not record.blank and bool(copy and copy.mounted and not copy.frozen)
        )

    def changed(self, volume: StorageObject, record: Replication) -> None:
        """The watch has a new version."""
        self.volume, self.record = volume, record
        self._changed.set()

    async def run(self) -> None:
        """Until cancelled; the device stays as it is then."""
        try:
            while True:
                self._changed.clear()
                try:
                    if await self._sync():
                        continue
                except (StatusError, TimeoutError) as error:
                    if isinstance(error, StatusError) and error.reason == Reason.CONFLICT:
                        continue
                    log.info("volume %s: its record is out of reach: %s", self.volume.name, str(error) or "no answer")
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(POLL_INTERVAL):
                        await self._changed.wait()
        finally:
            if self._work is not None:
                self._work.cancel()

    async def shut_down(self) -> None:
        """The machine goes down, and its pods have ended. Later the file system could only freeze."""
        if (status := await self._device.status()) is not None and self._owns_device:
            if status.copy.primary and not status.copy.frozen:
                with contextlib.suppress(OSError):
                    await self._device.demote()
            await self._stop(self.record)

    async def _sync(self) -> bool:
        """Take one step; returns whether the next may follow at once."""
        record = self.record
        try:
            if await self._plan(self.volume, record) is not None:
                if self._copy is not None and self._copy.primary and protocol.must_freeze(self._copy):
                    await self._device.disconnect()
                volume, record = await self._read()
                if (act := await self._plan(volume, record)) is not None:
                    return await act()
        except OSError as error:
            if isinstance(error, TimeoutError) and error.errno is None:
                raise
            self._failed(error, of_copy=True)
        if self._reported(record) != record.faults.get(self._node.name):
            volume, record = await self._read()
            if self._node.name in record.nodes:
                await self._write(volume, record)
        return False

    async def _plan(self, volume: StorageObject, record: Replication) -> Callable[[], Awaitable[bool]] | None:
        """Looks at the device, and changes nothing."""
        name = self._node.name
        if name not in record.nodes or record.disputed:
            return None
        status = await self._observe()
        if (memory := self._memory) is not None and memory.term > record.term:
            return lambda: self._write(volume, replace(record, term=memory.term, disputed=memory.primary))
        if name in record.retired:
            waits = record.keep_files and record.primary and status is None
            return (lambda: self._retire(volume, record)) if self._is_due(Action.START) and not waits else None
        if memory is not None and memory.term < record.term and self._is_expected(record):
            self._memory = replace(memory, term=record.term, primary=record.primary)
            # A disk that has failed must not keep its node from stepping down.
            with contextlib.suppress(OSError):
                await self._files.remember(self._memory)
        facts = await self._facts(volume, record)
        self._judge(record, facts)
        step = protocol.decide(record, name, self._copy, facts)
        if step is not None:
            return (lambda: self._take(volume, record, step)) if self._is_due(step.action) else None
        if status is not None and self._is_due(Action.MOUNT):
            if (updated := self._upkeep.news(record, name, status)) is not None:
                return lambda: self._write(volume, updated)
            if (chore := self._upkeep.chore(record, name, status, mounted=self._mounted)) is not None:
                self._begin(chore)
        return None

    async def _observe(self) -> Status | None:
        status, now = await self._device.status(), self._node.clock.monotonic()
        if status is not None and not self._owns_device:
            if not await self._device.is_ours():
                raise OSError(f"/dev/drbd{self.record.minor} belongs to something else")
            self._owns_device = True
        if self._memory is None:
            # Unreadable, it counts as missing: such a copy is never started, but one that runs is still looked after.
            with contextlib.suppress(OSError):
                self._memory = await self._files.memory()
        if status is None or not status.copy.primary:
            self._mounted = False
        elif self._work is None and now - self._mount_checked > _MOUNT_CHECK_INTERVAL:
            self._mounted, self._mount_checked = await self._device.is_mounted(), now
        self._copy = dataclasses.replace(status.copy, mounted=self._mounted) if status is not None else None
        return status

    async def _facts(self, volume: StorageObject, record: Replication) -> Facts:
        now, around = self._node.clock.monotonic(), self._node.surroundings
        if self._copy is None or self._copy.link is Link.CONNECTED or record.standing is Standing.STALE:
            self._unconnected_since = now
        in_use = bool(record.move) and await around.in_use(record)
        needed = bool(self._copy and self._copy.frozen) and around.is_needed(volume)
        return Facts(in_use, needed, overdue=now - self._unconnected_since > CONNECT_TIMEOUT)

    def _is_due(self, action: Action | None) -> bool:
        now = self._node.clock.monotonic()
        if action in (Action.MOUNT, Action.DEMOTE):
            return self._work is None and now >= self._work_at
        return action is not Action.START or now >= self._start_at

    def _is_expected(self, record: Replication) -> bool:
        """Whether the files are those that the record means, and not older ones on a disk that was mounted since."""
        return self._memory is not None and record.copies.get(self._node.name) in (None, self._memory.identity)

    # --- faults

    def _judge(self, record: Replication, facts: Facts) -> None:
        if (copy := self._copy) is None:
            return
        if self._fault == INCOMPLETE and (copy.disk is not Disk.INCONSISTENT or copy.link is Link.CONNECTED):
            self._fault = None
        if copy.disk is Disk.NONE and not (self._fault and self._fault.of_copy):
            self._fault, self._fault_due = Fault(f"the disk of {record.folder} has failed", of_copy=True), -math.inf
        elif copy.disk is Disk.UP_TO_DATE:
            self._restarts.reset()
            if self._fault is not None and self._fault.of_copy and (copy.link is Link.CONNECTED or copy.primary):
                self._fault = None
        elif facts.overdue and self._node.name == record.primary:
            text = f"it cannot connect to node {record.peer}"
            self._fault, self._fault_due = Fault(text, of_copy=True), -math.inf
        elif copy.disk is Disk.INCONSISTENT and copy.link is not Link.CONNECTED and not (record.blank or self._fault):
            self._fault, self._fault_due = INCOMPLETE, self._node.clock.monotonic() + CONNECT_TIMEOUT

    def _failed(self, error: OSError, *, of_copy: bool) -> None:
        if not of_copy and self._fault is not None and self._fault.of_copy:
            return
        text = " ".join(str(error.strerror or error).split())[:MAX_FAULT_LENGTH]
        fault = Fault(text, of_copy, no_room=error.errno == errno.ENOSPC)
        if fault != self._fault:
            log.warning("volume %s: %s", self.volume.name, fault.message)
        if self._fault is None:
            self._fault_due = self._node.clock.monotonic() + _FAULT_DELAY
        self._fault = fault

    def _reported(self, record: Replication) -> Fault | None:
        """Until this agent knows better, what the last one has said stays."""
        if self._node.name not in record.nodes or record.disputed:
            return record.faults.get(self._node.name)
        if self._fault is not None and self._node.clock.monotonic() >= self._fault_due:
            return self._fault
        said, copy = record.faults.get(self._node.name), self._copy
        over = copy and (copy.disk is Disk.UP_TO_DATE or (said == INCOMPLETE and copy.link is Link.CONNECTED))
        return None if over else said

    # --- the record

    async def _read(self) -> tuple[StorageObject, Replication]:
        async with asyncio.timeout(_API_TIMEOUT):
            volume = decode(await self._node.client.get(PERSISTENT_VOLUMES, self.volume.name), StorageObject)
        record = replication.record_of(volume.metadata.annotations)
        if volume.uid != self.volume.uid or record is None or record.minor != self.record.minor:
            raise TimeoutError("it is gone")
        self.volume, self.record = volume, record
        return volume, record

    async def _write(self, volume: StorageObject, record: Replication) -> bool:
        name, fault = self._node.name, self._reported(record)
        faults = {node: one for node, one in {**record.faults, name: fault}.items() if one and node in record.nodes}
        patch = replication.patch_for(volume, replace(record, faults=faults))
        async with asyncio.timeout(_API_TIMEOUT):
            stored = decode(await self._node.client.patch(PERSISTENT_VOLUMES, volume.name, patch), StorageObject)
        self.volume, self.record = stored, replication.record_of(stored.metadata.annotations) or record
        return True

    # --- acting

    async def _take(self, volume: StorageObject, record: Replication, step: Step) -> bool:
        name, new = self._node.name, step.record
        log.info("volume %s on %s: %s", volume.name, name, _describe(step))
        if new is not None:
            if self._memory is not None and name not in new.copies:
                new = replace(new, copies={**new.copies, name: self._memory.identity})
            await self._write(volume, new)
        if step.action is not None:
            await self._act(record, step.action)
        # A connection that the kernel gives up at once must not be tried in a busy loop.
        return step.action not in (Action.CONNECT, Action.CONNECT_AS_STALE, Action.DISCONNECT, Action.INITIALIZE)

    async def _act(self, record: Replication, action: Action) -> None:
        device = self._device
        match action:
            case Action.START:
                await self._start(record)
            case Action.STOP:
                await self._stop(record)
            case Action.CONNECT | Action.CONNECT_AS_STALE:
                ends = await self._node.surroundings.endpoints(record)
                await device.connect(ends, stale=action is Action.CONNECT_AS_STALE)
            case Action.PROMOTE | Action.PROMOTE_ALONE:
                await device.promote(alone=action is Action.PROMOTE_ALONE)
            case Action.MOUNT:
                self._begin(device.mount(blank=record.blank))
            case Action.DEMOTE:
                self._mounted, self._copy = False, None
                self._begin(device.demote())
            case _:
                await {
                    Action.DISCONNECT: device.disconnect,
                    Action.OUTDATE: device.outdate,
                    Action.INITIALIZE: device.initialize,
                    Action.THAW: device.thaw,
                }[action]()

    def _begin(self, work: Coroutine[None, None, None]) -> None:
        async def run() -> None:
            try:
                await work
            except OSError as error:
                self._failed(error, of_copy=False)
                self._work_at = self._node.clock.monotonic() + self._work_retries.next()
            else:
                self._work_retries.reset()
                self._fault = self._fault if self._fault is not None and self._fault.of_copy else None
            finally:
                self._work, self._mount_checked = None, -math.inf
                self._changed.set()

        self._work = spawn(run(), name=f"volume-{self.volume.name}")

    async def _start(self, record: Replication) -> None:
        self._start_at = self._node.clock.monotonic() + self._restarts.next()
        await drbd.load_module(self._node.host)
        self._memory = await self._files.memory()
        name = self._node.name
        if name == record.peer and (record.blank or record.standing is Standing.STALE):
            # Files from an earlier time as the peer may be too old for DRBD to relate them to the primary's.
            creates = name not in record.copies or not self._is_expected(record)
        else:
            creates = record.blank and self._memory is None
        if creates:
            self._memory = await self._files.create(record.minor, record.size)
            volume, latest = await self._read()
            await self._write(volume, replace(latest, copies={**latest.copies, name: self._memory.identity}))
        elif not self._is_expected(record):
            what = "does not exist" if self._memory is None else "is not the copy that held the data"
            raise OSError(f"{record.folder} {what}; is its disk mounted?")
        elif self._memory is not None and self._memory.term > record.term:
            return
        await self._device.start(record)

    async def _stop(self, record: Replication) -> None:
        self._mounted, self._copy = False, None
        await self._device.fail_writes(lambda: self._node.surroundings.kill(record))
        if self._work is not None:
            await asyncio.wait([self._work])
        await self._device.remove()
        self._owns_device = False

    async def _retire(self, volume: StorageObject, record: Replication) -> bool:
        self._start_at = self._node.clock.monotonic() + self._restarts.next()
        await self.shut_down()
        if record.keep_files and record.primary:
            return False
        if not record.keep_files:
            await self._files.remove()
            log.info("removed %s: this node no longer has a copy of volume %s", record.folder, volume.name)
        name = self._node.name
        copies = {node: identity for node, identity in record.copies.items() if node != name}
        await self._write(volume, replace(record, retired=tuple(n for n in record.retired if n != name), copies=copies))
        return False


def _describe(step: Step) -> str:
    words = [step.action.name.lower().replace("_", " ")] if step.action is not None else []
    if (record := step.record) is not None:
        state = "asks to connect" if record.waiting else f"is {record.standing.lower()}"
        words.insert(0, f"{record.primary} is the primary, and {record.peer} {state}")
    return "; ".join(words)
