"""Decides what becomes of a transfer and its directories, from what the nodes have on their disks. Pure.

The transfer's record does not suffice: a restored store may show a transfer as unfinished that ended long ago.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto

from kybern.pb.v1 import node_agent_pb2 as pb


class Seen(Enum):
    """What a node says about a directory."""

    # The node cannot be asked now, or has not mounted the replicated file system.
    NO_ANSWER = auto()
    # The node is deleted or out of service, so nothing waits for its answer.
    FENCED = auto()
    MISSING = auto()
    # A transfer has filled the directory, and has not taken effect as far as the node knows.
    UNCONFIRMED = auto()
    # The directory is or was a volume's own.
    CONFIRMED = auto()
    # The directory is there, and its agent, or the agent that has filled it, is too old to say more.
    PRESENT = auto()

    @property
    def exists(self) -> bool:
        """Whether the directory was seen with its identity."""
        return self in (Seen.UNCONFIRMED, Seen.CONFIRMED, Seen.PRESENT)


class Ending(Enum):
    """What is done with a transfer whose record says that it has not taken effect."""

    COMPLETE = auto()
    CALL_OFF = auto()
    WAIT = auto()


class Disposal(Enum):
    """What is done with the directory that a volume does not name."""

    DELETE = auto()
    SET_ASIDE = auto()
    WAIT = auto()


def seen_in(response: pb.VolumeResponse) -> Seen:
    """Read a node's answer to INSPECT."""
    if response.missing:
        return Seen.NO_ANSWER if response.unmounted else Seen.MISSING
    if not response.HasField("confirmed"):
        return Seen.PRESENT
    return Seen.CONFIRMED if response.confirmed else Seen.UNCONFIRMED


def ending_of(targets: Collection[Seen], *, sources_exist: bool, deletes_sources: bool) -> Ending:
    """How a transfer ends. `deletes_sources` says that a success would have deleted all sources."""
    if Seen.CONFIRMED not in targets:
        has_failed = sources_exist and deletes_sources
        return Ending.WAIT if Seen.NO_ANSWER in targets and not has_failed else Ending.CALL_OFF
    if not sources_exist or all(target.exists for target in targets):
        return Ending.COMPLETE
    # A group with a missing target stays with its sources, which are all there.
    return Ending.WAIT if Seen.NO_ANSWER in targets else Ending.CALL_OFF


def disposal_of_source(target: Seen, *, restored: bool) -> Disposal:
    """What becomes of the source of a transfer that has taken effect.

    `restored` says that the store was restored since. An older snapshot may have given the source to pods meanwhile.
    """
    if target is Seen.NO_ANSWER:
        return Disposal.WAIT
    return Disposal.DELETE if target.exists and not restored else Disposal.SET_ASIDE


def disposal_of_target(target: Seen, source: Seen | None) -> Disposal:
    """What becomes of the target of a transfer that was called off. `source` is None if the volume had no data."""
    if target is Seen.MISSING:
        # Only what an interrupted attempt has left can be there.
        return Disposal.DELETE
    if target is Seen.NO_ANSWER or (target is Seen.UNCONFIRMED and source is Seen.NO_ANSWER):
        return Disposal.WAIT
    return Disposal.DELETE if target is Seen.UNCONFIRMED and (source is None or source.exists) else Disposal.SET_ASIDE
