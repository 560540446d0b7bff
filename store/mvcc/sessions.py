"""Deduplicates retries by keeping each numbered transaction's outcome until the client has seen it.

Replicated, so that a retry gets the same response from any member.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field

from store.mvcc.outcomes import CallOutcome, DeleteOutcome, Outcome, PutOutcome, RangeOutcome, SwapOutcome, TxnOutcome

# Memory bounds, far above normal use: a cluster has a handful of clients with fewer calls in flight.
MAX_SESSIONS = 256
MAX_OUTCOMES = 4096


@dataclass(slots=True)
class Session:
    """One client: outcomes by number, none of them below `floor`; at most MAX_OUTCOMES."""

    floor: int = 0
    outcomes: dict[int, CallOutcome] = field(default_factory=dict)

    def limit(self) -> None:
        """With too many outcomes, forget those of the lowest numbers."""
        while len(self.outcomes) > MAX_OUTCOMES:
            lowest = min(self.outcomes)
            del self.outcomes[lowest]
            self.floor = max(self.floor, lowest + 1)

    def forget_below(self, number: int) -> None:
        """Drop the outcomes that the client has seen."""
        if number > self.floor:
            self.floor = number
            # Rebuilding is cheaper than deleting, since most entries go.
            self.outcomes = {n: outcome for n, outcome in self.outcomes.items() if n >= number}


class SessionTable:
    """Sessions by client id, with LRU eviction."""

    def __init__(self) -> None:
        self.sessions: OrderedDict[int, Session] = OrderedDict()

    def enter(self, client: int) -> Session:
        """The client's session, now the most recently used."""
        session = self.sessions.get(client)
        if session is None:
            session = self.sessions[client] = Session()
            if len(self.sessions) > MAX_SESSIONS:
                self.sessions.popitem(last=False)
        else:
            self.sessions.move_to_end(client)
        return session

    def quoting_history(self, compacted: int) -> dict[int, int]:
        """By client, its last call from before the revision `compacted` whose outcome has a value.

        A client that has ended never confirms its last outcomes, so those would outlast any compaction.
        """
        return {
            client: number
            for client, session in self.sessions.items()
            for number, outcome in sorted(session.outcomes.items())
            if isinstance(outcome, TxnOutcome | SwapOutcome) and outcome.revision < compacted and _has_value(outcome)
        }


def _has_value(outcome: Outcome | SwapOutcome) -> bool:
    match outcome:
        case TxnOutcome(responses=responses):
            return any(map(_has_value, responses))
        case SwapOutcome(current=record) | PutOutcome(previous=record):
            return record is not None
        case RangeOutcome(records=records) | DeleteOutcome(previous=records):
            return bool(records)
        case _:
            return False
