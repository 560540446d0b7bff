"""The etcd v3 calls behind `kybern store`. They work with a real etcd too.

The store is Kybern's replacement for etcd, and speaks etcd's gRPC API. A member is one of its processes, and the group
is all members together. Besides `kybern store`, the commands that add and remove masters call this module. Most
functions first ask all members for their status, and then send their call to the best member: the leader, or else a
member that knows one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TypeVar

import grpc
import grpc.aio
import msgspec

from kybern.bootstrap.health_checks import REQUEST_TIMEOUT, channel, describe_rpc_error, match_alarm
from kybern.client.etcd.errors import COMPACTED_TEXT
from kybern.config.addresses import split
from kybern.config.models import Tls
from kybern.errors import UserError
from kybern.pb.etcd import cluster_pb2, cluster_pb2_grpc, kv_pb2, kv_pb2_grpc, maintenance_pb2, maintenance_pb2_grpc

T = TypeVar("T")

# Seconds to wait for a member's answer to a command.
COMMAND_TIMEOUT = 30.0
# Hints for the store's errors; the first match wins.
_HINTS = {
    "Peer URLs already exists": "`kybern store member list` shows whose it is",
    "in sync with leader": "it has not caught up yet: try again soon",
    "only promote a learner": "`kybern store member list` shows who votes",
    "too many learner": "promote or remove an existing learner",
    "unhealthy cluster": "too few voting members answer: `kybern store status` shows which do not",
    "future revision": "`kybern store status` shows the present one",
}
_STATUS_HINT = "`kybern store status` shows them"


@dataclass(frozen=True, slots=True)
class StoreEndpoints:
    """The client addresses of store members, and the credentials for them.

    `partial` means that the addresses may not cover all members, so the others in the member list are asked too.
    """

    addresses: Sequence[str]
    tls: Tls
    partial: bool = False


class MemberRow(msgspec.Struct, frozen=True):
    """An entry of the store's member list. `id` is hexadecimal, as etcdctl shows it."""

    id: str
    name: str
    peer_address: str
    client_address: str
    learner: bool


class StatusRow(msgspec.Struct, frozen=True):
    """The status that a member reports. Sizes are in bytes, and `problems` is empty when all is well.

    `version` is the member's software version. `level` is the data format that the group uses, and `highest_level` the
    newest that this member supports. A real etcd reports its storage version and 0 for these two.
    """

    address: str
    id: str = ""
    name: str = ""
    leader: bool = False
    learner: bool = False
    knows_leader: bool = False
    version: str = ""
    level: str = ""
    highest_level: int = 0
    revision: int = 0
    term: int = 0
    applied: int = 0
    size: int = 0
    size_in_use: int = 0
    quota: int = 0
    problems: list[str] = []

    @property
    def answers(self) -> bool:
        """Whether the member could be asked."""
        return self.id != ""


class AlarmRow(msgspec.Struct, frozen=True):
    """An active alarm of the store, such as NOSPACE, with the hexadecimal id of its member."""

    member: str
    alarm: str


def parse_address(text: str, option: str) -> str:
    """Parse `HOST:PORT` or a URL, as etcdctl accepts them.

    Raises:
        UserError: when it is neither; `option` names the option.
    """
    address = text.removeprefix("https://").removesuffix("/")
    try:
        split(address)
    except ValueError as error:
        raise UserError(f"{option}: {error}") from error
    return address


async def statuses(endpoints: StoreEndpoints) -> list[StatusRow]:
    """Return the status of every member, including those that do not answer."""
    rows = await _fetch_statuses(endpoints, endpoints.addresses)
    member_list = await _best_member_list(endpoints, rows)
    clients = {address: m.name for m in member_list for address in m.client_address.split(",") if address}
    if endpoints.partial:
        rows += await _fetch_statuses(endpoints, sorted(set(clients) - set(endpoints.addresses)))
        if any(row.knows_leader for row in rows):
            # A configuration may still name members that have left.
            rows = [row for row in rows if row.answers or row.address in clients or not clients]
    names = {m.id: m.name for m in member_list}
    return [_with_name(row, names.get(row.id) or clients.get(row.address, ""), names) for row in rows]


