"""Outcomes as etcd's messages."""

from __future__ import annotations

from collections.abc import Sequence

from kybern.pb.etcd import kv_pb2, mvcc_pb2
from store.mvcc.outcomes import DeleteOutcome, OpOutcome, PutOutcome, RangeOutcome, TxnOutcome
from store.mvcc.records import Record
from store.watch.events import fill, key_value

_Header = kv_pb2.ResponseHeader


def range_response(outcome: RangeOutcome, header: _Header | None = None) -> kv_pb2.RangeResponse:
    """Build a range response; the default header has only the revision."""
    encode = _without_value if outcome.keys_only else key_value
    return kv_pb2.RangeResponse(
        header=header if header is not None else _Header(revision=outcome.revision),
        kvs=[encode(record) for record in outcome.records],
        more=outcome.more,
        count=outcome.count,
    )


def encode_range(outcome: RangeOutcome, header: _Header | None = None) -> bytes:
    """An encoded `range_response`, built in half the time by reusing one message for all keys."""
    return range_head(outcome, header) + encode_kvs(outcome.records, keys_only=outcome.keys_only)


def range_head(outcome: RangeOutcome, header: _Header | None = None) -> bytes:
    """An encoded response without keys. Concatenating encoded messages merges them."""
    return kv_pb2.RangeResponse(
        header=header if header is not None else _Header(revision=outcome.revision),
        more=outcome.more,
        count=outcome.count,
    ).SerializeToString()


def encode_kvs(records: Sequence[Record], *, keys_only: bool) -> bytes:
    """An encoded range response with only these keys."""
    response = kv_pb2.RangeResponse()
    return _encode_each(records, response, response.kvs.add(), keys_only=keys_only)


def deletion_head(outcome: DeleteOutcome, header: _Header | None = None) -> bytes:
    """An encoded delete response without the deleted keys."""
    return kv_pb2.DeleteRangeResponse(
        header=header if header is not None else _Header(revision=outcome.revision), deleted=outcome.deleted
    ).SerializeToString()


def encode_deleted(records: Sequence[Record]) -> bytes:
    """An encoded delete response with only these keys."""
    response = kv_pb2.DeleteRangeResponse()
    return _encode_each(records, response, response.prev_kvs.add(), keys_only=False)


def _encode_each(
    records: Sequence[Record],
    response: kv_pb2.RangeResponse | kv_pb2.DeleteRangeResponse,
    item: mvcc_pb2.KeyValue,
    *,
    keys_only: bool,
) -> bytes:
    """Encode `response` once per record, refilling its `item` each time, and concatenate the results."""
    parts = []
    for record in records:
        fill(item, record)
        if keys_only:
            item.value = b""
        parts.append(response.SerializeToString())
    return b"".join(parts)


def put_response(outcome: PutOutcome, header: _Header | None = None) -> kv_pb2.PutResponse:
    """Build a put response."""
    return kv_pb2.PutResponse(
        header=header if header is not None else _Header(revision=outcome.revision),
        prev_kv=None if outcome.previous is None else key_value(outcome.previous),
    )


def delete_response(outcome: DeleteOutcome, header: _Header | None = None) -> kv_pb2.DeleteRangeResponse:
    """Build a delete response."""
    return kv_pb2.DeleteRangeResponse(
        header=header if header is not None else _Header(revision=outcome.revision),
        deleted=outcome.deleted,
        prev_kvs=[key_value(record) for record in outcome.previous],
    )


def txn_response(outcome: TxnOutcome, header: _Header | None = None) -> kv_pb2.TxnResponse:
    """Build a transaction response."""
    return kv_pb2.TxnResponse(
        header=header if header is not None else _Header(revision=outcome.revision),
        succeeded=outcome.succeeded,
        responses=[_op_response(response) for response in outcome.responses],
    )


def _op_response(outcome: OpOutcome) -> kv_pb2.ResponseOp:
    match outcome:
        case RangeOutcome():
            return kv_pb2.ResponseOp(response_range=range_response(outcome))
        case PutOutcome():
            return kv_pb2.ResponseOp(response_put=put_response(outcome))
        case DeleteOutcome():
            return kv_pb2.ResponseOp(response_delete_range=delete_response(outcome))
        case TxnOutcome():
            # In etcd, a nested transaction's response has no revision.
            return kv_pb2.ResponseOp(response_txn=txn_response(outcome, _Header()))


def _without_value(record: Record) -> mvcc_pb2.KeyValue:
    message = key_value(record)
    message.value = b""
    return message
