"""Converts between the client's types and etcd's messages."""

from __future__ import annotations

from collections.abc import Sequence

from kybern.client.store import (
    Change,
    Compare,
    Delete,
    Get,
    KeyValue,
    Operation,
    Put,
    RangeResult,
    Target,
    TxnResult,
)
from kybern.pb.etcd import kv_pb2, mvcc_pb2
from kybern.pb.v1 import store_pipe_pb2

# Each target's number, and the field and type of what it is compared with. The comparison is EQUAL, the default.
_TARGETS = {
    Target.VERSION: (kv_pb2.Compare.VERSION, "version", int),
    Target.CREATE_REVISION: (kv_pb2.Compare.CREATE, "create_revision", int),
    Target.MOD_REVISION: (kv_pb2.Compare.MOD, "mod_revision", int),
    Target.VALUE: (kv_pb2.Compare.VALUE, "value", bytes),
}


def txn_request(
    compares: Sequence[Compare], then: Sequence[Operation], otherwise: Sequence[Operation]
) -> kv_pb2.TxnRequest:
    """Build the request for a transaction."""
    # Filled in place: a message that is passed to a constructor is copied, at every level.
    request = kv_pb2.TxnRequest()
    for compare in compares:
        _fill_compare(request.compare.add(), compare)
    for operation in then:
        _fill_operation(request.success.add(), operation)
    for operation in otherwise:
        _fill_operation(request.failure.add(), operation)
    return request


def swap_of(
    compares: Sequence[Compare], then: Sequence[Operation], otherwise: Sequence[Operation]
) -> store_pipe_pb2.Swap | None:
    """The pipe's short form of a transaction; None when it has none."""
    match compares, then, otherwise:
        case (
            [Compare(key, Target.MOD_REVISION, int(revision))],
            [Put(put, value, lease)],
            [] | [Get(_)],
        ) if key == put and revision >= 0 and all(read.key == key for read in otherwise):
            return store_pipe_pb2.Swap(key=key, mod_revision=revision, value=value, lease=lease, read=bool(otherwise))
    return None


def swap_result(reply: store_pipe_pb2.SwapReply, request: store_pipe_pb2.Swap) -> TxnResult:
    """A swap's reply as a transaction result."""
    reads: list[KeyValue | None] = []
    if request.read and not reply.succeeded:
        reads.append(key_value(reply.current) if reply.HasField("current") else None)
    return TxnResult(reply.succeeded, reply.revision, reads)


def txn_result(response: kv_pb2.TxnResponse) -> TxnResult:
    """Convert a transaction response."""
    reads: list[KeyValue | None] = []
    for op in response.responses:
        if op.HasField("response_range"):
            kvs = op.response_range.kvs
            reads.append(key_value(kvs[0]) if kvs else None)
    return TxnResult(response.succeeded, response.header.revision, reads)


def range_result(response: kv_pb2.RangeResponse) -> RangeResult:
    """Convert a range response."""
    return RangeResult(
        [key_value(kv) for kv in response.kvs], response.header.revision, more=response.more, count=response.count
    )


def change(event: mvcc_pb2.Event) -> Change:
    """Convert a watch event."""
    deleted = event.type == mvcc_pb2.Event.DELETE
    value = KeyValue(event.kv.key, b"", 0, event.kv.mod_revision, 0) if deleted else key_value(event.kv)
    return Change(value, key_value(event.prev_kv) if event.HasField("prev_kv") else None)


def key_value(kv: mvcc_pb2.KeyValue) -> KeyValue:
    """Convert a key-value pair."""
    return KeyValue(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)


def _fill_compare(message: kv_pb2.Compare, compare: Compare) -> None:
    message.key = compare.key
    message.target, field, kind = _TARGETS[compare.target]
    if not isinstance(compare.expected, kind):
        raise TypeError(f"{compare.target.value} cannot be compared with {type(compare.expected).__name__}")
    setattr(message, field, compare.expected)


def _fill_operation(message: kv_pb2.RequestOp, operation: Operation) -> None:
    if isinstance(operation, Put):
        put = message.request_put
        put.key, put.value, put.lease = operation.key, operation.value, operation.lease
    elif isinstance(operation, Delete):
        message.request_delete_range.key = operation.key
    else:
        message.request_range.key = operation.key
