"""Changes the headers of a pax archive as it streams by. The files' contents stay as they are. Pure."""

from __future__ import annotations

import tarfile
from abc import ABC, abstractmethod

_BLOCK = tarfile.BLOCKSIZE
_MAX_HEADER_BYTES = 16 << 20

# The keys and values of an extended header. The map of a sparse file repeats its keys, so this is no dict.
Records = list[tuple[bytes, bytes]]


class PaxArchive(ABC):
    """Finds each member's headers, and lets a subclass replace them."""

    def __init__(self) -> None:
        self._held = b""
        # The number of bytes of the current member's content, with padding, that have not arrived yet.
        self._left = 0
        self._records: Records = []

    @abstractmethod
    def rewritten(self, member: tarfile.TarInfo, listed: Records, block: bytes) -> tuple[Records, bytes]:
        """Return a member's new pax records and header block.

        `listed` are its records, and `member` is `block` parsed.
        """

    def feed(self, data: bytes) -> bytes:
        """Take the next bytes, and return those that are ready. Raises OSError for a damaged archive."""
        rest, ready = memoryview(self._held + data), bytearray()
        try:
            while used := self._step(rest, ready):
                rest = rest[used:]
        except (tarfile.TarError, ValueError) as error:
            raise OSError(f"the archive is damaged: {error}") from error
        self._held = bytes(rest)
        return bytes(ready)

    def _step(self, rest: memoryview, ready: bytearray) -> int:
        """Process some content or one header from `rest`, and return the bytes used, or 0 if more must arrive first."""
        if self._left:
            ready += (content := rest[: self._left])
            self._left -= len(content)
            return len(content)
        if len(block := bytes(rest[:_BLOCK])) < _BLOCK:
            return 0
        if any(block):
            member = tarfile.TarInfo.frombuf(block, "latin-1", "strict")
            if member.type == tarfile.XHDTYPE and 0 <= member.size <= _MAX_HEADER_BYTES:
                if len(rest) < (end := _BLOCK + _padded(member.size)):
                    return 0
                self._records = _decoded(bytes(rest[_BLOCK : _BLOCK + member.size]))
                return end
            records, self._records = self._records, []
            if member.type.isalpha() or (size := int(dict(records).get(b"size", member.size))) < 0:
                raise ValueError(f"{member.name!r} has no header of the pax format")
            self._left = _padded(size) if member.isreg() else 0
            records, block = self.rewritten(member, records, block)
            ready += _encoded(records) if records else b""
        ready += block
        return _BLOCK


def _padded(size: int) -> int:
    return size + -size % _BLOCK


def _decoded(data: bytes) -> Records:
    """Parse pax records. Each is `LENGTH KEY=VALUE` and a line feed, and the length includes its own digits."""
    records = []
    while data:
        start = data.index(b" ") + 1
        if (length := int(data[:start])) <= start:
            raise ValueError("a record is too short")
        key, value = data[start : length - 1].split(b"=", 1)
        records.append((key, value))
        data = data[length:]
    return records


def _encoded(records: Records) -> bytes:
    data = b""
    for text in (b" %b=%b\n" % record for record in records):
        digits = len(str(len(text) + len(str(len(text)))))
        data += b"%d%b" % (len(text) + digits, text)
    header = tarfile.TarInfo("PaxHeader")
    header.type, header.size = tarfile.XHDTYPE, len(data)
    return header.tobuf(tarfile.USTAR_FORMAT) + data.ljust(_padded(len(data)), b"\0")
