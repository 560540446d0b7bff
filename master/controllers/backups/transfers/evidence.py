"""Decides how a transfer (a restore, move or import) ends, from the directories on the nodes' disks. Pure.

A transfer fills a new directory, the target, and then commits by switching the volume to it from the old directory, the
source. `volume_switch.py` asks here when it finds an interrupted transfer, and before it removes either directory.

The transfer's record on the volume does not suffice, because a restored store may show a transfer as unfinished that
ended long ago. Aborting it would then delete the directory that has since been the live data. So a node notes on its
own disk that a target is confirmed, after the commit or when a pod first gets the directory.

The invariant is that a directory is deleted only after a node has seen the other directory, which takes its place. The
exception is a target that never took effect, if it is incomplete or the volume had no data. In doubt, a directory is
set aside: moved to the node's trash, where it does not expire.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto

from kybern.pb.v1 import node_agent_pb2 as pb


class Seen(Enum):
    """The state of a volume's directory, as inspected by its node."""

    # The node cannot be asked now, or has not mounted the replicated file system.
    NO_ANSWER = auto()
    # The node is deleted or out of service, so its answer is not waited for.
    FENCED = auto()
    MISSING = auto()
    # A transfer has filled the directory, but has not taken effect as far as the node knows.
    UNCONFIRMED = auto()
    # The directory is or was in effect as a volume's data.
    CONFIRMED = auto()
    # The directory exists. Stored (0.2.0): its agents did not note whether it is confirmed.
    PRESENT = auto()

    @property
    def exists(self) -> bool:
        """Whether the directory was seen with its identity."""
        return self in (Seen.UNCONFIRMED, Seen.CONFIRMED, Seen.PRESENT)


class Ending(Enum):
    """The decision on a transfer that is recorded as uncommitted: complete it, abort it, or wait for a node."""

    COMPLETE = auto()
    CALL_OFF = auto()
    WAIT = auto()


class Disposal(Enum):
    """The decision on the directory that a transfer leaves unused: delete it, set it aside, or wait for a node."""

    DELETE = auto()
    SET_ASIDE = auto()
    WAIT = auto()


def seen_in(response: pb.VolumeResponse) -> Seen:
    """Convert a node's response to the INSPECT step into the state of the directory."""
    if response.missing:
        return Seen.NO_ANSWER if response.unmounted else Seen.MISSING
    if not response.HasField("confirmed"):
        return Seen.PRESENT
    return Seen.CONFIRMED if response.confirmed else Seen.UNCONFIRMED


def ending_of(targets: Collection[Seen], *, sources_exist: bool, deletes_sources: bool) -> Ending:
    """Decide whether to complete or abort an interrupted transfer, or to wait, from the state of its directories.

    `deletes_sources` means that a successful transfer would have deleted all source directories.
    """
    if Seen.CONFIRMED not in targets:
        # If the sources are still there although a success would have deleted them, there is no need to wait for a
        # silent target.
        has_failed = sources_exist and deletes_sources
        return Ending.WAIT if Seen.NO_ANSWER in targets and not has_failed else Ending.CALL_OFF
    if not sources_exist or all(target.exists for target in targets):
        return Ending.COMPLETE
    # If any target is missing, all volumes of the transfer keep their sources, which all exist.
    return Ending.WAIT if Seen.NO_ANSWER in targets else Ending.CALL_OFF


def disposal_of_source(target: Seen, *, restored: bool) -> Disposal:
    """Decide what to do with the old directory of a committed transfer.

    `restored` means that the store has been restored since the commit. An older snapshot may then have let pods write
    to the old directory again.
    """
    if target is Seen.NO_ANSWER:
        return Disposal.WAIT
    return Disposal.DELETE if target.exists and not restored else Disposal.SET_ASIDE


def disposal_of_target(target: Seen, source: Seen | None) -> Disposal:
    """Decide what to do with the new directory of an aborted transfer. `source` is None if the volume had no data."""
    if target is Seen.MISSING:
        # Nothing but the remains of an interrupted attempt can be at that path.
        return Disposal.DELETE
    if target is Seen.NO_ANSWER or (target is Seen.UNCONFIRMED and source is Seen.NO_ANSWER):
        return Disposal.WAIT
    return Disposal.DELETE if target is Seen.UNCONFIRMED and (source is None or source.exists) else Disposal.SET_ASIDE
