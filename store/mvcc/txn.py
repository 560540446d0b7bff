"""Transactions: validation, comparisons and execution.

The whole transaction is checked against the state before any of it is applied, so an error has no effect.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from kybern.pb.etcd import kv_pb2
from store.mvcc.errors import (
    COMPACTED,
    DUPLICATE_KEY,
    EMPTY_KEY,
    KEY_NOT_FOUND,
    LEASE_NOT_FOUND,
    LEASE_PROVIDED,
    TOO_MANY_OPS,
    VALUE_PROVIDED,
    StoreError,
)
from store.mvcc.keyspace import KeySpace
from store.mvcc.leases import LeaseTable
from store.mvcc.outcomes import DeleteOutcome, OpOutcome, PutOutcome, RangeOutcome, TxnOutcome
from store.mvcc.ranges import check_range, check_revision, read_range
from store.mvcc.records import NO_BOUND, Record

MAX_OPS = 128
# Maximum nesting depth, well below the decoder's own limit.
_MAX_DEPTH = 16

_RELATIONS: dict[int, Callable[[Any, Any], bool]] = {
    kv_pb2.Compare.EQUAL: lambda a, b: a == b,
    kv_pb2.Compare.GREATER: lambda a, b: a > b,
    kv_pb2.Compare.LESS: lambda a, b: a < b,
    kv_pb2.Compare.NOT_EQUAL: lambda a, b: a != b,
}
# Getters for the record's and the comparison's value, and the value for an absent key.
_TARGETS: dict[int, tuple[Callable[[Record], Any], Callable[[kv_pb2.Compare], Any]]] = {
    kv_pb2.Compare.VERSION: (lambda r: r.version, lambda c: c.version),
    kv_pb2.Compare.CREATE: (lambda r: r.create, lambda c: c.create_revision),
    kv_pb2.Compare.MOD: (lambda r: r.mod, lambda c: c.mod_revision),
    kv_pb2.Compare.VALUE: (lambda r: r.value, lambda c: c.value),
    kv_pb2.Compare.LEASE: (lambda r: r.lease, lambda c: c.lease),
}
_ABSENT = Record(b"", b"", 0, 0, 0, 0, None)


# --- a request by itself


def check_put(request: kv_pb2.PutRequest) -> StoreError | None:
    """Validate a put without looking at the state."""
    if not request.key:
        return EMPTY_KEY
    if request.ignore_value and request.value:
        return VALUE_PROVIDED
    if request.ignore_lease and request.lease:
        return LEASE_PROVIDED
    return None


def check_delete(request: kv_pb2.DeleteRangeRequest) -> StoreError | None:
    """Validate a deletion without looking at the state."""
    return None if request.key else EMPTY_KEY


def check_txn(request: kv_pb2.TxnRequest) -> StoreError | None:
    """Validate a transaction without looking at the state: limits, empty keys, duplicate writes."""
    error = _check_shape(request, MAX_OPS, _MAX_DEPTH)
    if error is not None:
        return error
    for branch in (request.success, request.failure):
        # A single operation cannot conflict with itself, unless it is a transaction.
        alone = len(branch) <= 1 and not (branch and branch[0].HasField("request_txn"))
        if not alone and _writes(branch) is None:
            return DUPLICATE_KEY
    return None


def _check_shape(request: kv_pb2.TxnRequest, max_ops: int, depth: int) -> StoreError | None:
    longest = max(len(request.compare), len(request.success), len(request.failure))
    if longest > max_ops or depth == 0:
        return TOO_MANY_OPS
    if any(not compare.key for compare in request.compare):
        return EMPTY_KEY
    for branch in (request.success, request.failure):
        for op in branch:
            # As in etcd, a nested transaction gets the remaining operation budget.
            error = _check_op(op, max_ops - longest, depth)
            if error is not None:
                return error
    return None


def _check_op(op: kv_pb2.RequestOp, max_ops: int, depth: int) -> StoreError | None:
    match op.WhichOneof("request"):
        case "request_range":
            return check_range(op.request_range)
        case "request_put":
            return check_put(op.request_put)
        case "request_delete_range":
            return check_delete(op.request_delete_range)
        case "request_txn":
            return _check_shape(op.request_txn, max_ops, depth - 1)
        case _:
            # etcd's error for an empty operation.
            return KEY_NOT_FOUND


_Writes = tuple[set[bytes], list[tuple[bytes, bytes]]]


def _writes(branch: Sequence[kv_pb2.RequestOp]) -> _Writes | None:
    """Keys that a branch sets and ranges that it deletes; None when it sets a key twice, or sets and deletes one.

    The two branches of a nested transaction may write the same keys: only one of them runs.
    """
    puts: set[bytes] = set()
    deletes: list[tuple[bytes, bytes]] = []
    for op in branch:
        added = _op_writes(op)
        if added is None:
            return None
        new_puts, new_deletes = added
        if not puts.isdisjoint(new_puts):
            return None
        if _overlap(new_puts, deletes) or _overlap(puts, new_deletes):
            return None
        puts |= new_puts
        deletes += new_deletes
    return puts, deletes


def _op_writes(op: kv_pb2.RequestOp) -> _Writes | None:
    match op.WhichOneof("request"):
        case "request_put":
            return {op.request_put.key}, []
        case "request_delete_range":
            return set(), [(op.request_delete_range.key, op.request_delete_range.range_end)]
        case "request_txn":
            success, failure = _writes(op.request_txn.success), _writes(op.request_txn.failure)
            if success is None or failure is None:
                return None
            return success[0] | failure[0], success[1] + failure[1]
        case _:
            return set(), []


def _overlap(puts: set[bytes], deletes: list[tuple[bytes, bytes]]) -> bool:
    return any(
        start == key if not end else start <= key and (end == NO_BOUND or key < end)
        for start, end in deletes
        for key in puts
    )


# --- against the state


class Transaction:
    """Runs one transaction at the next revision, which becomes current if it writes."""

    def __init__(self, keys: KeySpace, leases: LeaseTable) -> None:
        self._keys = keys
        self._leases = leases
        self._next = keys.revision + 1
        self._wrote = False

    @property
    def revision(self) -> int:
        """The transaction's revision so far."""
        return self._next if self._wrote else self._keys.revision

    def finish(self) -> int:
        """Make the revision current and return it."""
        if self._wrote:
            self._keys.revision = self._next
        return self._keys.revision

    def txn(self, request: kv_pb2.TxnRequest) -> TxnOutcome | StoreError:
        """Run the branch that the comparisons select, unless any of it would fail."""
        path: list[bool] = []
        self._choose(request, path)
        of_reads: list[StoreError] = []
        error = self._check_branches(request, iter(path), of_reads)
        if error is not None:
            return error
        # As in etcd, put errors take precedence.
        if of_reads:
            return of_reads[0]
        return self._do(request, iter(path))

    def put(self, request: kv_pb2.PutRequest) -> PutOutcome:
        """Set a key; `check_put_state` must have found nothing wrong."""
        old = self._keys.live.get(request.key)
        value, lease = request.value, request.lease
        if old is not None:
            value = old.value if request.ignore_value else value
            lease = old.lease if request.ignore_lease else lease
        record = self._keys.put(request.key, value, lease, self._next)
        self._wrote = True
        self._leases.move(record.key, old.lease if old is not None else 0, lease)
        return PutOutcome(self._next, old if request.prev_kv else None)

    def check_put_state(self, request: kv_pb2.PutRequest) -> StoreError | None:
        """Validate a standalone put against the state."""
        # Inside transactions, etcd checks in the opposite order.
        return self._missing_lease(request) or self._missing_key(request)

    def delete(self, request: kv_pb2.DeleteRangeRequest) -> DeleteOutcome:
        """Delete what is in the range."""
        records = self._keys.find(request.key, request.range_end)
        self._keys.delete_range(records, self._next)
        for record in records:
            if record.lease:
                self._leases.move(record.key, record.lease, 0)
        self._wrote = self._wrote or bool(records)
        return DeleteOutcome(self.revision, len(records), records if request.prev_kv else ())

    def delete_records(self, records: Sequence[Record]) -> None:
        """Delete live keys."""
        for record in records:
            self._keys.delete(record, self._next)
            self._leases.move(record.key, record.lease, 0)
            self._wrote = True

    # --- internals

    def _missing_key(self, request: kv_pb2.PutRequest) -> StoreError | None:
        keeps_existing = request.ignore_value or request.ignore_lease
        return KEY_NOT_FOUND if keeps_existing and request.key not in self._keys.live else None

    def _missing_lease(self, request: kv_pb2.PutRequest) -> StoreError | None:
        return LEASE_NOT_FOUND if request.lease and request.lease not in self._leases else None

    def _choose(self, request: kv_pb2.TxnRequest, path: list[bool]) -> None:
        """Evaluate the comparisons of every transaction on the selected path, in execution order."""
        succeeded = all(self._holds(compare) for compare in request.compare)
        path.append(succeeded)
        for op in request.success if succeeded else request.failure:
            if op.HasField("request_txn"):
                self._choose(op.request_txn, path)

    def _holds(self, compare: kv_pb2.Compare) -> bool:
        target = _TARGETS.get(compare.target)
        relation = _RELATIONS.get(compare.result)
        if target is None or relation is None:
            return False
        of_record, of_compare = target
        expected = of_compare(compare)
        records = self._keys.find(compare.key, compare.range_end)
        if not records:
            # An absent key has no value, not an empty one.
            return compare.target != kv_pb2.Compare.VALUE and relation(of_record(_ABSENT), expected)
        return all(relation(of_record(record), expected) for record in records)

    def _check_branches(
        self, request: kv_pb2.TxnRequest, path: Iterator[bool], of_reads: list[StoreError]
    ) -> StoreError | None:
        """Validate against the state: returns a put's error, and adds read errors to `of_reads`."""
        for op in request.success if next(path) else request.failure:
            error: StoreError | None = None
            match op.WhichOneof("request"):
                case "request_range":
                    of_read = self._check_read(op.request_range.revision)
                    if of_read is not None:
                        of_reads.append(of_read)
                case "request_put":
                    error = self._missing_key(op.request_put) or self._missing_lease(op.request_put)
                case "request_txn":
                    error = self._check_branches(op.request_txn, path, of_reads)
            if error is not None:
                return error
        return None

    def _check_read(self, revision: int) -> StoreError | None:
        # As in etcd, a negative revision means "current" in a standalone range but "compacted" in a transaction.
        return COMPACTED if revision < 0 else check_revision(self._keys, revision)

    def _do(self, request: kv_pb2.TxnRequest, path: Iterator[bool]) -> TxnOutcome:
        succeeded = next(path)
        responses: list[OpOutcome] = []
        for op in request.success if succeeded else request.failure:
            match op.WhichOneof("request"):
                case "request_range":
                    outcome = read_range(self._keys, op.request_range, revision=self.revision)
                    # Its revision was checked before anything was done, and nothing compacts in between.
                    assert isinstance(outcome, RangeOutcome)  # noqa: S101
                    responses.append(outcome)
                case "request_put":
                    responses.append(self.put(op.request_put))
                case "request_delete_range":
                    responses.append(self.delete(op.request_delete_range))
                case "request_txn":
                    responses.append(self._do(op.request_txn, path))
        return TxnOutcome(self.revision, succeeded, responses)