async def members(endpoints: StoreEndpoints, *, linearizable: bool = False) -> list[MemberRow]:
    """List the members. `linearizable` makes it a linearizable read, which also proves that there is a majority.

    Raises:
        UserError: when no member answers, or there is no majority that was asked for.
    """
    return await _members(
        await _best_endpoint(endpoints, leaderless=not linearizable), endpoints.tls, linearizable=linearizable
    )


async def add_member(endpoints: StoreEndpoints, peer_address: str, *, learner: bool) -> MemberRow:
    """Add a member with this peer address to the store, and return its entry.

    Raises:
        UserError: when the address is invalid, or the group refuses it or does not answer.
    """
    peer_address = parse_address(peer_address, "HOST:PORT")
    request = cluster_pb2.MemberAddRequest(peerURLs=[f"https://{peer_address}"], isLearner=learner)
    response = await _call(
        endpoints, lambda c: cluster_pb2_grpc.ClusterStub(c).MemberAdd(request, timeout=COMMAND_TIMEOUT)
    )
    return _member(response.member)


async def remove_member(endpoints: StoreEndpoints, number: int) -> None:
    """Remove the member with the id `number` for good. Raises UserError if the store refuses or does not answer."""
    request = cluster_pb2.MemberRemoveRequest(ID=number)
    await _call(endpoints, lambda c: cluster_pb2_grpc.ClusterStub(c).MemberRemove(request, timeout=COMMAND_TIMEOUT))


async def update_member(endpoints: StoreEndpoints, number: int, peer_address: str) -> None:
    """Change a member's peer address. Raises UserError if the store refuses or does not answer."""
    request = cluster_pb2.MemberUpdateRequest(ID=number, peerURLs=[f"https://{peer_address}"])
    await _call(endpoints, lambda c: cluster_pb2_grpc.ClusterStub(c).MemberUpdate(request, timeout=COMMAND_TIMEOUT))


async def promote_member(endpoints: StoreEndpoints, number: int) -> None:
    """Make a learner a voting member. Raises UserError if the store refuses or does not answer."""
    request = cluster_pb2.MemberPromoteRequest(ID=number)
    await _call(endpoints, lambda c: cluster_pb2_grpc.ClusterStub(c).MemberPromote(request, timeout=COMMAND_TIMEOUT))


async def find_member(endpoints: StoreEndpoints, name_or_id: str) -> MemberRow:
    """Find a member by name or hexadecimal id.

    Raises:
        UserError: when there is none.
    """
    member_list = await members(endpoints)
    matches = [m for m in member_list if name_or_id in (m.name, m.id)]
    if len(matches) != 1:
        names = ", ".join(sorted(m.name or m.id for m in member_list))
        raise UserError(f"there is no member {name_or_id}", f"there are {names}")
    return matches[0]


async def move_leader(endpoints: StoreEndpoints, number: int) -> None:
    """Make the member with the id `number` the leader.

    Raises:
        UserError: when the leader refuses or no member knows one.
    """
    request = maintenance_pb2.MoveLeaderRequest(targetID=number)
    await _call(
        endpoints, lambda c: maintenance_pb2_grpc.MaintenanceStub(c).MoveLeader(request, timeout=COMMAND_TIMEOUT)
    )


async def compact(endpoints: StoreEndpoints, revision: int | None) -> int:
    """Discard history before a revision (None: the current one); returns that revision.

    Raises:
        UserError: when the store refuses it or does not answer.
    """
    chosen = max(row.revision for row in await statuses(endpoints)) if revision is None else revision
    request = kv_pb2.CompactionRequest(revision=chosen, physical=True)
    try:
        await _call(endpoints, lambda c: kv_pb2_grpc.KVStub(c).Compact(request, timeout=COMMAND_TIMEOUT))
    except UserError as error:
        # Without an explicit revision, it is no error that the leader has already compacted up to this one.
        if revision is not None or COMPACTED_TEXT not in str(error):
            raise
    return chosen


