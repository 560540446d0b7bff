"""Tracks each member's standing (term, vote, durable log) to detect rolled-back data directories.

After a VM rollback, a restored directory or a disk that lost synced writes, a member has forgotten acknowledged entries
and could help elect a leader without them. Its peers remember its standing for as long as they run.
"""

from __future__ import annotations

from typing import Protocol

from kybern.struct import Frozen


class Standing(Frozen, array_like=True, forbid_unknown_fields=True):
    """A term, the vote in it (empty for none), and a log position by index and term."""

    term: int = 0
    voted_for: str = ""
    index: int = 0
    index_term: int = 0


NOTHING = Standing()


def lacks(said: Standing, known: Standing) -> str:
    """Describe how `said` has regressed from `known`; empty if it has not.

    `known` ends at a committed entry, which no leader can have truncated. `said` ends at the end of the log.
    """
    if said.term < known.term:
        return f"it was in term {known.term} and is in term {said.term}"
    if said.term == known.term and known.voted_for and said.voted_for != known.voted_for:
        return f"it voted for {known.voted_for} in term {known.term} and has forgotten it"
    if said.index < known.index or (said.index_term, said.index) < (known.index_term, known.index):
        return f"it had the log up to entry {known.index} of term {known.index_term} and has it up to {said.index}"
    return ""


def both(one: Standing, other: Standing) -> Standing:
    """The maximum of two standings of one member."""
    vote = max(one, other, key=lambda standing: (standing.term, standing.voted_for))
    log = max(one, other, key=lambda standing: (standing.index_term, standing.index))
    return Standing(vote.term, vote.voted_for, log.index, log.index_term)


def voted(standing: Standing) -> Standing:
    """Only the term and vote, since the log's tail may still be truncated."""
    return Standing(standing.term, standing.voted_for)


class Holder(Protocol):
    """The local Raft, as the source of its own standing and its peers' acknowledgements."""

    def holds(self) -> Standing:
        """This member's standing, up to the durable end of its log."""
        ...

    def vouches(self) -> Standing:
        """The standing it will never fall below: entries that are both durable and committed."""
        ...

    def acknowledged(self, peer: str) -> Standing:
        """The committed entries that a peer has acknowledged in this term."""
        ...


class Standings:
    """The last known standing of each peer, by name and data directory. Empty until `join`."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[int, Standing]] = {}
        self._holder: Holder | None = None

    def join(self, holder: Holder) -> None:
        """Attach the local Raft."""
        self._holder = holder

    def holds(self) -> Standing:
        """This member's standing, for a hello."""
        return self._holder.holds() if self._holder is not None else NOTHING

    def vouches(self) -> Standing:
        """This member's guaranteed standing, for a ping."""
        return self._holder.vouches() if self._holder is not None else NOTHING

    def heard(self, peer: str, directory_id: int, standing: Standing) -> None:
        """Record the standing that a peer guarantees."""
        self._known[peer] = directory_id, both(self.of(peer, directory_id), standing)

    def note(self, peer: str, directory_id: int) -> None:
        """Save a peer's acknowledgements when its connection closes or is replaced."""
        if self._holder is not None:
            self.heard(peer, directory_id, self._holder.acknowledged(peer))

    def of(self, peer: str, directory_id: int) -> Standing:
        """The minimum standing expected of a member with this data directory."""
        known = self._known.get(peer)
        return known[1] if known is not None and known[0] == directory_id else NOTHING
