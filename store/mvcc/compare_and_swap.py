"""Fast path for a single-key compare-and-swap, which nearly all control plane writes are.

It arrives as a pipe `Swap` or as an etcd transaction. The effect equals that of the general path, which handles all
other transactions, in a tenth of the time.
"""

from __future__ import annotations

from kybern.pb.etcd import kv_pb2
from kybern.pb.v1 import store_pipe_pb2
from store.mvcc.errors import EMPTY_KEY, LEASE_NOT_FOUND, StoreError
from store.mvcc.keyspace import KeySpace
from store.mvcc.leases import LeaseTable
from store.mvcc.outcomes import PutOutcome, SwapOutcome, TxnOutcome
from store.mvcc.ranges import check_range

_EQUAL = kv_pb2.Compare.EQUAL
_MOD = kv_pb2.Compare.MOD


def compare_and_swap(keys: KeySpace, leases: LeaseTable, request: store_pipe_pb2.Swap) -> SwapOutcome | StoreError:
    """Apply a `Swap` from the pipe."""
    key = request.key
    if not key:
        return EMPTY_KEY
    old = keys.live.get(key)
    if request.mod_revision != (0 if old is None else old.mod):
        return SwapOutcome(keys.revision, False, old if request.read else None)
    lease = request.lease
    if lease and lease not in leases:
        return LEASE_NOT_FOUND
    if old is None or lease or old.lease:
        return SwapOutcome(_set(keys, leases, key, request.value, 0 if old is None else old.lease, lease), True, None)
    return SwapOutcome(keys.overwrite(old, request.value), True, None)


def swap(keys: KeySpace, leases: LeaseTable, request: kv_pb2.TxnRequest) -> TxnOutcome | None:
    """Apply the transaction if it is a successful swap; otherwise do nothing and return None.

    A swap has at most one comparison, on the key's revision; a plain put on success; and at most one read on failure.
    """
    success = request.success
    if len(success) != 1:
        return None
    put = success[0].request_put
    # An operation that is not a put has no key here.
    key = put.key
    if not key or put.prev_kv or put.ignore_value or put.ignore_lease:
        return None
    failure = request.failure
    if failure and (len(failure) != 1 or check_range(failure[0].request_range) is not None):
        return None
    old = keys.live.get(key)
    compares = request.compare
    if compares:
        compare = compares[0]
        if (
            len(compares) != 1
            or compare.mod_revision != (0 if old is None else old.mod)
            or compare.key != key
            or compare.target != _MOD
            or compare.result != _EQUAL
            or compare.range_end
        ):
            return None
    lease, old_lease = put.lease, 0 if old is None else old.lease
    if lease and lease not in leases:
        return None
    revision = _set(keys, leases, key, put.value, old_lease, lease)
    return TxnOutcome(revision, True, [PutOutcome(revision, None)])


def _set(keys: KeySpace, leases: LeaseTable, key: bytes, value: bytes, old_lease: int, lease: int) -> int:
    """Set a key previously attached to `old_lease`; returns the new revision."""
    revision = keys.revision + 1
    record = keys.put(key, value, lease, revision)
    keys.revision = revision
    if lease or old_lease:
        leases.move(record.key, old_lease, lease)
    return revision
