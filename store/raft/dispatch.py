"""Hands what the transport receives to the part of the replica that it is for, and asks for a turn."""

from __future__ import annotations

import logging

from store.raft import messages
from store.raft.consensus.read_index import Reader
from store.raft.membership.changes import PeerInfo, PendingChange
from store.raft.replica import Replica

log = logging.getLogger(__name__)


class Dispatcher:
    """The transport's `Listener`. Ignores what arrives while the replica is not running."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    def on_connected(self, peer: str) -> None:
        """A member can be reached."""
        replica = self._replica
        if not replica.running:
            return
        if (hello := replica.transport.hello(peer)) is not None:
            info = PeerInfo(hello.id, hello.peer_address, hello.client_address, hello.directory_id, hello.level)
            replica.changes.heard(peer, info)
        replica.raft.connected(peer)
        replica.kick()

    def on_disconnected(self, peer: str) -> None:
        """A member cannot be reached any more."""
        if self._replica.running:
            self._replica.raft.disconnected(peer)
            self._replica.changes.disconnected(peer)
            self._replica.end_rest()

    def on_drained(self, _peer: str) -> None:
        """A peer's send buffer has room again."""
        self._replica.kick()

    def on_message(self, peer: str, message: messages.Message) -> None:
        """A member's message; InvalidMessageError closes the connection."""
        replica = self._replica
        if not replica.running:
            return
        match message:
            case messages.Forward() | messages.ForwardRefused():
                self._on_forwarding(peer, message)
                replica.schedule_turn()
            case messages.ReadRequest() | messages.ReadReply() | messages.Question() | messages.Answer():
                self._on_read(peer, message)
            case messages.Append() | messages.AppendReply():
                self._on_replication(peer, message)
            case _:
                self._on_rare(peer, message)
                replica.end_rest()
                replica.kick()

    def _on_rare(self, peer: str, message: messages.Message) -> None:
        """Handle snapshots, changes of the membership and elections."""
        replica = self._replica
        match message:
            case messages.SnapshotPart():
                replica.snapshots.on_part(peer, message)
            case messages.SnapshotReply():
                replica.snapshots.on_reply(peer, message)
            case messages.ChangeRequest() | messages.ChangeReply():
                self._on_change(peer, message)
            case messages.Removed() | messages.DirectoryMismatch() | messages.RolledBack() | messages.LevelTooLow():
                if (error := replica.membership.on_rejection(peer, message)) is not None:
                    replica.fail(error)
            case messages.VoteRequest() if not replica.membership.has_a_vote:
                # A joining member cannot tell whether the candidate belongs to its group.
                log.debug("no vote for %s: no group has recognized this member yet", peer)
            case _:
                replica.step(peer, message)

    def _on_replication(self, peer: str, message: messages.Append | messages.AppendReply) -> None:
        replica = self._replica
        replica.step(peer, message)
        if isinstance(message, messages.AppendReply):
            # Raft itself asks for a tick when the reply changes something.
            if replica.reads.pending:
                replica.schedule_turn()
            return
        replica.disk.pump()
        writing = replica.disk.writing
        if writing and message.sequence and not message.entries:
            # The write has lasted until a heartbeat. The timer finds out whether it hangs.
            replica.end_rest()
        # Defer applying until the write finishes, so that its thread gets the GIL and the leader its acknowledgement
        # sooner. The disk or the timer triggers the next turn.
        if not replica.membership.id or replica.awaits_leader or (replica.raft.may_advance() and not writing):
            replica.kick()

    def _on_forwarding(self, peer: str, message: messages.Forward | messages.ForwardRefused) -> None:
        match message:
            case messages.Forward():
                self._replica.forwarder.on_forward(peer, message)
            case messages.ForwardRefused():
                self._replica.forwarder.on_refused(message)

    def _on_read(
        self, peer: str, message: messages.ReadRequest | messages.ReadReply | messages.Question | messages.Answer
    ) -> None:
        replica = self._replica
        match message:
            case messages.ReadRequest():
                replica.reads.add(Reader(replica.deadline(), None, peer, message.id))
                replica.schedule_turn()
            case messages.ReadReply():
                replica.reads.answered(peer, message)
                replica.schedule_turn()
            case messages.Question():
                replica.transport.send(peer, messages.Answer(message.id, replica.answer(message.body)))
            case messages.Answer():
                replica.questions.answered(peer, message)

    def _on_change(self, peer: str, message: messages.ChangeRequest | messages.ChangeReply) -> None:
        replica = self._replica
        match message:
            case messages.ChangeRequest():
                replica.changes.add(PendingChange(message.change, replica.deadline(), None, peer, message.id))
            case messages.ChangeReply():
                replica.changes.answered(peer, message)
