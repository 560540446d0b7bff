"""Tracks the faults of this node's copy of a volume, and decides which fault goes into the replication record."""

from __future__ import annotations

import errno
import logging
import os
from enum import IntEnum, auto

from msgspec.structs import replace

from kybern.api.records.replication import (
    INCOMPLETE,
    MAX_FAULT_LENGTH,
    UNCONFIRMED,
    UNCONNECTED,
    Fault,
    Replication,
    Standing,
)
from kybern.clock import Clock
from node.volumes.replicated.protocol import Copy, Disk, Link

log = logging.getLogger(__name__)

# Seconds that two copies have to connect.
CONNECT_TIMEOUT = 20.0
_FAILED = Fault("the disk of its copy has failed", of_copy=True, of_disk=True)


class Source(IntEnum):
    """The activity or component in which a copy's fault was noticed.

    Each source has at most one fault, which only that source clears. An earlier member says more about the cause.
    """

    STEP = auto()
    DISK = auto()
    HANG = auto()
    FILES = auto()
    LINK = auto()
    WORK = auto()
    FILE_SYSTEM = auto()
    MOUNT_OPTIONS = auto()


# A fault counts once it has lasted so many seconds. Many end with the next change of the device's state.
_DELAYS = {
    Source.STEP: 5.0, Source.WORK: 5.0, Source.MOUNT_OPTIONS: 15.0, Source.LINK: CONNECT_TIMEOUT, Source.HANG: 30.0,
}  # fmt: skip


def fault_of(error: OSError, *, of_copy: bool) -> Fault:
    """Convert an OSError to a `Fault` for the replication record. `of_copy` means that the copy is unusable."""
    text = " ".join(str(error.strerror or error).split())
    # The error of an external program has no errno, so its text is searched.
    if of_copy and (said := next((one for one in map(os.strerror, (errno.EIO, errno.EROFS)) if one in text), "")):
        return replace(_FAILED, message=f"{_FAILED.message} ({said})")
    return Fault(text[:MAX_FAULT_LENGTH], of_copy, no_room=error.errno == errno.ENOSPC)


def is_current(record: Replication, node: str, copy: Copy | None) -> bool:
    """Whether a node's copy is up to date, according to both DRBD and the replication record."""
    return copy is not None and copy.disk is Disk.UP_TO_DATE and (node == record.primary or record.whole)


class Faults:
    """The current faults of one copy of a replicated volume, by their source."""

    def __init__(self, volume: str, node: str, clock: Clock) -> None:
        self._volume, self._node, self._clock = volume, node, clock
        # Each source's fault, with the time from which the fault is reported.
        self._faults: dict[Source, tuple[Fault, float]] = {}
        self._logged: Fault | None = None

    def __contains__(self, source: Source) -> bool:
        return source in self._faults

    def note(self, source: Source, fault: Fault | None) -> None:
        """Set a source's fault, or clear it if `fault` is None. A changed fault keeps its start time."""
        known = self._faults.pop(source, None)
        if fault is not None:
            self._faults[source] = fault, known[1] if known else self._clock.monotonic() + _DELAYS.get(source, 0.0)

    def judge(self, record: Replication, copy: Copy | None, *, unconfirmed: bool) -> None:
        """Update the faults of the connection and the disk from the device's state, and clear any hang."""
        self.note(Source.HANG, None)
        self.note(Source.LINK, self._connection_fault(record, copy, unconfirmed) if copy is not None else None)
        if copy is None:
            return
        if copy.disk is Disk.NONE and Source.STEP not in self:
            self.note(Source.DISK, _FAILED)
        elif copy.disk is Disk.UP_TO_DATE:
            # The fault is cleared only now, because a disk with a bad block fails again in every resynchronization.
            self.note(Source.DISK, None)

    def _connection_fault(self, record: Replication, copy: Copy, unconfirmed: bool) -> Fault | None:
        """Return the fault of a copy that is unusable because it has no connection to its peer, or None."""
        if copy.link is Link.CONNECTED or (is_current(record, self._node, copy) and not unconfirmed):
            return None
        if copy.disk is Disk.INCONSISTENT and not record.blank:
            return INCOMPLETE
        if unconfirmed:
            return UNCONFIRMED
        return None if self._node == record.primary and record.standing is Standing.STALE else UNCONNECTED

    def added_to(self, record: Replication, copy: Copy | None) -> Replication:
        """Return the replication record, updated with this node's fault and with whether its copy is catching up."""
        node, behind = self._node, record.catching_up
        if copy and copy.disk is not Disk.NONE and node in (record.primary, record.peer) and not record.disputed:
            if copy.disk is Disk.INCONSISTENT and copy.peer_disk is Disk.UP_TO_DATE:
                behind = node
            elif behind == node and copy.disk is not Disk.INCONSISTENT:
                behind = ""
        faults = {**record.faults, node: self._fault_to_report(record, copy)}
        return replace(record, faults={n: f for n, f in faults.items() if f and n in record.nodes}, catching_up=behind)

    def _fault_to_report(self, record: Replication, copy: Copy | None) -> Fault | None:
        """Return this node's most important fault that has lasted long enough, or None.

        A fault that is already in the record, as from an earlier run of the agent, stays until the copy works.
        """
        said, now = record.faults.get(self._node), self._clock.monotonic()
        if self._node not in record.nodes or record.disputed:
            return said
        due = [fault for _, (fault, since) in sorted(self._faults.items()) if now >= since]
        if worst := min(due, key=lambda fault: not fault.of_copy, default=None):
            if worst != self._logged:
                log.warning("volume %s: %s", self._volume, worst.message)
            self._logged = worst
            return worst
        self._logged = None
        works = copy and (copy.disk is Disk.UP_TO_DATE or (copy.link is Link.CONNECTED and copy.disk is not Disk.NONE))
        return None if works else said
