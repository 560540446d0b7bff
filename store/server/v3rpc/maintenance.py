"""etcdserverpb.Maintenance: member status, checksums and snapshots."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import closing
from typing import Any, NoReturn

from google.protobuf.message import Message

from kybern.formats.snapshots import ChecksumTrailer
from kybern.pb.etcd import maintenance_pb2 as pb
from kybern.pb.etcd.kv_pb2 import CompactionRequest
from kybern.pb.v1.store_pipe_pb2 import PipeRequest, StoreCommand
from kybern.version import version
from store.mvcc.alarms import NOSPACE, Alarm, as_shown
from store.mvcc.errors import StoreError
from store.mvcc.outcomes import AlarmOutcome, BatchOutcome
from store.mvcc.scans import Checksum, checksum
from store.raft.interface import RaftStatus
from store.server.core import API_VERSION, Context, Core, Guard, RequestError, handlers
from store.server.host_check import HostCheck
from store.server.v3rpc.cluster import with_etcd_errors
from store.server.v3rpc.snapshot_stream import ClientDump

SERVICE = "etcdserverpb.Maintenance"

_NO_SUCH_ALARM = StoreError("INVALID_ARGUMENT", "kybern-store: the only alarm that can be raised is NOSPACE")
_NO_DOWNGRADE = StoreError("UNIMPLEMENTED", "kybern-store: there is no older version to go back to")
_NO_OP = StoreCommand(compact=CompactionRequest(revision=0)).SerializeToString()


def maintenance_handlers(core: Core, guard: Guard, host: HostCheck) -> Any:
    """The service, for adding to a server."""
    service = MaintenanceService(core, host)
    return handlers(
        SERVICE,
        {
            "Alarm": guard.unary(service.alarm, pb.AlarmRequest),
            "Status": guard.unary(service.status, pb.StatusRequest),
            "Defragment": guard.unary(service.defragment, pb.DefragmentRequest),
            "Hash": guard.unary(service.hash, pb.HashRequest),
            "HashKV": guard.unary(service.hash_kv, pb.HashKVRequest),
            "Snapshot": guard.answers(service.snapshot, pb.SnapshotRequest),
            "MoveLeader": guard.unary(service.move_leader, pb.MoveLeaderRequest),
            "Downgrade": guard.unary(service.downgrade, pb.DowngradeRequest),
        },
    )


class MaintenanceService:
    """Maintenance calls for this member."""

    def __init__(self, core: Core, host: HostCheck | None = None) -> None:
        self._core = core
        self._host = host

    async def alarm(self, request: pb.AlarmRequest, context: Context) -> pb.AlarmResponse:
        """List, raise or clear alarms of the whole group.

        Raises:
            RequestError: for an unsupported alarm type.
            RaftUnavailableError: when it could not be committed.
        """
        if request.action != pb.AlarmRequest.ACTIVATE and request.alarm == NOSPACE:
            # Matches every type, and so both that clients know by this name.
            request.alarm = pb.NONE
        if request.action == pb.AlarmRequest.GET:
            matching: Sequence[Alarm] = self._core.machine.alarms.matching(request.memberID, request.alarm)
        elif request.action == pb.AlarmRequest.ACTIVATE and request.alarm != NOSPACE:
            raise RequestError(_NO_SUCH_ALARM)
        else:
            matching = (await self._core.propose(StoreCommand(alarm=request), AlarmOutcome)).alarms
        alarms = [
            pb.AlarmMember(memberID=member, alarm=pb.AlarmType.ValueType(kind)) for member, kind in as_shown(matching)
        ]
        return pb.AlarmResponse(header=self._core.header(), alarms=alarms)

    async def status(self, request: pb.StatusRequest, context: Context) -> pb.StatusResponse:
        """The member's status."""
        host = await self._host.state() if request.examine and self._host is not None else None
        raft = self._core.raft.status()
        keys = self._core.machine.keys
        return pb.StatusResponse(
            header=self._core.header(),
            version=API_VERSION,
            dbSize=keys.footprint + raft.log_bytes,
            dbSizeInUse=keys.footprint,
            dbSizeQuota=self._core.quota.limit,
            leader=0 if raft.leader is None else raft.leader.id,
            raftIndex=raft.commit_index,
            raftAppliedIndex=raft.applied_index,
            raftTerm=raft.term,
            isLearner=raft.member.learner,
            storageVersion=str(self._core.machine.level),
            softwareVersion=version(),
            highestLevel=self._core.machine.levels.highest,
            backupInterval=self._core.backups.interval,
            lastBackupTime=self._core.backups.succeeded,
            backupFailing=self._core.backups.failing,
            backupError=self._core.backups.error,
            trouble=raft.trouble,
            host=host,
            errors=self._problems(raft),
        )

    async def defragment(self, request: pb.DefragmentRequest, context: Context) -> pb.DefragmentResponse:
        """Remove the compacted history from this member's log and snapshot. Memory is given back without this call.

        Raises:
            RaftUnavailableError: when there is no leader, or the log cannot be discarded now.
        """
        core = self._core
        await core.raft.read_barrier()
        for client, number in core.machine.sessions.quoting_history(core.machine.keys.compacted).items():
            await core.propose(StoreCommand(calls=PipeRequest(client=client, answered_below=number + 1)), BatchOutcome)
        await core.raft.discard_log(_NO_OP)
        return pb.DefragmentResponse(header=core.header())

    async def hash(self, request: pb.HashRequest, context: Context) -> pb.HashResponse:
        """Checksum of all that is kept."""
        result = await self._checksum(0)
        return pb.HashResponse(header=self._core.header(result.revision), hash=result.crc)

    async def hash_kv(self, request: pb.HashKVRequest, context: Context) -> pb.HashKVResponse:
        """Checksum of the keys up to a revision."""
        result = await self._checksum(request.revision)
        return pb.HashKVResponse(
            header=self._core.header(),
            hash=result.crc,
            compact_revision=result.compacted or -1,
            hash_revision=result.revision,
        )

    async def _checksum(self, revision: int) -> Checksum:
        core = self._core
        result = await core.scans.run(lambda: checksum(core.machine.keys, revision))
        if isinstance(result, StoreError):
            raise RequestError(result)
        return result

    async def snapshot(self, request: pb.SnapshotRequest, context: Context) -> AsyncIterator[Message]:
        """A dump (`store.mvcc.dump`), padded with zeros to whole blocks, and its SHA-256.

        Raises:
            RequestError: when it is read too slowly, or the state was replaced (`store.server.v3rpc.snapshot_stream`).
        """
        seal = ChecksumTrailer()
        remaining = self._core.machine.keys.bytes
        with closing(ClientDump(self._core.machine)) as chunks:
            for chunk in chunks:
                seal.add(chunk)
                remaining = max(1, remaining - len(chunk))
                yield self._piece(chunk, remaining)
                # Chunks are built as they are sent; yield between them.
                await asyncio.sleep(0)
        yield self._piece(seal.end(), 0)

    async def move_leader(self, request: pb.MoveLeaderRequest, context: Context) -> pb.MoveLeaderResponse:
        """Transfer leadership; must be called on the leader.

        Raises:
            RequestError: this member does not lead, the other one cannot, or it did not take over in time.
        """
        await with_etcd_errors(self._core.raft.transfer_leadership(request.targetID))
        return pb.MoveLeaderResponse(header=self._core.header())

    async def downgrade(self, request: Message, context: Context) -> NoReturn:
        """Reject the request: downgrades are not supported.

        Raises:
            RequestError: always.
        """
        raise RequestError(_NO_DOWNGRADE)

    def _problems(self, raft: RaftStatus) -> list[str]:
        """The member's errors, in etcd's wording where it has one."""
        errors = [] if raft.leader is not None else ["etcdserver: no leader"]
        if raft.trouble:
            errors.append(f"{raft.member.name}: {raft.trouble}")
        alarms = [
            f"memberID:{member} alarm:{pb.AlarmType.Name(pb.AlarmType.ValueType(kind))} "
            for member, kind in as_shown(self._core.machine.alarms.matching())
        ]
        return errors + alarms

    def _piece(self, blob: bytes, remaining: int) -> pb.SnapshotResponse:
        return pb.SnapshotResponse(
            header=self._core.header(), remaining_bytes=remaining, blob=blob, version=API_VERSION
        )
