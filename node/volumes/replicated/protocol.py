"""What a node does next with its copy, given the volume's record and the kernel's state. Pure.

Safety rests on three facts of DRBD with `fencing resource-and-stonith`: a primary that loses an up-to-date peer freezes
until it is told to go on; a disk is UpToDate only if it has been so since it was last compared with the other; and one
that fails is no longer UpToDate. `believed` corrects the second where DRBD is too hopeful.
tests/property/node/replication checks every order of steps and faults.
"""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from enum import IntEnum, StrEnum, auto

from msgspec.structs import replace

from kybern.api.records.replication import Move, Replication, Standing


class Disk(IntEnum):
    """DRBD's states of a disk, the worst first."""

    # Diskless or Failed; of a peer, also unknown.
    NONE = auto()
    INCONSISTENT = auto()
    OUTDATED = auto()
    # Whole, but just attached: the other may be newer.
    CONSISTENT = auto()
    UP_TO_DATE = auto()


class Link(StrEnum):
    """The state of the DRBD connection to the other copy."""

    STANDALONE = auto()
    CONNECTING = auto()
    CONNECTED = auto()


@dataclass(frozen=True, slots=True)
class Copy:
    """The state of a DRBD device."""

    primary: bool = False
    disk: Disk = Disk.NONE
    link: Link = Link.STANDALONE
    peer_disk: Disk = Disk.NONE
    frozen: bool = False
    mounted: bool = False
    # No resynchronization runs before this node has allowed it.
    paused: bool = False
    # DRBD's current UUID, and that of its bitmap. They are read only while there is no connection, and are 0 otherwise.
    generation: int = 0
    # If there is one, this copy has, or may have, writes that the other lacks.
    base: int = 0


@dataclass(frozen=True, slots=True)
class Facts:
    """The inputs of `decide` besides the record and the device: use by pods, a timeout, and a restore."""

    # Whether a pod on this node has the volume.
    in_use: bool = False
    # Whether a pod that is not being deleted has the volume.
    needed: bool = True
    # The copies have had their time to connect.
    overdue: bool = False
    # The store may have been restored, and this node has not been able to confirm the record since.
    unconfirmed: bool = False


class Action(StrEnum):
    """The operations that a node can perform on its DRBD device."""

    # Attach the disk; it is neither connected nor primary then.
    START = auto()
    # Fail the frozen writes, end the containers, and remove the device.
    STOP = auto()
    # Connect, with any resynchronization paused.
    CONNECT = auto()
    # Connect, and lose if both have written.
    CONNECT_AS_STALE = auto()
    DISCONNECT = auto()
    # Keep the kernel from connecting again by itself, and let the resynchronization run.
    RESYNC = auto()
    # Pause later resynchronizations, and let the kernel connect again by itself.
    END_RESYNC = auto()
    # Begin a generation that the peer lacks.
    RENEW = auto()
    OUTDATE = auto()
    # Declare two new disks equal.
    INITIALIZE = auto()
    PROMOTE = auto()
    PROMOTE_ALONE = auto()
    THAW = auto()
    MOUNT = auto()
    # Unmount, and become secondary.
    DEMOTE = auto()


@dataclass(frozen=True, slots=True)
class Step:
    """A node's next step: a new replication record to write, an action on the device, or both.

    The record is written first, and the action follows only if that write succeeds.
    """

    record: Replication | None = None
    action: Action | None = None


def decide(record: Replication, node: str, copy: Copy | None, facts: Facts) -> Step | None:
    """Return the next step of the primary or the peer, or None if there is nothing to do.

    The caller must read the record before the device's state. `copy` is None if the device is not started.
    """
    if record.disputed:
        return None
    if copy is None:
        return Step(action=Action.START)
    copy = believed(record, copy)
    of_primary = (_record_doubt, _guard_resync, _record_peer, _fence, _go_on_alone, _accept, _connect, _serve)
    rules = of_primary if node == record.primary else (_guard_resync, _decide_for_peer)
    outcome = next((one for rule in rules if (one := rule(record, copy, facts)) is not None), None)
    if isinstance(outcome, Replication):
        return Step(outcome)
    return Step(action=outcome) if isinstance(outcome, Action) else outcome


