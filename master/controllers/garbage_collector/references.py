"""Decides an object's fate from the state of its owners. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from kybern.api.types import Object, OwnerReference
from kybern.client.interface import Propagation
from kybern.struct import replace

FOREGROUND = "foregroundDeletion"
ORPHAN = "orphan"


class OwnerState(Enum):
    """What became of an owner."""

    THERE = auto()
    # It is being deleted in the foreground and waits for its dependents.
    WAITING = auto()
    GONE = auto()
    # Its kind is not served, so no action is safe.
    UNKNOWN = auto()


class Action(Enum):
    """What to do with an object."""

    NOTHING = auto()
    # Other owners remain: only remove the dangling references.
    LOOSEN = auto()
    DELETE = auto()
    # A deletion in the foreground has nothing left to wait for.
    RELEASE_FOREGROUND = auto()
    # An orphaning deletion: remove the dependents' references first.
    ORPHAN_DEPENDENTS = auto()


@dataclass(frozen=True, slots=True)
class GcDecision:
    """An action, and what it needs: the references to write first, and how to delete."""

    action: Action
    keep: tuple[OwnerReference, ...] = ()
    propagation: Propagation = Propagation.BACKGROUND


_NOTHING = GcDecision(Action.NOTHING)


def decide(
    item: Object, owners: Sequence[tuple[OwnerReference, OwnerState]], dependents: Collection[Object]
) -> GcDecision:
    """What to do with an object, given what became of its owners and who depends on it."""
    if item.deleting:
        if FOREGROUND in item.metadata.finalizers:
            return _NOTHING if blocking(item, dependents) else GcDecision(Action.RELEASE_FOREGROUND)
        return GcDecision(Action.ORPHAN_DEPENDENTS) if ORPHAN in item.metadata.finalizers else _NOTHING
    states = [state for _, state in owners]
    if OwnerState.GONE not in states and OwnerState.WAITING not in states:
        return _NOTHING
    keep = tuple(ref for ref, state in owners if state in (OwnerState.THERE, OwnerState.UNKNOWN))
    if keep:
        return GcDecision(Action.LOOSEN, keep)
    if OwnerState.WAITING in states and dependents:
        # A dependent that waits for its own may be waiting for this object, so this one must not block anybody.
        cycle = any(d.deleting and FOREGROUND in d.metadata.finalizers for d in dependents)
        unblocked = tuple(replace(ref, block_owner_deletion=False) for ref, _ in owners) if cycle else ()
        # The owner must outlive indirect dependents too, so delete this one in the foreground.
        return GcDecision(Action.DELETE, unblocked, Propagation.FOREGROUND)
    return GcDecision(Action.DELETE, propagation=_propagation(item))


def _propagation(item: Object) -> Propagation:
    """The propagation policy implied by an object's existing finalizers."""
    if ORPHAN in item.metadata.finalizers:
        return Propagation.ORPHAN
    return Propagation.FOREGROUND if FOREGROUND in item.metadata.finalizers else Propagation.BACKGROUND


def blocking(owner: Object, dependents: Collection[Object]) -> bool:
    """Whether any dependent blocks the owner's foreground deletion."""
    return any(
        ref.uid == owner.uid and ref.block_owner_deletion for d in dependents for ref in d.metadata.owner_references
    )
