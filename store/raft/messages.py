"""Peer messages: tagged msgpack arrays, which cannot carry code.

Decoding validates types and bounds; what a message means is checked where it is used.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Annotated

import msgspec

from kybern.struct import Frozen
from store.raft.configuration import Change
from store.raft.interface import Member
from store.raft.storage.durable_state import EMPTY_STATE, DurableState
from store.raft.storage.entries import Run

PROTOCOL = 3
# A group of commands is at most 1 MiB plus one command of at most 8 MiB.
MAX_FRAME_BYTES = 16 << 20
# The length prefix of every message.
LENGTH = struct.Struct(">I")

_Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
_Id = Annotated[int, msgspec.Meta(ge=0)]


class _Message(Frozen, array_like=True, forbid_unknown_fields=True):
    pass


class Hello(_Message, tag="hello", forbid_unknown_fields=False):
    """The first message in each direction; both sides must agree on cluster and protocol.

    Unknown fields from later versions are ignored.
    """

    cluster: str
    name: str
    protocol: int
    # 0 while the sender is joining and not yet in its own log.
    id: _Id = 0
    peer_address: str = ""
    client_address: str = ""
    # The sender's group (`Configuration.group`); empty while it joins and has heard of none.
    group: str = ""
    # Id of the sender's data directory.
    directory_id: _Id = 0
    # Up to the end of its log.
    durable_state: DurableState = EMPTY_STATE
    # The highest level of the state machine that the sender can apply.
    level: _Count = 1
    # Legacy (0.6.0): its members send no `Question` to a leader without this.
    answers: bool = False


class Ping(_Message, tag="ping"):
    """A keepalive that also carries the state that the sender will never fall below."""

    durable_state: DurableState = EMPTY_STATE


class VoteRequest(_Message, tag="vote?"):
    """A candidate asks for a vote. `pre_vote`: would you vote for me (pre-vote)? Changes nothing on either side."""

    term: _Count
    last_index: _Count
    last_term: _Count
    pre_vote: bool = False
    # The leader requested this election, so voters need not wait for it to time out.
    transfer: bool = False


class VoteReply(_Message, tag="vote"):
    """`term`: the term that was asked for; `voter_term`: the voter's own."""

    term: _Count
    granted: bool
    voter_term: _Count
    pre_vote: bool = False


class Append(_Message, tag="append"):
    """A leader's entries (index, term, payload) after entry `previous_index`; without entries a heartbeat."""

    term: _Count
    # Increases with each append and is echoed in the reply; 0 means that no reply is wanted.
    sequence: _Count
    commit_index: _Count
    previous_index: _Count
    previous_term: _Count
    entries: Sequence[tuple[_Count, _Count, bytes]] = ()


class AppendReply(_Message, tag="appended"):
    """success: the log agrees with the leader's and is durable before `next_index`. reset: send from `next_index` on.

    Neither: the follower is there, and either its disk is not done yet or it is in a later term.
    """

    term: _Count
    sequence: _Count
    next_index: _Count
    success: bool
    reset: bool


class TimeoutNow(_Message, tag="takeover"):
    """The leader asks an up-to-date follower to start an election."""

    term: _Count


class Forward(_Message, tag="forward"):
    """Commands for the leader of `term`; a leader of any other term must not append them."""

    term: _Count
    run: Run


class ForwardRefused(_Message, tag="refused"):
    """The commands were not appended and never will be in the term that they were sent in."""

    term: _Count
    first_sequence: _Count
    count: _Count


class ReadRequest(_Message, tag="read?"):
    """Asks the leader for a read index (ReadIndex)."""

    id: _Count


class ReadReply(_Message, tag="read"):
    """The answer to a ReadRequest, given after a quorum confirmed the leader."""

    id: _Count
    index: _Count


class Question(_Message, tag="question"):
    """Asks the leader for something that it keeps in memory; Raft does not read `body`."""

    id: _Count
    body: bytes


class Answer(_Message, tag="answer"):
    """The reply to a Question; empty if the sender does not lead or has no answer."""

    id: _Count
    body: bytes


class ChangeRequest(_Message, tag="change?"):
    """Asks the leader for a membership change."""

    id: _Count
    change: Change


class ChangeReply(_Message, tag="change"):
    """A change's result: `member` if committed, `refused` (a MembershipReason) if rejected.

    `elsewhere` means retry with another member. If none is set, the outcome is unknown.
    """

    id: _Count
    member: Member | None = None
    refused: str = ""
    elsewhere: bool = False


class Removed(_Message, tag="removed"):
    """The member with this id was removed from the group, and that is committed."""

    id: _Id


class DirectoryMismatch(_Message, tag="directory"):
    """The group knows this member by a different data directory id.

    A directory id of 0 means that the recipient is expected to join but was not configured to.
    """

    id: _Id
    directory_id: _Id


class RolledBack(_Message, tag="older"):
    """The member has regressed from this state, although its data directory id is unchanged."""

    id: _Id
    durable_state: DurableState


class LevelTooLow(_Message, tag="level"):
    """The group is at a level that the recipient does not support."""

    level: _Count


class SnapshotPart(_Message, tag="snapshot"):
    """Bytes of a leader's snapshot file from `offset` on; empty ones ask how far the follower is."""

    term: _Count
    # A random transfer id; a new id restarts the transfer.
    transfer: _Count
    # The snapshot's last entry and file size.
    index: _Count
    index_term: _Count
    size: _Count
    offset: _Count
    data: bytes


class SnapshotReply(_Message, tag="snapshotted"):
    """The follower has received the file up to `offset`, or has `installed` it."""

    term: _Count
    transfer: _Count
    offset: _Count
    installed: bool = False


Message = (
    Hello
    | Ping
    | VoteRequest
    | VoteReply
    | Append
    | AppendReply
    | TimeoutNow
    | Forward
    | ForwardRefused
    | ReadRequest
    | ReadReply
    | Question
    | Answer
    | ChangeRequest
    | ChangeReply
    | Removed
    | DirectoryMismatch
    | RolledBack
    | LevelTooLow
    | SnapshotPart
    | SnapshotReply
)

# Final messages that tell a member why it is rejected, and make it exit.
Rejection = Removed | DirectoryMismatch | RolledBack | LevelTooLow

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Message)


class InvalidMessageError(Exception):
    """A frame that no member of this version sends."""


def encode(message: Message) -> bytes:
    """The bytes of a message, without its length."""
    return _encoder.encode(message)


def decode(data: bytes | bytearray | memoryview) -> Message:
    """The message in a frame.

    Raises:
        InvalidMessageError: when the frame is invalid.
    """
    try:
        message: Message = _decoder.decode(data)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise InvalidMessageError(str(error)) from error
    return message
