"""Hashes a password as crypt(3) does for `$6$`, with SHA-512 and its default of 5,000 rounds. Pure.

Python 3.13 has no module `crypt`, and macOS lacks this method.
"""

from __future__ import annotations

import functools
import hashlib

_DIGITS = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_ROUNDS = 5000
MAX_SALT_LENGTH = 16


# A deploy converts its project several times, and each hash takes some milliseconds.
@functools.cache
def hashed(password: str, salt: str) -> str:
    """Return `$6$SALT$HASH`. The salt has up to `MAX_SALT_LENGTH` letters, digits, dots and slashes."""
    key, spice = password.encode(), salt.encode()
    alternate = _sum(key, spice, key)
    bits = (alternate if bit == "1" else key for bit in reversed(f"{len(key):b}" if key else ""))
    digest = _sum(key, spice, _stretched(alternate, len(key)), *bits)
    key, spice = _stretched(_sum(key * len(key)), len(key)), _sum(spice * (16 + digest[0]))[: len(spice)]
    for number in range(_ROUNDS):
        first, last = (key, digest) if number % 2 else (digest, key)
        digest = _sum(first, spice if number % 3 else b"", key if number % 7 else b"", last)
    # The bytes are written in groups of three that lie 21 apart, and each group is rotated by its number.
    groups = [bytes(digest[n + 21 * ((n + place) % 3)] for place in range(3)) for n in range(21)]
    numbers = ((int.from_bytes(group), len(group) + 1) for group in (*groups, digest[63:]))
    return f"$6${salt}$" + "".join(_DIGITS[value >> 6 * n & 63] for value, length in numbers for n in range(length))


def _sum(*parts: bytes) -> bytes:
    return hashlib.sha512(b"".join(parts)).digest()


def _stretched(digest: bytes, length: int) -> bytes:
    return (digest * (length // len(digest) + 1))[:length]