async def defragment(endpoints: StoreEndpoints, address: str) -> None:
    """Defragment one member, which frees its unused disk space.

    Raises:
        UserError: when it does not.
    """
    async with channel(address, endpoints.tls) as connection:
        stub = maintenance_pb2_grpc.MaintenanceStub(connection)
        await _await_call(address, stub.Defragment(maintenance_pb2.DefragmentRequest(), timeout=COMMAND_TIMEOUT))


async def alarms(
    endpoints: StoreEndpoints, action: maintenance_pb2.AlarmRequest.AlarmAction.ValueType
) -> list[AlarmRow]:
    """List (GET) or clear (DEACTIVATE) the alarms of all members. Return the alarms that were active.

    Raises:
        UserError: when the store refuses it or does not answer.
    """

    async def call_alarm(request: maintenance_pb2.AlarmRequest) -> list[maintenance_pb2.AlarmMember]:
        response = await _call(
            endpoints,
            lambda c: maintenance_pb2_grpc.MaintenanceStub(c).Alarm(request, timeout=COMMAND_TIMEOUT),
            leaderless=action == maintenance_pb2.AlarmRequest.GET,
        )
        return list(response.alarms)

    active = await call_alarm(maintenance_pb2.AlarmRequest(action=maintenance_pb2.AlarmRequest.GET))
    if action == maintenance_pb2.AlarmRequest.DEACTIVATE:
        # One by one: etcd has no call that clears all alarms.
        for active_alarm in active:
            await call_alarm(
                maintenance_pb2.AlarmRequest(action=action, memberID=active_alarm.memberID, alarm=active_alarm.alarm)
            )
    return [AlarmRow(_hex(a.memberID), maintenance_pb2.AlarmType.Name(a.alarm)) for a in active]


async def save_snapshot(
    endpoints: StoreEndpoints, write: Callable[[bytes], object], *, leaderless: bool = False
) -> str:
    """Stream a snapshot from one member into `write`; returns the member's address.

    Raises:
        UserError: when no member answers, none knows a leader (which `leaderless` allows), or one ends in the middle.
    """
    hint = f"{_STATUS_HINT}; --without-leader saves one member's state, which may be stale"
    address = await _best_endpoint(endpoints, leaderless=leaderless, hint=hint)
    async with channel(address, endpoints.tls) as connection:
        stream = maintenance_pb2_grpc.MaintenanceStub(connection).Snapshot(maintenance_pb2.SnapshotRequest())
        try:
            async for chunk in stream:
                write(chunk.blob)
        except grpc.aio.AioRpcError as error:
            raise _user_error(address, error) from error
    return address


# Helpers


async def _fetch_statuses(endpoints: StoreEndpoints, addresses: Sequence[str]) -> list[StatusRow]:
    return list(await asyncio.gather(*(_status(address, endpoints.tls) for address in addresses)))


