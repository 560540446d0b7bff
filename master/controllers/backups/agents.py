"""The gRPC calls with which a master runs the steps of backups, restores and moves on node agents.

A step is one operation of the call `NodeAgent.Volume`, such as BACK_UP or RESTORE, and lasts as long as that call.
Imports and exports move a tar archive in pieces, whose protobuf field is encoded and decoded by hand here to save
copies.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable

import grpc
import grpc.aio

from kybern.api.errors import Reason, StatusError
from kybern.api.types import Node
from kybern.backups import restic
from kybern.backups.errors import BackupError, NoRepositoryError, from_status
from kybern.backups.steps import Step
from kybern.formats.tar import PIECE_BYTES
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.rpc.agents import AgentDialer, agent_of
from kybern.rpc.connections import PATIENT_OPTIONS, Connection, Options
from kybern.rpc.errors import from_rpc

# A function that runs a step on a node, and raises StatusError on failure.
AskNode = Callable[[Node, pb.VolumeRequest], Awaitable[pb.VolumeResponse]]


_SERVICE = pb.DESCRIPTOR.services_by_name["NodeAgent"].full_name
_LENGTH_DELIMITED = 2
_SHORT_TIMEOUT = 60.0
_DATA_TIMEOUT = 24 * 3600.0
# The timeout of a step that only opens a repository. The agent itself reports a dead destination much sooner, and gives
# restic this long only on an overloaded machine.
_RESTIC_TIMEOUT = restic.OPEN_TIMEOUT + restic.MAX_BUSY_TIME + _SHORT_TIMEOUT
_TIMEOUTS = {
    **dict.fromkeys((Step.FIND, Step.INSPECT, Step.REPOSITORIES, Step.LIST_FILES, Step.WRITE_FILE), _SHORT_TIMEOUT),
    **dict.fromkeys((Step.SNAPSHOTS, Step.INIT, Step.FIND_KEY), _RESTIC_TIMEOUT),
    Step.FINGERPRINT: _SHORT_TIMEOUT,
    Step.MEET: _SHORT_TIMEOUT,
    Step.FORECAST: 600.0,
}
# The keepalive is patient, because a busy node must not lose an hour's work to one late ping.
_OPTIONS = [*PATIENT_OPTIONS, ("grpc.max_receive_message_length", 64 << 20)]
# Exports use a fixed flow-control window. gRPC would otherwise widen it as the export goes on, and fill the master's
# memory whenever the client is slower than the node.
_EXPORT_OPTIONS = (
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 2 * PIECE_BYTES),
    ("grpc.http2.max_frame_size", PIECE_BYTES // 2),
)
_CONNECT_TIMEOUT = 10.0


class AgentUnavailableError(BackupError):
    """A node's agent does not answer. Another node may be able to run the step."""


