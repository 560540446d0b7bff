"""Builds responses that contain keys; large ones are read and encoded in slices."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import BinaryIO, Self

from kybern.linux import memory_file
from kybern.pb.etcd import kv_pb2
from store.mvcc.errors import StoreError
from store.mvcc.outcomes import DeleteOutcome, RangeOutcome
from store.mvcc.ranges import may_be_large
from store.mvcc.records import Record
from store.mvcc.scans import Scan, read_range
from store.server.core import Core, RequestError
from store.server.time_slicing import sliced
from store.server.v3rpc.convert import deletion_head, encode_deleted, encode_kvs, encode_range, range_head

# Keys that are looked at and encoded in one go: about two milliseconds.
_MAX_INLINE_KEYS = 1024
# Records encoded between clock checks; kept small because values can be a megabyte.
_CHUNK_RECORDS = 32
# Bytes that are joined at a time, and the most that one message can have (one read gives no more).
_JOIN_BYTES = 4 * 1024 * 1024
_MAX_RESPONSE_BYTES = 0x7FFF_F000
_TOO_LARGE = StoreError(
    "RESOURCE_EXHAUSTED", "kybern-store: the answer is larger than 2 GiB; ask for less with a limit"
)


async def find(core: Core, request: kv_pb2.RangeRequest) -> RangeOutcome | StoreError:
    """Read keys from this member at one consistent revision."""
    keys = core.machine.keys
    if may_be_large(keys, request, _MAX_INLINE_KEYS):
        return await core.scans.run(lambda: read_range(keys, request))
    return core.machine.range(request)


async def encode(core: Core, outcome: RangeOutcome, header: kv_pb2.ResponseHeader | None = None) -> bytes:
    """A `RangeResponse`, encoded.

    Raises:
        RequestError: when it is larger than a message can be.
    """
    if len(outcome.records) <= _CHUNK_RECORDS:
        return encode_range(outcome, header)

    def encode_chunk(records: Sequence[Record]) -> bytes:
        return encode_kvs(records, keys_only=outcome.keys_only)

    return await _encode(core, range_head(outcome, header), outcome.records, encode_chunk)


async def encode_deletion(core: Core, outcome: DeleteOutcome, header: kv_pb2.ResponseHeader | None = None) -> bytes:
    """A `DeleteRangeResponse`, encoded.

    Raises:
        RequestError: when it is larger than a message can be; the keys are still deleted.
    """
    head = deletion_head(outcome, header)
    if len(outcome.previous) <= _CHUNK_RECORDS:
        return head + encode_deleted(outcome.previous)
    return await _encode(core, head, outcome.previous, encode_deleted)


async def _encode(
    core: Core, head: bytes, records: Sequence[Record], encode_chunk: Callable[[Sequence[Record]], bytes]
) -> bytes:
    with _Joiner() as joiner:
        scan = _encode_chunks(head, records, encode_chunk, joiner)
        await (sliced(scan) if len(records) <= _MAX_INLINE_KEYS else core.scans.run(lambda: scan))
        return await joiner.joined()


def _encode_chunks(
    head: bytes, records: Sequence[Record], encode_chunk: Callable[[Sequence[Record]], bytes], joiner: _Joiner
) -> Scan[None]:
    joiner.add(head)
    for at in range(0, len(records), _CHUNK_RECORDS):
        joiner.add(encode_chunk(records[at : at + _CHUNK_RECORDS]))
        yield


class _Joiner:
    """Concatenates parts. Large ones go through the kernel, which copies without holding the GIL."""

    def __init__(self) -> None:
        self._parts: list[bytes] = []
        self._size = self._written = 0
        self._file: BinaryIO | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._file is not None:
            self._file.close()

    def add(self, part: bytes) -> None:
        """Add a part.

        Raises:
            RequestError: when all together are larger than a message can be.
        """
        self._parts.append(part)
        self._size += len(part)
        if self._size > _MAX_RESPONSE_BYTES:
            raise RequestError(_TOO_LARGE)
        if self._size - self._written >= _JOIN_BYTES:
            if self._file is None:
                self._file = memory_file("kybern-range")
            self._file.write(self._rest())

    async def joined(self) -> bytes:
        """All parts as one."""
        file = self._file
        if file is None:
            return self._rest()
        file.write(self._rest())
        return await asyncio.to_thread(self._read_back, file)

    def _read_back(self, file: BinaryIO) -> bytes:
        with file:
            file.seek(0)
            return file.read(self._size)

    def _rest(self) -> bytes:
        rest = b"".join(self._parts)
        self._parts.clear()
        self._written = self._size
        return rest
