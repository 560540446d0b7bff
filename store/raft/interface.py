"""The interfaces between Raft, the state machine and the etcd services.

Implementations: `store.raft.node` (PySyncObj, hardened) and `tests.local_raft` (one member without disk or network, for
tests of higher layers).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Protocol


class RaftUnavailableError(Exception):
    """No leader could be reached in time, or leadership was lost. A proposal may or may not have been committed."""


class NoLeaderError(RaftUnavailableError):
    """No leader accepted the request, so it had no effect and is safe to retry on another member."""


class MembershipReason(StrEnum):
    """Why a membership change or leadership transfer was rejected, as in etcd."""

    NOT_FOUND = "there is no such member"
    ID_EXISTS = "a member with this name exists"
    ADDRESS_EXISTS = "another member has this peer address"
    NOT_LEARNER = "only a learner can be promoted"
    LEARNER_NOT_READY = "the learner has not caught up with the leader"
    TOO_MANY_LEARNERS = "there are too many learners already"
    NOT_ENOUGH_STARTED = "too few running members would remain"
    UNHEALTHY = "too few reachable members would remain for a quorum"
    IN_PROGRESS = "the previous membership change is not committed yet"
    NOT_LEADER = "this member does not lead"
    BAD_TRANSFEREE = "leadership can only be transferred to a voting member"
    TRANSFER_TIMEOUT = "the other member did not take over in time"


class MembershipError(Exception):
    """A membership change or leadership transfer was rejected and had no effect.

    After TRANSFER_TIMEOUT this member remains leader, unless an election took place anyway.
    """

    def __init__(self, reason: MembershipReason) -> None:
        super().__init__(reason.value)
        self.reason = reason


@dataclass(frozen=True, slots=True)
class Member:
    """A member, as the group knows it. `id` is stable over restarts (etcd's uint64 member id).

    `name` is empty until a member added by address first connects; `client_address` may be empty too.
    """

    id: int
    name: str
    peer_address: str
    client_address: str
    # Receives the log, but neither votes nor counts for a quorum.
    learner: bool = False
    # Id of the data directory it first connected with; 0 until then.
    directory_id: int = 0


@dataclass(frozen=True, slots=True)
class RaftStatus:
    """This member's current view. `leader` is None if it has not heard from one recently."""

    member: Member
    leader: Member | None
    term: int
    commit_index: int
    applied_index: int
    log_bytes: int
    members: Sequence[Member]
    # Why this member cannot serve even if the group can; empty if healthy. If set, it reports no leader.
    trouble: str = ""


@dataclass(frozen=True, slots=True)
class Applied:
    """Metadata passed to the state machine with a command; identical on every member."""

    # Index of the command: grows by one with every command, group commit or not.
    index: int
    term: int
    # The leader's wall clock when it appended the command, in milliseconds since the epoch; never goes back along the
    # log. The only clock that the state machine may use.
    now_ms: int


@dataclass(frozen=True, slots=True)
class Levels:
    """The state machine levels that a version supports. A command's meaning may depend on the level."""

    lowest: int = 1
    highest: int = 1

    def __contains__(self, level: int) -> bool:
        return self.lowest <= level <= self.highest

    def __str__(self) -> str:
        return f"level {self.highest}" if self.lowest == self.highest else f"levels {self.lowest} to {self.highest}"


class UnknownLevelError(Exception):
    """The log, or a snapshot, is at a level that this software cannot apply."""

    def __init__(self, level: int) -> None:
        super().__init__(f"level {level}")
        self.level = level


class UnknownCommandError(Exception):
    """The log holds a command unknown to this version; continuing would make the members diverge."""


class DumpLoader(Protocol):
    """A dump being loaded. The state machine is unchanged until `finish`."""

    def feed(self, part: bytes) -> None:
        """Consume a chunk of the dump, split anywhere. Must return quickly.

        Raises:
            Exception: when the data is invalid.
        """
        ...

    def finish(self) -> None:
        """Replace the machine's state and notify its observers.

        Raises:
            Exception: when the dump is incomplete; the machine is unchanged.
        """
        ...


class StateMachine(Protocol):
    """Applies committed commands. Deterministic, and never raises: errors are results."""

    @property
    def levels(self) -> Levels:
        """The levels that this version supports."""
        ...

    @property
    def level(self) -> int:
        """The group's level: what commands mean from here on. Part of the state, 1 at first."""
        ...

    def apply(self, command: bytes, applied: Applied) -> object:
        """Apply one command. The result goes only to a proposer waiting on this member.

        Raises:
            UnknownCommandError: it is of a kind that came with another version; the member must exit. Nothing else is
            raised.
        """
        ...

    def raise_level(self, level: int) -> None:
        """Raise the level to one of `levels`; a lower level is ignored."""
        ...

    def caught_up(self) -> None:
        """Called after each batch of applied commands: the time to wake watchers."""
        ...

    def dump(self) -> Iterator[bytes]:
        """The current state in chunks, consistent even if commands are applied while it is read.

        Starts in constant time. Either read it to the end or discard it.
        """
        ...

    def load(self) -> DumpLoader:
        """Start loading a dump."""
        ...


class Raft(Protocol):
    """One member. Proposals and reads may be made on any member: followers pass them to the leader."""

    async def start(self, machine: StateMachine) -> None:
        """Replay the log's committed part into the machine as it becomes known, join the group and take part.

        Raises:
            StartupError: when the data directory cannot be used (another member's, corrupt, not writable) or the peer
                address cannot be listened on.
        """
        ...

    async def stop(self) -> None:
        """Shut down gracefully; everything acknowledged is already on disk."""
        ...

    async def propose(self, command: bytes) -> object:
        """Commit a command and return its result from *this* member's state machine.

        The command is durable on a majority, and applied here, when this returns: a read that follows on this member
        sees it.

        Raises:
            NoLeaderError: it was not given to a leader.
            RaftUnavailableError: lost leadership, or no answer in time; the command may still have been committed.
        """
        ...

    async def read_barrier(self) -> None:
        """Wait until this member has applied everything that was committed before the call (ReadIndex).

        Callers that wait at the same time share one round of heartbeats.

        Raises:
            RaftUnavailableError: when no leader confirms that it still leads.
        """
        ...

    async def discard_log(self, no_op: bytes) -> None:
        """Replace this member's snapshot and log by a new snapshot, so that no file has an entry that is applied now.

        `no_op` is a command that changes nothing. It is proposed, since only a write begins a new file of the log.

        Raises:
            RaftUnavailableError: no leader, the snapshot cannot be written, or another member still needs the log.
        """
        ...

    async def ask_leader(self, question: bytes) -> bytes:
        """What the leader's `on_question` handler returns; empty if no leader answers soon.

        Nothing is written, and nothing confirms that the one who answers still leads: `read_barrier` does that.
        """
        ...

    def on_question(self, handler: Callable[[bytes], bytes]) -> None:
        """Set the handler that answers `ask_leader` while this member leads."""
        ...

    @property
    def applied_term(self) -> int:
        """The term of the entry that is being applied, or was applied last."""
        ...

    @property
    def is_leader(self) -> bool:
        """Whether this member leads, as far as it knows."""
        ...

    @property
    def member_id(self) -> int:
        """This member's id, or 0 if unknown. Cheaper than `status`, for use in every response header."""
        ...

    @property
    def term(self) -> int:
        """The current term."""
        ...

    def status(self) -> RaftStatus:
        """What this member knows now."""
        ...

    async def add_member(self, name: str, peer_address: str, client_address: str, *, learner: bool) -> Member:
        """Add a member. It starts as a learner even if `learner` is False.

        In that case it is promoted automatically once it has caught up. `name` may be empty: it is learnt from the
        certificate of the member that comes from `peer_address`.

        This and the changes below may be made on any member, and return when the change is committed.

        Raises:
            MembershipError: the group does not allow it; nothing was changed.
            RaftUnavailableError: no leader, or lost leadership; the change may still have been applied.
        """
        ...

    async def promote_member(self, member_id: int) -> Member:
        """Make a learner that has caught up a voting member; errors as `add_member`."""
        ...

    async def remove_member(self, member_id: int) -> None:
        """Remove a member permanently; raises like `add_member`. A leader transfers leadership first.

        The removed process exits. Its id is never reused: to return, it must be re-added with an empty data directory.
        """
        ...

    async def update_member(self, member_id: int, peer_address: str) -> Member:
        """Change a member's peer address; raises like `add_member`."""
        ...

    async def transfer_leadership(self, member_id: int) -> None:
        """Transfer leadership to another voter and wait for it to take over. Proposals wait meanwhile.

        Raises:
            MembershipError: NOT_LEADER, BAD_TRANSFEREE or TRANSFER_TIMEOUT.
            RaftUnavailableError: this member does not run.
        """
        ...

    def on_leadership(self, handler: Callable[[bool], None]) -> None:
        """Call `handler` on the loop when this member gains (True) or loses (False) leadership."""
        ...

    def metrics(self) -> Mapping[str, float]:
        """Counters and gauges by name, for people and tests: proposals, appends, fsync seconds and so on."""
        ...