def over_grpc(dialer: AgentDialer) -> AskNode:
    """Return a function that runs a step on a node over gRPC, with a new connection for each call."""

    async def ask(node: Node, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Connect to a node's agent, send one request, and return the response."""
        connection = await connect_to(dialer, node)
        try:
            return await ask_over(connection, request)
        finally:
            await connection.close()

    return ask


async def connect_to(dialer: AgentDialer, node: Node, options: Options = ()) -> Connection:
    """Open a connection to a node's agent. The caller must close the connection. Raises StatusError."""
    try:
        return await dialer.connect(agent_of(node), [*_OPTIONS, *options], connect_timeout=_CONNECT_TIMEOUT)
    except StatusError as error:
        raise StatusError(502, Reason.INTERNAL, f"its agent does not answer: {error.message}") from error


async def ask_over(connection: Connection, request: pb.VolumeRequest, data: bytes = b"") -> pb.VolumeResponse:
    """Run a step on a node's agent over an open connection, and return the response. Raises StatusError.

    `data` becomes the data of the request's piece.
    """
    timeout = _TIMEOUTS.get(request.step, _DATA_TIMEOUT)
    call: grpc.aio.UnaryUnaryMultiCallable[bytes, pb.VolumeResponse]
    call = connection.channel.unary_unary(f"/{_SERVICE}/Volume", None, pb.VolumeResponse.FromString)
    try:
        response: pb.VolumeResponse = await call(_serialized(request, data), timeout=timeout)
    except grpc.aio.AioRpcError as error:
        texts = {
            grpc.StatusCode.UNAVAILABLE: "its agent does not answer",
            grpc.StatusCode.DEADLINE_EXCEEDED: f"its agent has not finished within {timeout:g} s",
        }
        if error.code() in texts:
            raise StatusError(502, Reason.INTERNAL, texts[error.code()]) from error
        raise from_rpc(error) from error
    return response


async def export_from(
    dialer: AgentDialer, node: Node, request: pb.VolumeRequest
) -> AsyncGenerator[tuple[pb.VolumeResponse, bytes | memoryview], None]:
    """Yield an agent's responses to an export, each with its piece of the archive. Closing this ends the export.

    Raises:
        BackupError: naming the node.
    """
    try:
        connection = await connect_to(dialer, node, _EXPORT_OPTIONS)
    except StatusError as error:
        raise AgentUnavailableError(f"on node {node.name}: {error.message}") from error
    call: grpc.aio.UnaryStreamMultiCallable[pb.VolumeRequest, bytes]
    call = connection.channel.unary_stream(f"/{_SERVICE}/Export", pb.VolumeRequest.SerializeToString)
    try:
        async for message in call(request):
            yield _parsed(message)
    except grpc.aio.AioRpcError as error:
        if error.code() == grpc.StatusCode.UNAVAILABLE:
            raise AgentUnavailableError(f"on node {node.name}: its agent does not answer") from error
        raise BackupError(f"on node {node.name}: {from_rpc(error).message}") from error
    finally:
        await connection.close()


def _serialized(request: pb.VolumeRequest, data: bytes) -> bytes:
    """Serialize a request with `data` as the content of its piece.

    The protobuf library would copy those megabytes four times, and this function copies them once.

    A parser merges a second occurrence of the field `piece` into the first.
    """
    if not data:
        return request.SerializeToString()
    inner = _field_header(pb.ArchivePiece.DATA_FIELD_NUMBER, len(data))
    outer = _field_header(pb.VolumeRequest.PIECE_FIELD_NUMBER, len(inner) + len(data))
    return b"".join((request.SerializeToString(), outer, inner, data))


def _parsed(message: bytes) -> tuple[pb.VolumeResponse, bytes | memoryview]:
    """Parse a response of an export. A whole piece is not copied, which the protobuf library would do twice."""
    header = _field_header(pb.VolumeResponse.ARCHIVE_FIELD_NUMBER, PIECE_BYTES)
    if len(message) == len(header) + PIECE_BYTES and message.startswith(header):
        return pb.VolumeResponse(), memoryview(message)[len(header) :]
    response = pb.VolumeResponse.FromString(message)
    return response, response.archive


def _field_header(number: int, length: int) -> bytes:
    """Return the protobuf header of a length-delimited field: its tag and its length, as two varints."""
    header = bytearray()
    for value in (number << 3 | _LENGTH_DELIMITED, length):
        rest = value
        while rest > 0x7F:
            header.append(rest & 0x7F | 0x80)
            rest >>= 7
        header.append(rest)
    return bytes(header)


async def ask_node(ask: AskNode, node: Node, request: pb.VolumeRequest) -> pb.VolumeResponse:
    """Run a step on a node, and convert a failure to the matching kind of BackupError.

    Raises:
        BackupError: naming the node.
    """
    try:
        return await ask(node, request)
    except StatusError as error:
        if error.reason == Reason.NOT_FOUND:
            raise NoRepositoryError(f"node {node.name} finds no repository at {request.repository.location}") from error
        kind = AgentUnavailableError if error.code == 502 else type(from_status(error))
        raise kind(f"on node {node.name}: {error.message}") from error
