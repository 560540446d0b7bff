"""A member with an open data directory: builds its parts and drives them.

Most work happens in `_turn`, which runs after each event (proposal, message, disk write) and on a timer. It ticks Raft,
forwards proposals, advances reads and starts disk writes. The timer's turns also do the housekeeping.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial

from kybern.clock import Clock, until_tick
from kybern.config.models import StoreConfig
from kybern.process.logs import RateLimitedLevel
from kybern.tasks import spawn
from store.raft import messages, rollback_recovery
from store.raft.apply import Applier
from store.raft.configuration import Change
from store.raft.consensus import overrides
from store.raft.consensus.commit_updates import CommitUpdates
from store.raft.consensus.elections import Timing
from store.raft.consensus.forwarding import Forwarder, refuse
from store.raft.consensus.group_commit import GroupCommit
from store.raft.consensus.leader_transfer import LeaderTransfer
from store.raft.consensus.proposals import Proposals
from store.raft.consensus.read_index import Reader, ReadIndexQueue
from store.raft.consensus.replication import CommittedConflictError, HardenedRaft
from store.raft.interface import (
    Member,
    MembershipError,
    MembershipReason,
    RaftStatus,
    StateMachine,
    UnknownCommandError,
    UnknownLevelError,
)
from store.raft.local_membership import LocalMembership
from store.raft.members import joining_member
from store.raft.membership.changes import MembershipChanges, PeerInfo, PendingChange
from store.raft.membership.cluster_version import ClusterVersionMonitor, not_applied
from store.raft.questions import Questions
from store.raft.snapshot.files import Header
from store.raft.snapshot.manager import Position, SnapshotManager
from store.raft.startup import StoredState
from store.raft.storage.disk_writer import DiskWriter
from store.raft.storage.durable_state import PeerStates
from store.raft.storage.entries import CONFIGURATION, LEVEL, InvalidEntryError
from store.raft.storage.segments import CorruptJournalError
from store.raft.transport.tls import Listener, Transport

log = logging.getLogger(__name__)

_EXPIRY_INTERVAL = 0.25
# Event loops round their timers to milliseconds, and a turn begins a moment after its timer.
_TIMER_SLACK = 0.003


@dataclass(slots=True)
class Handlers:
    """What the services have registered; see `Raft.on_question` and `Raft.on_leadership`."""

    answer: Callable[[bytes], bytes] = lambda _: b""
    leadership: list[Callable[[bool], None]] = field(default_factory=list)


class Replica:
    """Complete once constructed. Is Raft's `Hooks` and the `SnapshotOwner`; `Dispatcher` uses its public parts."""

    def __init__(
        self,
        config: StoreConfig,
        clock: Clock,
        transport: Transport,
        stored: StoredState,
        machine: StateMachine,
        handlers: Handlers,
        request_timeout: float,
    ) -> None:
        self._config = config
        self._clock = clock
        self._stored = stored
        self._handlers = handlers
        self._request_timeout = request_timeout
        self._loop = asyncio.get_running_loop()
        self.transport = transport
        self.running = False
        self.applied_term = 0
        self.failure: asyncio.Future[None] = self._loop.create_future()
        # Retrieve the exception to avoid a warning at exit; it is logged when it happens.
        self.failure.add_done_callback(lambda future: future.cancelled() or future.exception())
        self._disconnecting: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        # Whether this is a follower whose timer is set far ahead.
        self._resting = False
        self._turn_scheduled = False
        # A turn that needs no tick only appends and forwards proposals, and advances reads.
        self._tick_due = True
        self._housekeeping_due = False
        self._next_expiry = 0.0
        self._counters = dict.fromkeys(("proposals", "groups", "reads"), 0.0)
        # With a hung disk, every append from the leader would otherwise be logged.
        self._log_limit = RateLimitedLevel(clock.monotonic)

        self._proposals = Proposals(secrets.randbits(63), partial(refuse, transport))
        self._applier = Applier(machine, self._proposals)
        self._group_commit = GroupCommit(self.schedule_turn)
        self._cluster_version = ClusterVersionMonitor()
        self.reads = ReadIndexQueue(config.name, self._send_read, timeout=5 * config.heartbeat_interval)
        self.questions = Questions(transport.send, timeout=5 * config.heartbeat_interval)
        self.changes = MembershipChanges(config.name, config.cluster_name, transport.send, config.election_timeout_max)

        timing = Timing(config.heartbeat_interval, config.election_timeout_min, config.election_timeout_max)
        raft = self.raft = HardenedRaft(
            config.name, stored.configurations, timing, stored.journal, stored.directory, transport, self
        )
        overrides.check_instance(raft)
        self.disk = DiskWriter(
            stored.journal,
            # A leader whose disk hangs this long is as useless as an unreachable one.
            stall_timeout=config.election_timeout_max,
            on_durable=self._on_durable,
            on_unable=self._on_disk_unable,
            on_lost=self.fail,
        )
        self.snapshots = SnapshotManager(config, stored.snapshots, machine, raft, self.disk, transport.send, self)
        self.membership = LocalMembership(config, clock, stored, raft, transport, self._applier, self.changes)
        self.forwarder = Forwarder(config, clock, raft, self._proposals, transport)
        self._commit_updates = CommitUpdates(self._loop, raft, self.kick)
        self._transfer = LeaderTransfer(raft)

    # --- starting and stopping

    async def start(self, listener: Listener) -> None:
        """Resume where the data directory left off, listen, and take part."""
        config, stored, highest = self._config, self._stored, self._applier.levels.highest
        own = PeerInfo(0, config.peer_address, config.client_address, stored.directory_id, highest)
        self.changes.heard(config.name, own)
        self.membership.connect()
        self.raft.lost_state = stored.lost_state
        if stored.header is not None:
            self.raft.restored(stored.header.index, stored.header.now_ms)
            self.restored(stored.header)
        peer_states = PeerStates()
        peer_states.join(self.raft)
        self.running = True
        try:
            await self.transport.start(listener, stored.directory_id, peer_states, highest)
        except BaseException:
            self.running = False
            raise
        log.info(
            "member %s of %s: term %d, log up to entry %d",
            config.name,
            config.cluster_name,
            self.raft.term,
            stored.journal.last_index,
        )
        self._on_timer()

    async def stop(self) -> None:
        """Transfer leadership if possible, shut down, and close the data directory."""
        if self.is_leader:
            await self._transfer.resign()
        self.running = False
        self._group_commit.stop()
        self._commit_updates.stop()
        if self._timer is not None:
            self._timer.cancel()
        await self.transport.stop()
        await self.snapshots.stop(last=not self.failure.done())
        await self.disk.stop()
        self._fail_requests("this member is stopping")
        self._stored.journal.close()
        self._stored.directory.close()

    def fail(self, error: Exception) -> None:
        """Handle a fatal error: stop communicating and tell the daemon to exit."""
        log.critical("this member is exiting: %s", error)
        self.running = False
        self._fail_requests(f"this member failed: {error}")
        if not self.failure.done():
            self.failure.set_exception(error)
            self._disconnecting = spawn(self.transport.stop(), name="raft-failed")

    def _fail_requests(self, reason: str) -> None:
        self._proposals.fail(reason)
        self.reads.fail(reason)
        self.changes.fail(reason)

    # --- requests; `Raft` documents them

    def deadline(self) -> float:
        """When a request that arrives now times out."""
        return self._clock.monotonic() + self._request_timeout

    def propose(self, command: bytes) -> asyncio.Future[object]:
        """Queue a command for the next entry."""
        future: asyncio.Future[object] = self._loop.create_future()
        self._proposals.submit(command, self.deadline(), future)
        self._counters["proposals"] += 1
        size = self._proposals.to_append
        # On a leader, commands that are not appended now go into the next entry.
        if not self.raft.leads or (self.raft.appends_now(size) and self._group_commit.takes(size)):
            self.schedule_turn()
        return future

    def read_barrier(self) -> asyncio.Future[None]:
        """Queue a reader for the next round of ReadIndex."""
        future: asyncio.Future[None] = self._loop.create_future()
        self.reads.add(Reader(self.deadline(), future))
        self._counters["reads"] += 1
        self.schedule_turn()
        return future

    def change(self, change: Change) -> asyncio.Future[Member]:
        """Queue a change of the membership."""
        future: asyncio.Future[Member] = self._loop.create_future()
        self.changes.add(PendingChange(change, self.deadline(), future))
        self.kick()
        return future

    async def transfer_leadership(self, member_id: int) -> None:
        """As the leader, let another voting member lead."""
        if not self.raft.leads:
            raise MembershipError(MembershipReason.NOT_LEADER)
        target = self.raft.configurations.current.with_id(member_id)
        if target is None or target.learner:
            raise MembershipError(MembershipReason.BAD_TRANSFEREE)
        if target.name == self._config.name:
            return
        if not await self._transfer.to(target.name, self._config.election_timeout_max) or not self.running:
            raise MembershipError(MembershipReason.TRANSFER_TIMEOUT)

    async def ask_leader(self, question: bytes) -> bytes:
        """The leader's answer; empty if there is none."""
        if self.is_leader:
            return self.answer(question)
        leader = self.raft.leader if self.running else None
        hello = self.transport.hello(leader) if leader else None
        return await self.questions.ask(leader, question) if leader and hello else b""

    def answer(self, question: bytes) -> bytes:
        """This member's answer; empty unless it leads."""
        return self._handlers.answer(question) if self.is_leader else b""

    def _send_read(self, peer: str, message: messages.Message) -> bool:
        if isinstance(message, messages.ReadReply):
            # The peer needs the commit index to reach its read index.
            self.raft.send_commit(peer)
        return self.transport.send(peer, message)

    # --- what it knows

    @property
    def is_leader(self) -> bool:
        """Whether this member leads, as far as it knows."""
        return self.running and self.raft.leads

    @property
    def awaits_leader(self) -> bool:
        """Whether any request is waiting for a leader."""
        return self.reads.pending or bool(self._proposals.waiting) or self.changes.pending

    def status(self) -> RaftStatus:
        """What this member knows now."""
        raft, trouble = self.raft, self.disk.trouble
        current = raft.configurations.current
        leader = raft.leader if self.running and not trouble else None
        return RaftStatus(
            member=current.with_id(self.membership.id) or joining_member(self._config),
            leader=current.named(leader) if leader else None,
            term=raft.term,
            commit_index=raft.commit_index,
            applied_index=raft.applied_index,
            log_bytes=raft.journal.log_bytes,
            members=current.members,
            trouble=trouble,
        )

    def metrics(self) -> Mapping[str, float]:
        """Counters and gauges by name."""
        return {
            **self._counters,
            "forwarded": float(self.forwarder.commands_forwarded),
            "read_rounds": self.reads.rounds,
            **self._applier.metrics(),
            **self.raft.metrics(),
            **self.disk.metrics(),
            "is_leader": float(self.is_leader),
            **self.snapshots.metrics(),
        }

    # --- turns

    def step(self, peer: str, message: messages.Message) -> None:
        """Give Raft a message about votes or replication."""
        try:
            self.raft.receive(peer, message)
        except OSError as error:
            self._vote_not_saved(error)
        except (CommittedConflictError, CorruptJournalError) as error:
            self.fail(error)

    def kick(self) -> None:
        """Schedule one full turn for the next loop iteration."""
        self._tick_due = True
        self.schedule_turn()

    def schedule_turn(self) -> None:
        """Schedule a turn for proposals and reads, which need no tick."""
        if not self._turn_scheduled:
            self._turn_scheduled = True
            self._loop.call_soon(self._turn)

    def _on_timer(self) -> None:
        if not self.running:
            return
        interval = self._timer_interval()
        self._resting = not self.raft.leads and interval > self._config.heartbeat_interval / 2
        self._timer = self._loop.call_later(interval, self._on_timer)
        self.disk.waited(interval)
        self._housekeeping_due = True
        self.kick()

    def _timer_interval(self) -> float:
        """Waking up is most of what a quiet member costs, so it does that less often while nothing can be due."""
        raft, heartbeat = self.raft, self._config.heartbeat_interval
        if raft.leads and len(raft.configurations.current.members) == 1:
            return until_tick(heartbeat * (5 if self.disk.writing else 10))
        if raft.leader is None or self.disk.writing or self.awaits_leader:
            return heartbeat / 2
        left = raft.until_due()
        if raft.leads:
            # A heartbeat that is due is sent in this turn.
            return max(heartbeat / 2, (left if left > 0 else heartbeat) + _TIMER_SLACK)
        # A follower's election timeout may be drawn anew meanwhile, but it then ends after this rest.
        rest = until_tick(min(heartbeat * 5, self._config.election_timeout_min / 2))
        return rest if left > rest else heartbeat / 2

    def end_rest(self) -> None:
        """Something has happened that a follower's timer must attend to."""
        if self._resting and self._timer is not None:
            self._timer.cancel()
            self._resting = False
            self._timer = self._loop.call_later(self._config.heartbeat_interval / 2, self._on_timer)

    def _turn(self) -> None:
        self._turn_scheduled = False
        if not self.running:
            return
        raft, disk, membership = self.raft, self.disk, self.membership
        # A leader with a hung disk stays if no follower has its log, as when all disks hang.
        raft.may_lead = disk.healthy and not raft.paused and (raft.leads or not disk.stalled) and membership.has_a_vote
        raft.may_vote = not disk.stalled
        tick, self._tick_due = self._tick_due, False
        try:
            if tick:
                raft.tick()
            else:
                raft.append_waiting()
        except CorruptJournalError as error:
            self.fail(error)
            return
        except OSError as error:
            self._vote_not_saved(error)
        if self._proposals.waiting:
            self.forwarder.forward()
            if self._proposals.waiting:
                self.end_rest()
        now = self._clock.monotonic()
        self.reads.advance(raft, raft.applied_index, now)
        if not tick:
            disk.pump()
            return
        if not membership.id:
            membership.learn_id()
        housekeeping, self._housekeeping_due = self._housekeeping_due, False
        if housekeeping or self.changes.pending:
            self.changes.advance(raft, now)
        disk.pump()
        if housekeeping:
            self._housekeeping(now)
        self._applier.caught_up()

    def _housekeeping(self, now: float) -> None:
        """What can wait a few tens of milliseconds."""
        raft = self.raft
        if raft.leader is not None:
            self._transfer.on_leader_known()
        if raft.leads and self.disk.stalled:
            self._on_disk_unable()
        self.membership.update_behind()
        self._cluster_version.advance(raft, self._applier.levels, self._applier.level, self.changes.seen)
        if now >= self._next_expiry:
            self._next_expiry = now + _EXPIRY_INTERVAL
            self._proposals.expire(now)
            self.reads.expire(now)
            self.changes.expire(raft, now)
        self.snapshots.turn()
        rollback_recovery.finish_if_recovered(raft, self._stored.directory)

    # --- what Raft asks (`Hooks`)

    def apply(self, index: int, term: int, entry: bytes) -> int:
        """Apply a committed entry's commands."""
        if not self.running:
            return 1  # The entry before ended this member.
        self._applier.counted()
        self.applied_term = term
        self.snapshots.applied(len(entry))
        self._proposals.entry_applied(term)
        if entry[0] == CONFIGURATION:
            self.membership.committed(index, entry)
            return 1
        try:
            work, awaited = self._applier.entry(term, entry)
        except (InvalidEntryError, UnknownLevelError, UnknownCommandError) as error:
            self.fail(not_applied(self._config, self._applier.levels, index, error))
            return 1
        if entry[0] == LEVEL:
            self.membership.connect()
        if awaited:
            self.raft.commit_update_awaited = True
        return work

    def next_group(self, term: int, not_before_ms: int, least_bytes: int) -> tuple[int, bytes] | None:
        """The next entry to append as the leader."""
        size = self._proposals.to_append
        if size < least_bytes:
            return None
        now, commands = self._clock.monotonic(), self._proposals.commands_to_append
        if self._group_commit.should_delay(now, commands, size):
            return None
        now_ms = max(not_before_ms, int(self._clock.now().timestamp() * 1000))
        entry = self._proposals.next_group(term, now_ms, least_bytes)
        if entry is None:
            return None
        self._group_commit.record_entry(now, commands)
        self._counters["groups"] += 1
        return now_ms, entry

    def leading(self, leads: bool) -> None:
        """Notify the leadership handlers."""
        log.info("%s %s", self._config.name, "became leader" if leads else "lost leadership")
        self.end_rest()
        if not leads:
            self._transfer.on_deposed()
            self._proposals.drop_forwarded()
        self.membership.connect()
        for handler in self._handlers.leadership:
            self._loop.call_soon(_notify, handler, leads)

    def configured(self) -> None:
        """The newest configuration changed."""
        self.membership.connect()

    def schedule_commit_update(self) -> None:
        """Schedule a commit update in case no entries follow."""
        self._commit_updates.schedule()

    # --- what snapshots ask (`SnapshotOwner`)

    def position(self) -> Position:
        """Metadata for a snapshot of the current state."""
        configuration = self.raft.configurations.as_of(self.raft.applied_index)
        return Position(self._applier.command_index, self._applier.now_ms, configuration)

    def restored(self, header: Header) -> None:
        """Resume counting from a restored snapshot."""
        self._applier.restored(header)
        self._proposals.fail_sent("a snapshot replaced the state; it may include the command")

    def snapshot_failed(self, error: Exception) -> None:
        """Stop this member after a fatal snapshot error."""
        self.fail(error)

    # --- what the disk reports

    def _on_durable(self) -> None:
        if self.running:
            self.raft.on_durable()

    def _on_disk_unable(self) -> None:
        """The disk is full or hung: give up leadership and send callers to other members."""
        raft, disk = self.raft, self.disk
        raft.may_vote = not disk.stalled
        if raft.leads and not raft.transfer_and_step_down():
            if disk.stalled:
                return
            raft.step_down()
        # Nothing is applied before it is durable, so in-flight requests cannot complete here.
        self._fail_requests(disk.trouble)

    def _vote_not_saved(self, error: OSError) -> None:
        level = self._log_limit.level("vote")
        log.log(level, "term and vote cannot be saved, so this member does not take part in the election: %s", error)


def _notify(handler: Callable[[bool], None], leads: bool) -> None:
    try:
        handler(leads)
    except Exception:
        log.exception("leadership handler raised")
