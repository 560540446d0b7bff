"""Tracks each member's state (term, vote, durable log) to detect rolled-back data directories.

After a VM rollback, a restored directory or a disk that lost synced writes, a member has forgotten acknowledged entries
and could help elect a leader without them. Its peers remember its state for as long as they run.
"""

from __future__ import annotations

from typing import Protocol

from kybern.struct import Frozen


class DurableState(Frozen, array_like=True, forbid_unknown_fields=True):
    """A term, the vote in it (empty for none), and a log position by index and term."""

    term: int = 0
    voted_for: str = ""
    index: int = 0
    index_term: int = 0


EMPTY_STATE = DurableState()


def regression(reported: DurableState, expected: DurableState) -> str:
    """Describe how `reported` has regressed from `expected`; empty if it has not.

    `expected` ends at a committed entry, which no leader can have truncated. `reported` ends at the end of the log.
    """
    if reported.term < expected.term:
        return f"it was in term {expected.term} and is in term {reported.term}"
    if reported.term == expected.term and expected.voted_for and reported.voted_for != expected.voted_for:
        return f"it voted for {expected.voted_for} in term {expected.term} and has forgotten it"
    if reported.index < expected.index or (reported.index_term, reported.index) < (expected.index_term, expected.index):
        had = f"entry {expected.index} of term {expected.index_term}"
        return f"it had the log up to {had} and has it up to {reported.index}"
    return ""


def merge_states(first: DurableState, second: DurableState) -> DurableState:
    """The maximum of two states of one member."""
    vote = max(first, second, key=lambda state: (state.term, state.voted_for))
    log = max(first, second, key=lambda state: (state.index_term, state.index))
    return DurableState(vote.term, vote.voted_for, log.index, log.index_term)


def vote_only(state: DurableState) -> DurableState:
    """Only the term and vote, since the log's tail may still be truncated."""
    return DurableState(state.term, state.voted_for)


class DurableStateSource(Protocol):
    """The local Raft, as the source of its own state and its peers' acknowledgements."""

    def current_state(self) -> DurableState:
        """This member's state, up to the durable end of its log."""
        ...

    def guaranteed_state(self) -> DurableState:
        """The state it will never fall below: entries that are both durable and committed."""
        ...

    def acknowledged(self, peer: str) -> DurableState:
        """The committed entries that a peer has acknowledged in this term."""
        ...


class PeerStates:
    """The last known state of each peer, by name and data directory. Empty until `join`."""

    def __init__(self) -> None:
        self._states: dict[str, tuple[int, DurableState]] = {}
        self._holder: DurableStateSource | None = None

    def join(self, holder: DurableStateSource) -> None:
        """Attach the local Raft."""
        self._holder = holder

    def current_state(self) -> DurableState:
        """This member's state, for a hello."""
        return self._holder.current_state() if self._holder is not None else EMPTY_STATE

    def guaranteed_state(self) -> DurableState:
        """This member's guaranteed state, for a ping."""
        return self._holder.guaranteed_state() if self._holder is not None else EMPTY_STATE

    def heard(self, peer: str, directory_id: int, state: DurableState) -> None:
        """Record the state that a peer guarantees."""
        self._states[peer] = directory_id, merge_states(self.of(peer, directory_id), state)

    def note(self, peer: str, directory_id: int) -> None:
        """Save a peer's acknowledgements when its connection closes or is replaced."""
        if self._holder is not None:
            self.heard(peer, directory_id, self._holder.acknowledged(peer))

    def of(self, peer: str, directory_id: int) -> DurableState:
        """The minimum state expected of a member with this data directory."""
        entry = self._states.get(peer)
        return entry[1] if entry is not None and entry[0] == directory_id else EMPTY_STATE