async def _status(address: str, tls: Tls) -> StatusRow:
    """Ask one member for its status. If it does not answer, the row has only its address and the error."""
    async with channel(address, tls) as connection:
        try:
            stub = maintenance_pb2_grpc.MaintenanceStub(connection)
            response = await stub.Status(maintenance_pb2.StatusRequest(), timeout=REQUEST_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            return StatusRow(address, problems=[str(_user_error(address, error))])
    return StatusRow(
        address,
        id=_hex(response.header.member_id),
        leader=response.leader != 0 and response.leader == response.header.member_id,
        learner=response.isLearner,
        knows_leader=response.leader != 0,
        version=response.softwareVersion or response.version,
        level=response.storageVersion,
        highest_level=response.highestLevel,
        revision=response.header.revision,
        term=response.raftTerm,
        applied=response.raftAppliedIndex,
        size=response.dbSize,
        size_in_use=response.dbSizeInUse,
        quota=response.dbSizeQuota,
        problems=[error.strip() for error in response.errors],
    )


async def _best_member_list(endpoints: StoreEndpoints, rows: Sequence[StatusRow]) -> list[MemberRow]:
    """Return the member list from the best member that answers. The read is not linearizable, so it needs no quorum."""
    for row in sorted(rows, key=_rank, reverse=True):
        if row.answers:
            try:
                return await _members(row.address, endpoints.tls)
            except UserError:
                continue
    return []


def _with_name(row: StatusRow, name: str, names: Mapping[str, str]) -> StatusRow:
    """Add the member's name to a row, and make its problems readable."""
    problems = [_describe_problem(row.address, problem, names) for problem in row.problems]
    return msgspec.structs.replace(row, name=name, problems=problems)


def _describe_problem(address: str, problem: str, names: Mapping[str, str]) -> str:
    """Rewrite a problem that a member has reported, with members' names and a remedy for NOSPACE."""
    match = match_alarm(problem)
    if match is None:
        # The error of a member that did not answer begins with its address already.
        return problem if problem.startswith(address) else f"{address}: {problem}"
    member = _hex(int(match[1]))
    text = f"the alarm {match[2]} of member {names.get(member) or member} is on"
    if match[2] == "NOSPACE":
        text += (
            ": the store has reached its quota. Delete what is not needed, or give all members a larger quota_bytes. "
            "If the alarm does not end by itself then, run `kybern store compact` (a real etcd: and defrag) and "
            "`kybern store alarm disarm`"
        )
    return text


async def _members(address: str, tls: Tls, *, linearizable: bool = False) -> list[MemberRow]:
    request = cluster_pb2.MemberListRequest(linearizable=linearizable)
    async with channel(address, tls) as connection:
        stub = cluster_pb2_grpc.ClusterStub(connection)
        response = await _await_call(
            address, stub.MemberList(request, timeout=COMMAND_TIMEOUT if linearizable else REQUEST_TIMEOUT)
        )
    return [_member(m) for m in response.members]


async def _best_endpoint(endpoints: StoreEndpoints, *, leaderless: bool = False, hint: str = _STATUS_HINT) -> str:
    """Return the address of the leader, or else of a member that knows one.

    With `leaderless`, any member that answers is accepted if none knows a leader.
    """
    rows = await statuses(endpoints)
    candidates = [row for row in rows if row.knows_leader or (leaderless and row.answers)]
    if not candidates:
        problems = "; ".join(dict.fromkeys(p for row in rows for p in row.problems)) or "none of them knows a leader"
        raise UserError(f"no member of the store can do this now: {problems}", hint)
    return max(candidates, key=_rank).address


def _rank(row: StatusRow) -> tuple[bool, bool, int, int]:
    """Return a sort key that is highest for the leader, then for members that know one, then for the most current."""
    return row.leader, row.knows_leader, row.term, row.applied


async def _call(
    endpoints: StoreEndpoints, call: Callable[[grpc.aio.Channel], Awaitable[T]], *, leaderless: bool = False
) -> T:
    """Make a call once, on the best member: retrying it elsewhere may not be safe."""
    address = await _best_endpoint(endpoints, leaderless=leaderless)
    async with channel(address, endpoints.tls) as connection:
        return await _await_call(address, call(connection))


async def _await_call(address: str, call: Awaitable[T]) -> T:
    try:
        return await call
    except grpc.aio.AioRpcError as error:
        raise _user_error(address, error) from error


def _user_error(address: str, error: grpc.aio.AioRpcError) -> UserError:
    text = describe_rpc_error(error)
    return UserError(f"{address}: {text}", next((hint for sign, hint in _HINTS.items() if sign in text), ""))


def _member(member: cluster_pb2.Member) -> MemberRow:
    peers = ",".join(url.removeprefix("https://") for url in member.peerURLs)
    clients = ",".join(url.removeprefix("https://") for url in member.clientURLs)
    return MemberRow(_hex(member.ID), member.name, peers, clients, member.isLearner)


def _hex(number: int) -> str:
    return f"{number:x}"
