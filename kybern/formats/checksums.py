"""The checksums with which an interrupted import or export finds out what it need not send again.

They are GMAC tags, because SHA-256 would take longer than sending the data on many processors. The key is random for
each transfer, so nobody who writes the files can make two pieces look the same.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Iterable

KEY_BYTES = 16
TAG_BYTES = 16
# The tags of so many pieces fit into the body of a request.
MAX_TAGS = 1 << 17


class Checksum:
    """A checksum of the pieces of an archive, in their order. Without `key`, it chooses one."""

    def __init__(self, key: bytes = b"") -> None:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # noqa: PLC0415 - only a transfer needs it

        self.key = key or secrets.token_bytes(KEY_BYTES)
        self._cipher = AESGCM(self.key)
        self._tags = hashlib.sha256()
        # The bytes of the pieces so far.
        self.size = 0

    def tag_of(self, piece: bytes) -> bytes:
        """The checksum of one piece. Nothing is encrypted, so the nonce may repeat."""
        return self._cipher.encrypt(bytes(12), b"", piece)

    def add(self, piece: bytes) -> None:
        """Take the next piece."""
        if piece:
            self._tags.update(self.tag_of(piece))
            self.size += len(piece)

    def digest(self) -> bytes:
        """The checksum of the pieces so far."""
        return self._tags.digest()


def describe(pieces: Iterable[bytes]) -> bytes:
    """What the receiver of an export says about the pieces that it has: a key, and then a tag for each."""
    checksum = Checksum()
    return checksum.key + b"".join(checksum.tag_of(piece) for _, piece in zip(range(MAX_TAGS), pieces, strict=False))


def is_description(data: bytes) -> bool:
    """Whether `describe` may have returned this."""
    return len(data) in range(KEY_BYTES, KEY_BYTES + MAX_TAGS * TAG_BYTES + 1, TAG_BYTES)


class Held:
    """What the sender of an export knows about the pieces that its receiver has, from the result of `describe`."""

    def __init__(self, description: bytes) -> None:
        self._checksum = Checksum(description[:KEY_BYTES]) if is_description(description) else None
        self._tags = memoryview(description)[KEY_BYTES:]
        self._replaced = bytearray(len(self._tags) // TAG_BYTES)

    def must_send(self, number: int, piece: bytes) -> bool:
        """Whether the receiver has other bytes at the place of this piece. If so, it is taken to lose them."""
        if self._checksum is None or number >= len(self._replaced) or self._replaced[number]:
            return True
        self._replaced[number] = self._checksum.tag_of(piece) != self._tags[number * TAG_BYTES :][:TAG_BYTES]
        return bool(self._replaced[number])
