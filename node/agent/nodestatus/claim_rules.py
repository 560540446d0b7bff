"""Decides whether this machine is the node. Pure.

A Node's claim is only ever replaced by compare-and-swap, so at most one machine holds it. These rules say who may try.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

import msgspec

from kybern.api.records.nodes.node_claims import Claim, claim_of
from kybern.api.types import Node

# What a change of machines adds to the generation. A restore can hand the claim back to the earlier machine, whose next
# claims must still be older than its successor's.
_TAKEOVER_STEP = 1000
# A restore of the store skips at least so many revisions.
_MIN_RESTORE_JUMP = 1_000_000


@dataclass(frozen=True, slots=True)
class Machine:
    """This machine, in the terms of a `Claim`."""

    token: str
    fingerprint: str
    address: str


class Record(msgspec.Struct, frozen=True):
    """What the data directory remembers. A clone of the disk has it too."""

    name: str
    # The last claim that was held, and the uid and the creation time of its Node.
    claim: Claim | None = None
    uid: str = ""
    created: float = 0.0
    refused: bool = False


class Step(Enum):
    """What to do about the claim on an existing Node."""

    HOLD = auto()
    TAKE = auto()
    # Ask the holder for a sign of life, and wait for that or for its loss.
    ASK = auto()
    REFUSE = auto()


def holder_of(node: Node) -> Claim:
    """The Node's claim. Kubelets make none, and are known by their address."""
    return claim_of(node.metadata.annotations) or Claim(0, "", "", node.internal_ip)


def is_lost(node: Node) -> bool:
    """Whether the masters have given the holder up. One that reports trouble may still run its pods."""
    return any(c.type == "Ready" and c.status == "Unknown" for c in node.status.conditions)


def decide(
    node: Node,
    me: Machine,
    record: Record,
    *,
    asked: int | None = None,
    unanswered: bool = False,
    abandoned: bool = False,
) -> Step:
    """The next step.

    Args:
        node: as it is stored.
        me: this machine.
        record: what it remembers.
        asked: the generation whose holder it has asked for a sign of life.
        unanswered: whether that question has stood for as long as a holder needs to find a master.
        abandoned: whether the holder's machine has become another node.
    """
    holder = holder_of(node)
    if record.refused:
        # A holder that is lost may only be cut off, and still run the pods.
        return Step.TAKE if abandoned and is_lost(node) else Step.REFUSE
    if holder.token == me.token:
        return Step.HOLD if holder.machine == me.fingerprint else Step.TAKE
    if _is_mine(node, me, record):
        return Step.TAKE
    if _is_superseded(holder, me, record) or (asked is not None and holder.generation > asked):
        return Step.REFUSE
    # The loss may come from a backup, and the holder be on its way back.
    return Step.TAKE if is_lost(node) and unanswered else Step.ASK


def _own_claim(me: Machine, record: Record) -> Claim | None:
    return record.claim if record.claim is not None and record.claim.machine == me.fingerprint else None


def _is_mine(node: Node, me: Machine, record: Record) -> bool:
    """Whether nobody holds the claim but this machine before a reboot, or one that this machine has replaced."""
    holder, own = holder_of(node), _own_claim(me, record)
    if not holder.token and holder.address in ("", me.address):
        return True
    if own is None:
        # The second: an agent that makes no claims has reported from here since.
        return holder.machine == me.fingerprint or node.internal_ip == me.address != holder.address
    # An older claim than the remembered one comes from a restore of the store.
    older = holder.generation < own.generation if node.uid == record.uid else created(node) < record.created
    return older or holder.token == own.token


def _is_superseded(holder: Claim, me: Machine, record: Record) -> bool:
    """A later claim with this machine's fingerprint may be its own, if its disk was rolled back while it was off."""
    own = _own_claim(me, record)
    return own is not None and (holder.machine != me.fingerprint or own.token == me.token)


def was_restored(earlier: int, later: int) -> bool:
    """Whether the store was restored between two of its revisions."""
    return not 0 <= later - earlier < _MIN_RESTORE_JUMP


def created(node: Node) -> float:
    """When the Node was created, in seconds since the epoch."""
    at = node.metadata.creation_timestamp
    return at.timestamp() if at is not None else 0.0


def next_claim(node: Node | None, me: Machine, record: Record) -> Claim:
    """The claim with which this machine replaces the Node's."""
    holder = holder_of(node) if node is not None else Claim(0, "")
    remembered = record.claim.generation if record.claim is not None else 0
    generation, takes_over = max(holder.generation, remembered), holder.address and holder.machine != me.fingerprint
    if node is not None and takes_over and _own_claim(me, record) is None:
        # A new machine must also outrank the holders that a restore has erased. Revisions never fall.
        generation = max(generation, node.revision)
    return Claim(generation + (_TAKEOVER_STEP if takes_over else 1), me.token, me.fingerprint, me.address)
