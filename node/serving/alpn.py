"""Reads the application protocols that a TLS ClientHello offers (RFC 8446, RFC 7301). Pure."""

from __future__ import annotations

from collections.abc import Iterator

_ALPN = b"\x00\x10"
# Message type and length, legacy version, random.
_FIXED = 4 + 2 + 32


def offered(hello: bytes) -> list[bytes]:
    """The protocols in a handshake message; none when it names none or is malformed."""
    rest = hello[_FIXED:]
    # Session id, cipher suites, compression methods.
    for width in (1, 2, 1):
        _, rest = _vector(rest, width)
    extensions, _ = _vector(rest, 2)
    while extensions:
        kind = extensions[:2]
        body, extensions = _vector(extensions[2:], 2)
        if kind == _ALPN:
            return list(_names(_vector(body, 2)[0]))
    return []


def _names(rest: bytes) -> Iterator[bytes]:
    while rest:
        name, rest = _vector(rest, 1)
        yield name


def _vector(data: bytes, width: int) -> tuple[bytes, bytes]:
    """A value that is prefixed with its length, and what follows it."""
    end = width + int.from_bytes(data[:width])
    return data[width:end], data[end:]
