"""Elects the master that sends alerts. Pure.

The sender is the holder of a lock in the store. If no master can hold the lock, the masters that reach each other
choose a sender among themselves. The controllers' leader election is not used, because it has no winner while the store
is down, which is when alerts matter most.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum

from kybern.struct import Frozen
from master.alerts.model import Alert


class Access(IntEnum):
    """A master's level of access to the store and to the sender's lock. A lower number means better access."""

    HOLDS_LOCK = 0
    # Another master holds the lock.
    SEES_LOCK = 1
    # No master holds the lock, and the store accepts no writes.
    READS = 2
    NONE = 3


class Report(Frozen):
    """The state that a master shares with the other masters to elect the sender of alerts."""

    name: str
    access: Access
    sending: bool
    # The changed alerts that are not in the store yet. Without them, the next sender would repeat their messages.
    unsaved: tuple[Alert, ...] = ()


def sends(own: Report, others: Iterable[Report]) -> bool:
    """Whether this master should be the sender of alerts.

    The lock decides if any master is known to hold it. Otherwise the current sender continues, unless another master
    has better access to the store.
    """
    if own.access <= Access.SEES_LOCK:
        return own.access is Access.HOLDS_LOCK
    return all(_rank(own) <= _rank(other) for other in others)


def _rank(report: Report) -> tuple[Access, bool, str]:
    """Return a master's sort key in an election without the lock. The master with the lowest key sends."""
    return report.access, not report.sending, report.name
