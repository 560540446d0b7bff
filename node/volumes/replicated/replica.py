"""Keeps this node's copy of one volume as its record says. Writes the record."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import errno
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Protocol

from msgspec.structs import replace

from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject, claim_key
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.records.backups.volume_transfers import TRANSFER
from kybern.api.records.replication import (
    DEVICE_HANGS,
    DISK_HANGS,
    FILES_FAULT_PREFIX,
    OTHER_FILES,
    Fault,
    Replication,
    Standing,
)
from kybern.api.types import decode
from kybern.backoff import Backoff
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.formats.trash import Removal
from kybern.tasks import spawn
from node.volumes.interface import Host
from node.volumes.replicated import drbd, lineage, protocol
from node.volumes.replicated.drbd import Device, Endpoints, Status
from node.volumes.replicated.faults import CONNECT_TIMEOUT, Faults, Source, fault_of, is_current
from node.volumes.replicated.files import CopyFiles, DamagedCopyError, Memory, NoRoomError
from node.volumes.replicated.protocol import Action, Copy, Disk, Facts, Link, Step
from node.volumes.replicated.upkeep import Upkeep
from node.volumes.trash import Trash, claim_to_keep, superseded_entry
from node.volumes.trash_keeper import TrashKeeper

log = logging.getLogger(__name__)

# Seconds between two looks at the kernel's state, and between two at the files and the mount.
POLL_INTERVAL = 0.5
_INSPECTION_INTERVAL = 10.0
_API_TIMEOUT = 5.0
_PROBE_TIMEOUT = 5.0
# Seconds before a node connects again if its last attempt has ended at once. A primary's attempts change the record.
_CONNECT_PAUSE = 5.0
# Seconds that an agent's first step waits for a remount.
_REMOUNT_TIMEOUT = 2.0
_GONE = Fault("the files of its copy are deleted, or their disk is not mounted")
_SLOW_START = Fault("its copy takes long to start, although the disk answers", of_copy=True)
_DAMAGED = Fault("its file system has errors, so its containers are killed for a check")


class Surroundings(Protocol):
    """The interface through which a copy reaches the node's network and pods. Its coroutines raise OSError."""

    async def endpoints(self, record: Replication) -> Endpoints:
        """Return the addresses and secret for connecting to the other copy, and close the port to other nodes."""
        ...

    async def in_use(self, folder: str) -> bool:
        """Whether a pod that has the volume with this folder is not torn down yet."""
        ...

    def is_needed(self, volume: StorageObject) -> bool:
        """Whether a pod that is not being deleted has the volume."""
        ...

    async def kill(self, folder: str) -> None:
        """Send SIGKILL to every process of the pods that have the volume."""
        ...


@dataclasses.dataclass(frozen=True, slots=True)
class NodeParts:
    """The components of the node agent that all of its copies of replicated volumes share."""

    name: str
    client: Client
    clock: Clock
    host: Host
    surroundings: Surroundings
    data_dir: Path
    # Without a keeper, nothing would purge deleted copies, so they are erased at once.
    keeper: TrashKeeper | None = None
    # By the parent of the copies' folders.
    allocating: dict[str, asyncio.Lock] = dataclasses.field(default_factory=dict)