def believed(record: Replication, copy: Copy) -> Copy:
    """Return the device's state, with a disk that is UpToDate only in DRBD's own opinion counted as Consistent.

    DRBD says UpToDate after a restart if its metadata calls the peer outdated, although that note may have outlived a
    resynchronization. It also says so of any disk that meets a peer without one.
    """
    compared = copy.link is Link.CONNECTED and copy.peer_disk is not Disk.NONE
    if copy.disk is not Disk.UP_TO_DATE or copy.primary or compared or record.standing is Standing.STALE:
        return copy
    if record.standing is Standing.CURRENT:
        is_proven = copy.peer_disk is not Disk.OUTDATED
    else:
        # Each resynchronization changes the base, so none has begun since the peer asked for one.
        is_proven = copy.peer_disk is Disk.INCONSISTENT or record.generations[:1] == (copy.base,)
    return copy if is_proven else dataclasses.replace(copy, disk=Disk.CONSISTENT)


def confirms(record: Replication, node: str, copy: Copy | None, term: int, base: int) -> bool:
    """Whether a node may act on a record although the store may have been restored, and so have lost later changes.

    A peer may once the record no longer calls it current, because only the primary can say that again. A primary may
    if the other copy cannot have gone on without it.

    Args:
        record: The record as the store has it now.
        node: This node's name.
        copy: The state of its device.
        term: The last term that it had seen before.
        base: Its copy's base when it last went on alone. A later resynchronization may have ended without a trace here.
    """
    if node != record.primary:
        return not record.whole
    if record.blank or (record.standing is Standing.STALE and record.term > term):
        # It has just been chosen, by its own takeover or by a person, and the other copy has waited for it since.
        return True
    if copy is None or copy.disk < Disk.OUTDATED:
        return False
    if copy.link is Link.CONNECTED:
        # Until the kernel has promoted this copy, the other may be the one that serves.
        return copy.primary and copy.peer_disk is not Disk.NONE and record.standing is not Standing.STALE
    # A request to connect may be a restored one, with generations that the peer no longer has.
    return bool(copy.base) and (copy.primary or copy.base == base) and not record.waiting


def must_freeze(copy: Copy) -> bool:
    """Whether a primary must disconnect, and so freeze, because its connected peer has lost its disk.

    DRBD would otherwise keep acknowledging writes. The decision needs no record.
    """
    return copy.link is Link.CONNECTED and copy.peer_disk is Disk.NONE and copy.disk is Disk.UP_TO_DATE


def serves_from_peer(copy: Copy | None) -> bool:
    """Whether a primary goes on with the disk of its peer, because its own is not up to date."""
    if copy is None or not copy.primary or copy.disk is Disk.UP_TO_DATE:
        return False
    return copy.link is Link.CONNECTED and copy.peer_disk is Disk.UP_TO_DATE


_Outcome = Step | Replication | Action | None


def _guard_resync(record: Replication, copy: Copy, _: Facts) -> _Outcome:
    """Both nodes' rule that a connection on which a resynchronization runs is not taken up again by the kernels.

    If it breaks just as the resynchronization ends, the source goes on alone in the generation that the target has
    adopted. After a failure of its disk, it would then accept the target's older data as its own.
    """
    if copy.link is not Link.CONNECTED or record.waiting or record.standing is Standing.STALE:
        return None
    disks = {copy.disk, copy.peer_disk}
    if copy.paused:
        return Action.RESYNC if disks == {Disk.UP_TO_DATE, Disk.INCONSISTENT} else None
    return Action.END_RESYNC if disks == {Disk.UP_TO_DATE} else None


