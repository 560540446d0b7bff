"""Compresses what crosses the link between a command and a master. Pure, apart from the use of threads.

A block is one zstd frame that states its size, so a receiver knows what it needs before it unpacks anything. A stream
is a series of blocks, each after its length in four bytes. zstd passes quickly over data that it cannot compress.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable

import zstandard

# The query parameter of a packed upload. A master that does not know it refuses, whereas it would ignore a header.
PARAMETER = "packed"
# The `Content-Encoding` of an answer that is a stream of blocks.
ENCODING = "x-kybern-zstd"
# It is `v5.channel.k8s.io`, in which a message on CHANNEL is a block that holds another message.
PROTOCOL = "v5.zstd.channel.kybern.io"
CHANNEL = 254
# What a block of a stream or of a WebSocket may hold.
MAX_BLOCK_BYTES = 512 << 10

_LEVEL = 3
_LENGTH_BYTES = 4
_MAX_FRAME_OVERHEAD = 4096
_MIN_MESSAGE_BYTES = 512


class PackingError(ValueError):
    """Packed data is damaged, or holds too much."""


def pack(data: bytes | memoryview) -> bytes:
    """One block."""
    return zstandard.compress(data, _LEVEL)


def unpack(block: bytes | memoryview, limit: int = MAX_BLOCK_BYTES) -> bytes:
    """What a block holds, which must be 1 to `limit` bytes. Raises PackingError."""
    try:
        if not 0 < zstandard.frame_content_size(block) <= limit:
            raise PackingError(f"a packed block must state a size of 1 to {limit} bytes")
        return zstandard.ZstdDecompressor().decompress(block, allow_extra_data=False)
    except zstandard.ZstdError as error:
        raise PackingError(f"a packed block is damaged: {error}") from error


async def blocks_of(data: bytes | memoryview) -> bytes:
    """The part of a stream that holds this data."""

    def work() -> bytes:
        view = memoryview(data)
        blocks = (pack(view[at : at + MAX_BLOCK_BYTES]) for at in range(0, len(view), MAX_BLOCK_BYTES))
        return b"".join(part for block in blocks for part in (len(block).to_bytes(_LENGTH_BYTES), block))

    return work() if len(data) < _MIN_MESSAGE_BYTES else await asyncio.to_thread(work)


async def unpacked(stream: AsyncIterable[bytes]) -> AsyncGenerator[bytes, None]:
    """What a stream holds. No block is unpacked before the previous one has been taken. Raises PackingError."""
    # The bytes of a block are copied only if they come in several chunks.
    parts: list[memoryview] = []
    missing, is_length = _LENGTH_BYTES, True
    async for chunk in stream:
        rest = memoryview(chunk)
        while rest:
            parts.append(rest[:missing])
            rest, missing = rest[missing:], missing - len(parts[-1])
            if missing:
                break
            whole, parts = parts[0] if len(parts) == 1 else b"".join(parts), []
            if is_length:
                if not 0 < (missing := int.from_bytes(whole)) <= MAX_BLOCK_BYTES + _MAX_FRAME_OVERHEAD:
                    raise PackingError(f"a packed block is empty, or longer than {MAX_BLOCK_BYTES} bytes")
            else:
                missing = _LENGTH_BYTES
                yield unpack(whole)
            is_length = not is_length
    if parts or not is_length:
        raise PackingError("the packed stream ends within a block")


def pack_message(message: bytes) -> bytes:
    """A message of PROTOCOL, packed if that makes it shorter."""
    if not _MIN_MESSAGE_BYTES <= len(message) <= MAX_BLOCK_BYTES:
        return message
    return min(message, bytes([CHANNEL]) + pack(message), key=len)


def unpack_message(message: bytes) -> bytes:
    """A message of PROTOCOL as `v5.channel.k8s.io` has it. Raises PackingError."""
    return unpack(message[1:]) if message and message[0] == CHANNEL else message