class Replica:
    """The control loop that makes this node's DRBD copy of one volume match the volume's replication record.

    It calls the API only when there is something to do.
    """

    def __init__(self, node: NodeParts, volume: StorageObject, record: Replication) -> None:
        self._node = node
        self.volume, self.record = volume, record
        allocating = node.allocating.setdefault(record.folder.rpartition("/")[0], asyncio.Lock())
        self._files = CopyFiles(
            node.host, record.folder, allocating, node.keeper.disk.make_room if node.keeper else None
        )
        self._device = Device(node.host, volume.name, record.minor, self._files)
        self._upkeep = Upkeep(self._device, self._files, node.clock)
        self._trash = Trash(node.data_dir, node.clock)
        self._memory: Memory | None = None
        # Whether copy.json lacks the last change of that history, because the disk had no room for it.
        self._unsaved = False
        self._old_entry = superseded_entry(volume.uid)
        # Whether that entry of the trash may hold an old copy, which goes once this copy is up to date.
        self._supersedes = True
        self._owns_device = False
        # A stop takes several attempts while containers end. In between, the device must not be used again.
        self._stopping = False
        self._mounted, self._inspect_at = False, -math.inf
        # Whatever uses the file system, and so hangs while the device is frozen. The loop must go on to thaw it.
        self._work: asyncio.Task[None] | None = None
        self._probe: asyncio.Task[bool] | None = None
        self._copy: Copy | None = None
        # The state of the device for which its generations were last read, and that state with them.
        self._generations: tuple[Copy, Copy] | None = None
        # The store's revision at the last live read, and as the watch has it.
        self._revision = self._watched_revision = 0
        self._unconnected_since = self._synced_at = node.clock.monotonic()
        self._faults = Faults(volume.name, node.name, node.clock)
        self._failed_action: Action | None = None
        # At rest, only a change of the record or of this status calls for a step.
        self._status: Status | None = None
        self._at_rest = False
        self._restarts, self._start_at = Backoff(base=1.0, cap=60.0), -math.inf
        self._work_retries, self._work_at = Backoff(base=0.5, cap=10.0), -math.inf
        self._connect_at = -math.inf
        self._changed = asyncio.Event()

    @property
    def usable(self) -> bool:
        """Whether a container may start with the volume."""
        record, copy = self.record, self._copy
        return (
            record.primary == self._node.name and not record.blank and bool(copy and copy.mounted and not copy.frozen)
        )

    def changed(self, volume: StorageObject, record: Replication) -> None:
        """Take a new version of the volume and its record from the watch, and wake the control loop."""
        self.volume, self.record = volume, record
        self._changed.set()

    def polled(self, status: Status | None, revision: int) -> None:
        """Wake the idle control loop if the device's state has changed, or the store's revision has moved far."""
        self._watched_revision = revision
        if self._at_rest and (status != self._status or self._is_behind):
            self._changed.set()

    @property
    def _is_behind(self) -> bool:
        """Whether the record must be read again before it is judged, because the store may be in another epoch."""
        newest = max(self._watched_revision, int(self.volume.metadata.resource_version or 0))
        return not self._revision or newest - self._revision >= lineage.REVISION_STEP

    @property
    def _is_unconfirmed(self) -> bool:
        return lineage.is_unconfirmed(self._memory, self._revision)

    async def run(self) -> None:
        """Run the control loop and its watchdogs until cancelled. Cancelling leaves the device as it is."""
        watchdog = spawn(self._watch_steps(), name=f"volume-{self.volume.name}-watchdog")
        checked = asyncio.Event()
        guard = spawn(self._keep_mount_options(checked), name=f"volume-{self.volume.name}-options")
        try:
            # A step may break the connection, and a volume that was mounted before an upgrade could then hang.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_REMOUNT_TIMEOUT):
                    await checked.wait()
            while True:
                self._changed.clear()
                self._synced_at = self._node.clock.monotonic()
                try:
                    if await self._sync():
                        continue
                except (StatusError, TimeoutError) as error:
                    if isinstance(error, StatusError) and error.reason == Reason.CONFLICT:
                        continue
                    log.info("volume %s: its record is out of reach: %s", self.volume.name, str(error) or "no answer")
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_INSPECTION_INTERVAL if self._at_rest else POLL_INTERVAL):
                        await self._changed.wait()
        finally:
            for task in filter(None, (watchdog, guard, self._work, self._probe)):
                task.cancel()

    async def _keep_mount_options(self, checked: asyncio.Event) -> None:
        """Remount a file system that sends flushes. This waits for no step, and needs neither the API nor drbdsetup."""
        device = self._device
        while True:
            pause, fault = _INSPECTION_INTERVAL, None
            try:
                if await device.flushes.mount_sends_flushes() and await device.is_mounted():
                    if (status := await device.status()) is not None and status.copy.frozen:
                        pause = POLL_INTERVAL
                    else:
                        await device.flushes.remount(self._files.mount_point)
                        log.info("volume %s is remounted, and sends no more flushes", self.volume.name)
            except OSError as error:
                fault = fault_of(error, of_copy=False)
            self._faults.note(Source.MOUNT_OPTIONS, fault)
            checked.set()
            await asyncio.sleep(pause)

    async def _watch_steps(self) -> None:
        """Report a fault when a step of the control loop hangs on the disk or the device.

        Without this watchdog, a hung copy would never be replaced.
        """
        while True:
            await asyncio.sleep(_INSPECTION_INTERVAL)
            began = self._synced_at
            if self._node.clock.monotonic() - began > 2 * _INSPECTION_INTERVAL:
                of_device = DEVICE_HANGS if self._status is not None else _SLOW_START
                fault = of_device if await self._disk_answers() else DISK_HANGS
                if self._synced_at == began:
                    self._faults.note(Source.HANG, fault)
                    with contextlib.suppress(StatusError, TimeoutError):
                        await self._report_faults()

    async def _disk_answers(self) -> bool:
        """Whether the copy's disk completes a test write within a few seconds."""

        async def probe() -> bool:
            """Whether the disk of this copy passes an I/O probe."""
            try:
                await self._device.wait_for_known_disks()
                await self._files.probe()
            except OSError:
                return False
            return True

        # A probe that hangs keeps its thread, so no second probe is started meanwhile.
        if self._probe is None or self._probe.done():
            self._probe = spawn(probe(), name=f"volume-{self.volume.name}-probe")
            await asyncio.wait([self._probe], timeout=_PROBE_TIMEOUT)
        return self._probe.done() and self._probe.result()

    async def shut_down(self) -> None:
        """Unmount and remove the device after its pods have ended, for a shutdown or the copy's retirement.

        Later in a shutdown, the file system could only freeze.
        """
        if (status := await self._device.status()) is not None and self._owns_device:
            if status.copy.primary and not status.copy.frozen:
                with contextlib.suppress(OSError):
                    await self._device.finish(self._device.demote(), self._kill)
            await self._stop()

    async def lift_pause(self) -> None:
        """Let resynchronizations run without an agent, which is safe because the kernel then cannot connect again."""
        if (status := await self._device.status()) is not None and self._owns_device and status.copy.paused:
            await self._device.resync()

    async def _sync(self) -> bool:
        """Plan and run one step of the control loop, or report faults. Return whether the next may follow at once."""
        name, self._at_rest = self._node.name, False
        try:
            if await self._plan(self.volume, self.record) is not None or self._is_behind:
                await self._wait_for_disk()
                if self._copy is not None and self._copy.primary and protocol.must_freeze(self._copy):
                    await self._device.disconnect()
                if (act := await self._plan(*await self._read_record())) is not None and await act():
                    return True
        except OSError as error:
            if isinstance(error, TimeoutError) and error.errno is None:
                raise
            log.debug("volume %s: %s", self.volume.name, error)
            self._faults.note(Source.STEP, fault_of(error, of_copy=not is_current(self.record, name, self._copy)))
        await self._report_faults()
        await self._wait_for_disk()
        return False

    async def _wait_for_disk(self) -> None:
        """Wait until the device's disk shows that it does not hang, if a disk is attached."""
        if self._status is not None and self._owns_device and self._status.copy.disk is not Disk.NONE:
            with contextlib.suppress(OSError):
                await self._device.wait_for_disk()

    async def _report_faults(self) -> None:
        """Write this node's fault and its progress in catching up into the record, if they have changed."""
        name = self._node.name
        if name in self.record.nodes and self._faults.added_to(self.record, self._copy) != self.record:
            volume, record = await self._read_record()
            if name in record.nodes:
                await self._write_record(volume, record)
                self._at_rest = False

    async def _plan(self, volume: StorageObject, record: Replication) -> Callable[[], Awaitable[bool]] | None:
        """Observe the device, and return a function that takes the next step, or None if no step is due.

        Also saves the copy's history, and starts background maintenance when the protocol has nothing to do.
        """
        name = self._node.name
        if name not in record.nodes:
            return None
        status = await self._observe(record)
        if (memory := self._memory) is not None and memory.term > record.term and not self._is_foreign(record):
            # This also corrects the dispute of a node that has missed the last term.
            newest = lineage.newest_holder(memory, record, name, self._copy)
            return lambda: self._dispute(volume, replace(record, term=memory.term), newest)
        if record.disputed == name and memory is not None and memory.partner and protocol.serves_from_peer(self._copy):
            # Only the peer gets the writes from now on, and a promotion of this copy would overwrite them.
            return lambda: self._dispute(volume, record, memory.partner)
        return None if record.disputed else await self._plan_undisputed(volume, record, status)

    async def _plan_undisputed(
        self, volume: StorageObject, record: Replication, status: Status | None
    ) -> Callable[[], Awaitable[bool]] | None:
        """Do the rest of `_plan`, for a record that nobody disputes and whose term is not outdated."""
        name = self._node.name
        if name in record.retired:
            self._faults.judge(record, self._copy, unconfirmed=False)
            waits = record.holds_retired and status is None
            return (lambda: self._retire(volume, record)) if self._is_due(Action.START) and not waits else None
        await self._remember(volume, record)
        self._faults.judge(record, self._copy, unconfirmed=self._is_unconfirmed)
        step = protocol.decide(record, name, self._copy, await self._facts(volume, record)) or self._repair(record)
        if (latest := self._memory) and self._copy and lineage.has_other_partner(latest, record, name):
            # The record is from before a third node got a copy. That node cannot be asked, and may have taken over
            # if it has caught up.
            if self._copy.link is Link.STANDALONE and self._is_unconfirmed:
                return lambda: self._dispute(volume, record, name if latest.alone else latest.partner)
            step = step if self._copy.link is Link.STANDALONE else Step(action=Action.DISCONNECT)
        # A node that was retired and chosen again while it was cut off starts over like any new peer.
        is_new = name == record.peer and record.standing is Standing.STALE and name not in record.copies
        # So does a node whose last writes a resynchronization would overwrite.
        is_new = is_new or lineage.is_passed_over(self._memory, record, name)
        if status is not None and (self._stopping or is_new or (record.blank and self._is_foreign(record))):
            step = Step(action=Action.STOP)
        if step is not None:
            return (lambda: self._take_step(volume, record, step)) if self._is_due(step.action) else None
        if self._is_due(Action.CONNECT):
            self._faults.note(Source.STEP, None)
        if status is not None and self._is_due(Action.MOUNT):
            if (updated := self._upkeep.updated_record(record, name, status)) is not None:
                return lambda: self._write_record(volume, updated)
            if (task := self._upkeep.next_task(record, name, status, mounted=self._mounted)) is not None:
                self._start_work(task)
            else:
                self._faults.note(Source.WORK, None)
                self._at_rest = record.whole and not record.move and status.copy.link is Link.CONNECTED
        return None

    async def _remember(self, volume: StorageObject, record: Replication) -> None:
        """Update the history in copy.json, and purge a superseded copy once this copy is up to date.

        Errors are ignored, because a disk that fails or hangs must not keep its node from stepping down. Only
        a write to a full disk is repeated.
        """
        if (before := self._memory) is None or self._is_behind:
            return
        self._memory = memory = lineage.confirmed(before, record, self._node.name, self._copy, self._revision)
        if not self._is_expected(record) or self._is_foreign(record):
            return
        memory = replace(memory, term=record.term, primary=record.primary) if memory.term < record.term else memory
        alone = lineage.is_alone(memory, record, self._node.name, self._copy, unconfirmed=self._is_unconfirmed)
        memory = replace(memory, alone=alone)
        purges = False
        if self._copy is not None and self._copy.disk is Disk.UP_TO_DATE and self._node.name in record.copies:
            memory = lineage.with_claim(memory, volume, record)
            purges = self._supersedes and bool(memory.claims)
        saves = memory != before or self._unsaved
        if not (saves or purges):
            return
        self._memory, self._supersedes, self._unsaved = memory, self._supersedes and not purges, False
        try:
            async with asyncio.timeout(_INSPECTION_INTERVAL):
                if await self._is_in_place():
                    if saves:
                        await self._files.remember(memory)
                    if purges:
                        await self._purge_superseded()
        except OSError as error:
            self._unsaved = error.errno == errno.ENOSPC

    async def _is_in_place(self) -> bool:
        """Whether the folder still leads to the copy that runs: its disk may have been unmounted, or covered."""
        found = await self._files.memory()
        return found is not None and self._memory is not None and found.identity == self._memory.identity

    async def _observe(self, record: Replication) -> Status | None:
        """Read and return the device's state, and update the cached state of the copy and its faults."""
        self._status = status = await self._device.status()
        if status is not None and not self._owns_device:
            if not await self._device.is_ours():
                raise OSError(f"/dev/drbd{self.record.minor} belongs to something else")
            self._owns_device = True
        if self._memory is None:
            # An unreadable copy.json counts as missing. Such a copy is never started, but is managed while it runs.
            with contextlib.suppress(OSError):
                self._memory = await self._files.memory()
        if status is None or not status.copy.primary:
            self._mounted = False
        if status is not None and self._work is None and (now := self._node.clock.monotonic()) >= self._inspect_at:
            self._inspect_at = now + _INSPECTION_INTERVAL
            await self._inspect(record, status.copy)
        copy = protocol.believed(record, await self._with_generations(status.copy)) if status is not None else None
        self._copy = dataclasses.replace(copy, mounted=self._mounted) if copy is not None else None
        if status is not None and status.copy.disk is Disk.UP_TO_DATE:
            self._restarts.reset()
        if status is not None and status.copy.link is not Link.STANDALONE:
            self._connect_at = -math.inf
        return status

    async def _with_generations(self, copy: Copy) -> Copy:
        """Add DRBD's UUIDs to the state of a disconnected device. They are read once for each state and step."""
        if copy.link is Link.CONNECTED or copy.disk is Disk.NONE:
            self._generations = None
            return copy
        if self._generations is None or self._generations[0] != copy:
            generation, base = await self._device.generations()
            self._generations = copy, dataclasses.replace(copy, generation=generation, base=base)
        return self._generations[1]

    async def _inspect(self, record: Replication, copy: Copy) -> None:
        """Check for the faults that DRBD does not notice: a missing mount, file system errors and deleted files."""
        self._mounted = copy.primary and await self._device.is_mounted()
        if self._mounted or self._node.name != record.primary:
            damaged = self._mounted and await self._device.has_errors()
            self._faults.note(Source.FILE_SYSTEM, _DAMAGED if damaged else None)
        # A copy without its files works until it is stopped, so it is given up only for a copy that is as good.
        gone = replace(_GONE, of_copy=record.whole and copy.primary)
        with contextlib.suppress(OSError):
            present = copy.disk is Disk.NONE or (await self._device.has_its_files() and await self._is_in_place())
            self._faults.note(Source.FILES, None if present else gone)

    def _repair(self, record: Replication) -> Step | None:
        """Return a step that stops the device if a restart would cure its fault, and otherwise None.

        The protocol treats such a stop like a power cut.
        """
        if (copy := self._copy) is None or record.move:
            return None
        if Source.FILES in self._faults:
            cures = self._node.name == record.peer and copy.peer_disk is Disk.UP_TO_DATE
        else:
            # The stop waits until the fault is on record, so that the owner learns why the containers end.
            cures = copy.mounted and Source.FILE_SYSTEM in self._faults and self._node.name in record.faults
        return Step(action=Action.STOP) if cures else None

    async def _facts(self, volume: StorageObject, record: Replication) -> Facts:
        """Collect the protocol's further inputs: whether pods use the volume, and whether connecting has timed out."""
        now, around = self._node.clock.monotonic(), self._node.surroundings
        if self._copy is None or self._copy.link is Link.CONNECTED or record.standing is Standing.STALE:
            self._unconnected_since = now
        in_use = bool(record.move) and await around.in_use(record.folder)
        needed = bool(self._copy and self._copy.frozen) and around.is_needed(volume)
        return Facts(in_use, needed, now - self._unconnected_since > CONNECT_TIMEOUT, self._is_unconfirmed)

    def _is_due(self, action: Action | None) -> bool:
        """Whether an action may run now, and need not wait for its back-off or for background work."""
        now = self._node.clock.monotonic()
        if action in (Action.MOUNT, Action.DEMOTE):
            return self._work is None and now >= self._work_at
        if action is Action.CONNECT:
            return now >= self._connect_at
        return action is not Action.START or now >= self._start_at

    def _is_expected(self, record: Replication) -> bool:
        """Whether the files are those that the record means, and not older ones on a disk that was mounted since."""
        if lineage.is_passed_over(self._memory, record, self._node.name):
            return False
        return self._memory is not None and record.copies.get(self._node.name) in (None, self._memory.identity)

    def _is_foreign(self, record: Replication) -> bool:
        """Whether the copy on this node's disk was made for another volume of the same name."""
        return self._memory is not None and lineage.is_foreign(self._memory, self.volume, record, self._node.name)

    # --- the record

    async def _read_record(self) -> tuple[StorageObject, Replication]:
        """Read the volume and its replication record from the API, bypassing the cache.

        It is a list, because only that tells the store's revision too.
        """
        labels, fields = replication.label_of(self._node.name), f"metadata.name={self.volume.name}"
        async with asyncio.timeout(_API_TIMEOUT):
            listed = await self._node.client.list(PERSISTENT_VOLUMES, labels=labels, fields=fields)
        volume = decode(listed.items[0], StorageObject) if listed.items else StorageObject()
        record = replication.record_of(volume.metadata.annotations)
        if volume.uid != self.volume.uid or record is None or record.minor != self.record.minor:
            raise TimeoutError("it is gone")
        self.volume, self.record, self._revision = volume, record, listed.revision
        return volume, record

    async def _dispute(self, volume: StorageObject, record: Replication, newest: str) -> bool:
        """Write that the record is older than the copies, and which node has the newest."""
        return await self._write_record(volume, replace(record, disputed=newest))

    async def _write_record(self, volume: StorageObject, record: Replication) -> bool:
        """Write a replication record with this node's fault added, on condition that the volume has not changed."""
        patch = replication.patch_for(volume, self._faults.added_to(record, self._copy))
        async with asyncio.timeout(_API_TIMEOUT):
            stored = decode(await self._node.client.patch(PERSISTENT_VOLUMES, volume.name, patch), StorageObject)
        self.volume, self.record = stored, replication.record_of(stored.metadata.annotations) or record
        return True

    # --- acting

    async def _take_step(self, volume: StorageObject, record: Replication, step: Step) -> bool:
        """Write a step's record, then perform its action. Return whether the next step may follow at once."""
        name, new = self._node.name, step.record
        log.info("volume %s on %s: %s", volume.name, name, _describe(step))
        if new is not None:
            if self._memory is not None and name not in new.copies:
                new = replace(new, copies={**new.copies, name: self._memory.identity})
            await self._write_record(volume, new)
        if step.action is not None:
            try:
                await self._act(record, step.action)
            except OSError:
                self._failed_action = step.action
                raise
            if step.action is self._failed_action:
                self._faults.note(Source.STEP, None)
        # A connection that the kernel gives up at once must not be tried in a busy loop.
        return step.action not in (Action.CONNECT, Action.CONNECT_AS_STALE, Action.DISCONNECT, Action.INITIALIZE)

    async def _act(self, record: Replication, action: Action) -> None:
        """Perform one action of the protocol on the DRBD device. Mounting and demoting run in the background."""
        device, self._generations = self._device, None
        match action:
            case Action.START:
                await self._start(record)
            case Action.STOP:
                await self._stop()
            case Action.CONNECT | Action.CONNECT_AS_STALE:
                self._connect_at = self._node.clock.monotonic() + _CONNECT_PAUSE
                ends = await self._node.surroundings.endpoints(record)
                await device.connect(ends, stale=action is Action.CONNECT_AS_STALE)
            case Action.END_RESYNC:
                ends = await self._node.surroundings.endpoints(record)
                await device.pause_resync()
                await device.set_secret(ends.secret)
            case Action.PROMOTE | Action.PROMOTE_ALONE:
                await device.promote(alone=action is Action.PROMOTE_ALONE)
            case Action.MOUNT:
                self._start_work(device.mount(blank=record.blank))
            case Action.DEMOTE:
                self._mounted, self._copy = False, None
                # If it cannot let go, the peer takes over.
                self._start_work(device.demote(), of_copy=True)
            case _:
                await {
                    Action.DISCONNECT: device.disconnect,
                    Action.RESYNC: device.resync,
                    Action.RENEW: device.renew,
                    Action.OUTDATE: device.outdate,
                    Action.INITIALIZE: device.initialize,
                    Action.THAW: device.thaw,
                }[action]()

    def _start_work(self, work: Coroutine[None, None, None], *, of_copy: bool = False) -> None:
        """Run work on the file system in a background task, record its failure as a fault, and then wake the loop."""

        async def run() -> None:
            """Await the background work; after a failure, record the fault and schedule a retry."""
            try:
                await work
            except OSError as error:
                self._faults.note(Source.WORK, fault_of(error, of_copy=of_copy))
                self._work_at = self._node.clock.monotonic() + self._work_retries.next()
            else:
                self._work_retries.reset()
                self._faults.note(Source.WORK, None)
            finally:
                self._work, self._inspect_at = None, -math.inf
                self._changed.set()

        self._work = spawn(run(), name=f"volume-{self.volume.name}")

    async def _start(self, record: Replication) -> None:
        """Load DRBD and start the device. A stale peer discards its copy if the files turn out to be damaged."""
        self._start_at = self._node.clock.monotonic() + self._restarts.next()
        self._stopping = False
        await drbd.load_module(self._node.host)
        try:
            await self._attach(record)
        except DamagedCopyError:
            if self._node.name == record.peer and record.standing is Standing.STALE and not record.keep_files:
                # The next start makes a new one.
                await self._discard(record)
            raise

    async def _attach(self, record: Replication) -> None:
        """Check that the copy's files are the expected ones, create them if needed, and attach them to a new device."""
        self._memory = await self._files.memory()
        name, exists = self._node.name, self._memory is not None and await self._files.exist()
        if self._memory is not None and self._memory.term > record.term and not self._is_foreign(record):
            return
        if name == record.peer and (record.blank or record.standing is Standing.STALE):
            # Files from an earlier time as the peer may be too old for DRBD to relate them to the primary's.
            creates = not (name in record.copies and exists and self._is_expected(record))
        else:
            creates = record.blank and (not exists or self._is_foreign(record))
        if creates and not record.keep_files:
            self._memory = await self._create(record)
            volume, latest = await self._read_record()
            await self._write_record(volume, replace(latest, copies={**latest.copies, name: self._memory.identity}))
        elif not exists:
            raise OSError(f"{FILES_FAULT_PREFIX} {record.folder} do not exist; is its disk mounted?")
        elif creates or not self._is_expected(record):
            raise OSError(OTHER_FILES.message)
        await self._device.start(record)

    async def _create(self, record: Replication) -> Memory:
        """Create an empty copy of the requested size, or of the present size if the disk has no room to grow."""
        self._upkeep = Upkeep(self._device, self._files, self._node.clock)
        try:
            return await self._replace_files(record, record.size)
        except OSError as error:
            if error.errno != errno.ENOSPC or not 0 < record.grown < record.size:
                raise
        # A request to grow that does not fit must not leave the volume with one copy.
        return await self._replace_files(record, record.grown)

    async def _replace_files(self, record: Replication, size: int) -> Memory:
        """Discard the old copy and create empty files. The old copy is purged if the disk has no room for both."""
        await self._discard(record)
        keeper, in_transfer = self._node.keeper, TRANSFER in self.volume.metadata.annotations
        # The copy takes its room before the transfer's own steps reach a node, and they never reach the peer.
        holding = keeper.allocating(Path(record.folder), claim_key(self.volume)) if keeper and in_transfer else None
        try:
            async with holding or contextlib.nullcontext():
                return await self._files.create(record.minor, size, self.volume.uid)
        except NoRoomError as error:
            old_size = await self._trash.size_of_copy(self._node.host, record.folder, self._old_entry)
            if record.blank or error.missing > old_size:
                raise
        # The primary works, or the record would keep the files. A current copy is worth more than the old copy.
        log.warning("volume %s: the old copy is deleted, because the disk has no room for two", self.volume.name)
        await self._purge_superseded()
        return await self._files.create(record.minor, size, self.volume.uid)

    async def _discard(self, record: Replication) -> None:
        """Delete the copy's files, or move them to the trash.

        The copy's own history decides which, because it may be newer than the record.
        """
        memory, reason = None, Removal.UNUSED
        with contextlib.suppress(DamagedCopyError):
            memory = await self._files.memory()
        if memory is not None and self._memory is not None and memory.identity == self._memory.identity:
            # The disk may have refused the last change.
            memory = self._memory
        if await self._files.may_hold_data():
            reason = lineage.removal_of(memory, self.volume, record, self._node.name)
        kept, keeper = None, self._node.keeper
        if reason is Removal.DELETED:
            secondary = not lineage.was_last_primary(memory, record, self._node.name)
            # The copies of a conversion that was called off have never been the claim's.
            if keeper is not None and replication.of_volume(self.volume) is not None:
                kept = claim_to_keep(self.volume, keeper.retention, secondary=secondary)
            reason = Removal.ERASED if kept is None else reason
        entry_name = self._old_entry if reason is Removal.SUPERSEDED else ""
        if entry_name:
            # This copy has been up to date since any earlier copy was set aside.
            await self._purge_superseded()
        await self._trash.discard_copy(
            self._node.host, record.folder, reason, memory.identity if memory else "", kept, entry_name
        )
        self._memory, self._supersedes = None, True

    async def _purge_superseded(self) -> None:
        """Delete from the trash the older copy that this copy has replaced."""
        await self._trash.purge_copy(self._node.host, self.record.folder, self._old_entry)

    async def _kill(self) -> None:
        """Send SIGKILL to the processes of the pods that have the volume."""
        await self._node.surroundings.kill(self.record.folder)

    async def _stop(self) -> None:
        """Kill the volume's writers, remove the DRBD device, and clear the faults that ended with it."""
        self._mounted, self._copy, self._stopping = False, None, True
        await self._device.stop(self._kill, self._work)
        self._owns_device, self._stopping, self._inspect_at = False, False, -math.inf
        for source in (Source.FILES, Source.WORK):
            self._faults.note(source, None)

    async def _retire(self, volume: StorageObject, record: Replication) -> bool:
        """Stop the device on a node that no longer holds the volume, discard its copy, and leave the record.

        The record may demand that the files are kept.
        """
        self._start_at = self._node.clock.monotonic() + self._restarts.next()
        await self.shut_down()
        if record.holds_retired:
            return False
        if record.primary or not record.keep_files:
            await self._discard(record)
            if replication.of_volume(volume) is not None and not record.blank:
                await self._purge_superseded()
            log.info("removed %s: this node no longer has a copy of volume %s", record.folder, volume.name)
        name = self._node.name
        copies = {node: identity for node, identity in record.copies.items() if node != name}
        await self._write_record(
            volume, replace(record, retired=tuple(n for n in record.retired if n != name), copies=copies)
        )
        return False


def _describe(step: Step) -> str:
    """Describe a step of the protocol for the log."""
    words = [step.action.name.lower().replace("_", " ")] if step.action is not None else []
    if (record := step.record) is not None:
        state = "asks to connect" if record.waiting else f"is {record.standing.lower()}"
        failure = " with a failed disk" if record.failed else ""
        words.insert(0, f"{record.primary} is the primary{failure}, and {record.peer} {state}")
    return "; ".join(words)