def _decide_for_peer(record: Replication, copy: Copy, facts: Facts) -> _Outcome:
    """Return the secondary's next step: stop, take over, disconnect, mark its disk as outdated, or connect."""
    if copy.primary or copy.disk is Disk.NONE:
        return Action.STOP
    if facts.unconfirmed and copy.link is Link.CONNECTED:
        # The primary calls this copy current again at once, if it is.
        return replace(record, standing=Standing.SYNCING)
    promotable = record.whole and copy.disk is Disk.UP_TO_DATE and not facts.unconfirmed
    if promotable and record.move is Move.TAKEOVER:
        # Disconnected first, so that the old primary can acknowledge nothing more and this disk stays as it was seen.
        return record.swapped(Standing.STALE) if copy.link is Link.STANDALONE else Action.DISCONNECT
    stale = record.standing is Standing.STALE
    if copy.link is not Link.STANDALONE:
        is_asked = record.whole or (record.failed and not record.generations)
        misjudged = is_asked and not promotable and copy.link is Link.CONNECTING
        return Action.DISCONNECT if misjudged or (stale and not record.waiting) else None
    if promotable:
        return Action.CONNECT
    if stale and copy.disk > Disk.OUTDATED:
        # An older record would call it current, and a store that is rolled back with its machines begins no epoch.
        return Action.OUTDATE
    # The peer records this before it connects, because a frozen primary that meets a restarted peer acknowledges its
    # pending writes alone.
    return Step(replace(record, waiting=True, generations=(copy.generation, copy.base)), Action.CONNECT_AS_STALE)


def _record_doubt(record: Replication, copy: Copy, facts: Facts) -> _Outcome:
    """The primary's rule that records that the peer may be ahead: after a restore, or a failure of its own disk."""
    if facts.unconfirmed and record.waiting and copy.primary and copy.base:
        # The peer asks again, and this node is confirmed by then.
        return record.settled(Standing.STALE)
    # A restart of the device would leave no trace of the failure. One that was never in use has failed to start.
    has_failed = copy.disk is Disk.NONE and (copy.primary or copy.paused)
    if record.standing is Standing.STALE:
        # Until the peer is heard of, it may be a deposed primary that still runs, which a connection would thaw.
        is_heard_of = record.waiting or copy.link is not Link.STANDALONE
        return replace(record, standing=Standing.SYNCING) if facts.unconfirmed and (is_heard_of or has_failed) else None
    # A restored record may tell of an earlier failure, with generations that the peer had then.
    is_recorded = record.failed and not record.generations
    return replace(record, failed=True, generations=()) if has_failed and not is_recorded else None


def _lets_peer_go(record: Replication, copy: Copy, facts: Facts) -> bool:
    """Whether a primary stays away from a peer that is to be replaced. To both kernels that is a lost connection."""
    can_go_on = copy.primary and copy.disk is Disk.UP_TO_DATE and not facts.unconfirmed
    return bool(record.leaving) and record.leaving == record.peer and can_go_on


def _record_peer(record: Replication, copy: Copy, facts: Facts) -> _Outcome:
    """The primary's rule that records whether a connected peer is current or syncing, or disconnects from it."""
    if copy.link is not Link.STANDALONE and (record.waiting or record.standing is Standing.STALE):
        # What this kernel knows of the peer may be from before it started over.
        return Action.DISCONNECT
    if copy.link is not Link.CONNECTED or copy.disk is Disk.NONE:
        return None
    if must_freeze(copy) or _lets_peer_go(record, copy, facts):
        return Action.DISCONNECT
    standing = Standing.CURRENT if copy.peer_disk is Disk.UP_TO_DATE else Standing.SYNCING
    return record.settled(standing) if standing is not record.standing else None


