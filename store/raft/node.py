"""One member of the store's Raft group: implements `store.raft.interface.Raft` on the daemon's loop.

The services answer clients while the data directory is still being read, so a node exists before its `Replica` does.
This is the only place that knows of that time.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping

from kybern.clock import Clock, SystemClock
from kybern.config.models import StoreConfig
from kybern.daemon import StartupError
from store.raft import failpoints, startup
from store.raft.configuration import Add, Change, Promote, Remove, Update, initial
from store.raft.consensus import overrides
from store.raft.consensus.proposals import MAX_COMMAND_BYTES
from store.raft.consensus.replication import CommittedConflictError, HardenedRaft
from store.raft.dispatch import Dispatcher
from store.raft.interface import Member, NoLeaderError, RaftStatus, RaftUnavailableError, StateMachine
from store.raft.members import check_members, joining_member
from store.raft.members import member_id as id_of
from store.raft.membership.exclusion import ExcludedError
from store.raft.replica import Handlers, Replica
from store.raft.storage.segments import CorruptJournalError
from store.raft.transport.tls import TlsTransport, Transport


class RaftNode:
    """A member on PySyncObj, hardened. All methods are called on the loop that `start` ran on."""

    def __init__(
        self,
        config: StoreConfig,
        *,
        clock: Clock | None = None,
        transport: Callable[[StoreConfig, Clock], Transport] = TlsTransport,
        request_timeout: float | None = None,
    ) -> None:
        """`request_timeout`: seconds that a proposal or a read may wait; by default enough for two elections."""
        self._config = config
        self._clock = clock or SystemClock()
        self._transport = transport(config, self._clock)
        self._timeout = request_timeout or 2 * config.election_timeout_max + 2.0
        self._handlers = Handlers()
        self._replica: Replica | None = None

    # --- starting and stopping

    async def start(self, machine: StateMachine) -> None:
        """Lock and read the data directory, listen, and take part; see `Raft.start`."""
        check_members(self._config)
        overrides.check(HardenedRaft)
        failpoints.from_environment(os.environ)
        async with startup.opening(self._config, machine) as stored:
            replica = Replica(
                self._config, self._clock, self._transport, stored, machine, self._handlers, self._timeout
            )
            # Peers may connect before `start` returns.
            self._replica = replica
            try:
                await replica.start(Dispatcher(replica))
            except BaseException:
                self._replica = None
                raise

    async def stop(self) -> None:
        """Transfer leadership if possible, then shut down."""
        if self._replica is not None:
            await self._replica.stop()

    async def failed(self) -> None:
        """Wait for a fatal error. The daemon runs this alongside its servers and exits when it raises.

        Raises:
            StartupError: the disk failed or returned corrupt data, or the log contradicts what
                the others have committed. The member has left the group by then.
        """
        if self._replica is None:
            raise RaftUnavailableError("this member was not started")
        try:
            await asyncio.shield(self._replica.failure)
        except OSError as error:
            raise StartupError(
                f"the data directory {self._config.data_dir} cannot be used: {error}", retry=True
            ) from error
        except (CommittedConflictError, CorruptJournalError, ExcludedError) as error:
            raise StartupError(str(error)) from error

    def on_question(self, handler: Callable[[bytes], bytes]) -> None:
        """Set the handler that answers while this member leads."""
        self._handlers.answer = handler

    def on_leadership(self, handler: Callable[[bool], None]) -> None:
        """Call `handler` when this member gains (True) or loses (False) leadership."""
        self._handlers.leadership.append(handler)

    # --- requests

    async def propose(self, command: bytes) -> object:
        """Commit a command and return its local result; see `Raft.propose`.

        Raises:
            NoLeaderError: it was not given to a leader.
            RaftUnavailableError: its outcome is not known in time.
            ValueError: a command larger than 8 MiB.
        """
        if len(command) > MAX_COMMAND_BYTES:
            raise ValueError(f"a command of {len(command)} bytes is larger than {MAX_COMMAND_BYTES}")
        return await self._serving().propose(command)

    async def read_barrier(self) -> None:
        """Wait until everything committed before this call is applied here; see `Raft.read_barrier`."""
        await self._serving().read_barrier()

    async def discard_log(self, no_op: bytes) -> None:
        """Replace the snapshot and the log by a new snapshot; see `Raft.discard_log`."""
        replica = self._serving()
        applied = replica.raft.applied_index
        taken = replica.snapshots.taken
        await self.propose(no_op)
        await replica.snapshots.take_now()
        # Each new segment takes room, so attempts would fill a disk on which no snapshot fits.
        if replica.snapshots.taken > taken:
            replica.raft.journal.end_segment()
            await self.propose(no_op)
            await replica.snapshots.take_now()
        if replica.raft.journal.base_index < applied:
            raise RaftUnavailableError("the log is kept: the snapshot has failed, or another member is being sent one")

    async def ask_leader(self, question: bytes) -> bytes:
        """The leader's answer, or none; see `Raft.ask_leader`."""
        return await self._replica.ask_leader(question) if self._replica is not None else b""

    async def add_member(self, name: str, peer_address: str, client_address: str, *, learner: bool) -> Member:
        """Let another member join; see `Raft.add_member`."""
        return await self._change(Add(name, peer_address, client_address, learner))

    async def promote_member(self, member_id: int) -> Member:
        """Make a learner that has caught up a voting member; see `Raft.promote_member`."""
        return await self._change(Promote(member_id))

    async def remove_member(self, member_id: int) -> None:
        """Let a member leave for good; see `Raft.remove_member`."""
        await self._change(Remove(member_id))

    async def update_member(self, member_id: int, peer_address: str) -> Member:
        """Change where the others reach a member; see `Raft.update_member`."""
        return await self._change(Update(member_id, peer_address))

    async def transfer_leadership(self, member_id: int) -> None:
        """As the leader, let another voting member lead; see `Raft.transfer_leadership`."""
        await self._serving().transfer_leadership(member_id)

    async def _change(self, change: Change) -> Member:
        return await self._serving().change(change)

    def _serving(self) -> Replica:
        replica = self._replica
        if replica is None or not replica.running:
            raise NoLeaderError("this member is not running")
        if replica.disk.trouble:
            raise NoLeaderError(replica.disk.trouble)
        return replica

    # --- what it knows

    @property
    def is_leader(self) -> bool:
        """Whether this member leads, as far as it knows."""
        return self._replica is not None and self._replica.is_leader

    @property
    def member_id(self) -> int:
        """This member's id; see `Raft.member_id`."""
        known = self._replica.membership.id if self._replica is not None else 0
        return known or id_of(self._config.cluster_name, self._config.name)

    @property
    def term(self) -> int:
        """The current term."""
        return self._replica.raft.term if self._replica is not None else 0

    @property
    def applied_term(self) -> int:
        """The term of the entry that is being applied, or was applied last."""
        return self._replica.applied_term if self._replica is not None else 0

    def status(self) -> RaftStatus:
        """What this member knows now; indices are those of log entries."""
        if self._replica is None:
            return RaftStatus(joining_member(self._config), None, 0, 0, 0, 0, initial(self._config).members)
        return self._replica.status()

    def metrics(self) -> Mapping[str, float]:
        """Counters and gauges by name; none before the start."""
        return self._replica.metrics() if self._replica is not None else {}