def _fence(record: Replication, copy: Copy, facts: Facts) -> _Outcome:
    """The primary's rule that records a lost peer as stale, or stops the device if its own disk is unusable.

    The write competes with the peer's takeover, and only one of the two succeeds.
    """
    if copy.disk is Disk.NONE or (copy.primary and copy.disk is not Disk.UP_TO_DATE):
        return None if serves_from_peer(copy) and record.whole else Action.STOP
    if copy.link is Link.CONNECTED or copy.disk is not Disk.UP_TO_DATE or record.standing is Standing.STALE:
        return None
    if facts.unconfirmed or (record.whole and record.move is Move.TAKEOVER):
        return None
    if copy.link is Link.STANDALONE:
        # So a copy that may have gone on alone connects only through `_accept`, which sees the peer's generation.
        return record.settled(Standing.STALE)
    is_interrupted = copy.primary and not copy.paused
    gives_up = record.standing is Standing.CURRENT or copy.frozen or is_interrupted or facts.overdue
    return Action.DISCONNECT if gives_up else None


def _may_write_alone(record: Replication) -> bool:
    """Whether the volume has a file system, and its policy allows writes while there is only one copy."""
    return record.policy.min_copies == 1 and not record.blank


def _go_on_alone(record: Replication, copy: Copy, facts: Facts) -> _Outcome:
    """The primary's rule for a missing peer: thaw or promote if one copy is enough, and otherwise wait or stop."""
    if facts.unconfirmed or not _may_write_alone(record):
        # Frozen writes cannot be sent to a peer that has to catch up: they keep it from doing so.
        waits = copy.frozen and facts.needed and not record.waiting
        if not copy.primary or record.whole or waits:
            return None
        # While it can reach its peer, its disk could fail unrecorded just before the stop.
        return Action.STOP if copy.link is Link.STANDALONE else Action.DISCONNECT
    if record.standing is not Standing.STALE:
        return None
    if copy.frozen:
        return Action.THAW
    return Action.PROMOTE_ALONE if not copy.primary and copy.disk >= Disk.OUTDATED else None


def _accept(record: Replication, copy: Copy, facts: Facts) -> _Outcome:
    """The primary's rule that accepts a waiting peer, once DRBD's comparison cannot contradict the record."""
    if not record.waiting or _lets_peer_go(record, copy, facts):
        return None
    has_data = copy.disk >= Disk.OUTDATED
    if record.standing is Standing.STALE:
        if has_data and copy.generation in record.generations:
            # DRBD would take the peer's copy for an equal or a newer one.
            return Action.RENEW
    elif record.failed:
        if not record.generations:
            return None
        if has_data and copy.generation == record.generations[0]:
            # The peer may have acknowledged writes alone, and have gone down before it could store a new generation.
            return replace(record, disputed=record.peer)
    return Step(replace(record, standing=Standing.SYNCING, waiting=False, failed=False), Action.CONNECT)


def _connect(record: Replication, copy: Copy, _: Facts) -> _Outcome:
    """The primary's rule that connects to the peer, and initializes two new copies."""
    if copy.link is Link.STANDALONE and record.standing is not Standing.STALE and not record.failed:
        # A restarted copy may be behind. Under `Current`, a meeting with a diskless peer would make it `believed`.
        # The write also makes one fail that is still on its way from before the restart.
        is_deposed = record.whole and record.move is Move.TAKEOVER
        return None if is_deposed else Step(replace(record, standing=Standing.SYNCING), Action.CONNECT)
    new = record.blank and copy.link is Link.CONNECTED and copy.disk is copy.peer_disk is Disk.INCONSISTENT
    return Action.INITIALIZE if new else None


def _serve(record: Replication, copy: Copy, facts: Facts) -> _Outcome:
    """The primary's rule that promotes and mounts the device, or hands the volume over to the peer when asked."""
    sound = copy.link is Link.CONNECTED and copy.disk is Disk.UP_TO_DATE
    if record.whole and record.move is Move.HANDOVER and sound and not facts.in_use:
        return Action.DEMOTE if copy.primary else record.swapped(Standing.CURRENT)
    if not copy.primary:
        return Action.PROMOTE if sound and (record.whole or _may_write_alone(record)) else None
    if not copy.mounted:
        return None if copy.frozen else Action.MOUNT
    return replace(record, blank=False, grown=record.size) if record.blank else None
