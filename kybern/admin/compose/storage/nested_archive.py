"""Moves the members of a pax archive into a folder as it streams by, and notes what Docker will not unpack. Pure."""

from __future__ import annotations

import posixpath
import tarfile
from collections.abc import Iterator

from kybern.formatting import count, printable

_BLOCK = tarfile.BLOCKSIZE
_MAX_HEADER_BYTES = 16 << 20
_SPARSE_NAME = b"GNU.sparse.name"
_LOST = {b"SCHILY.acl.access": "ACLs", b"SCHILY.acl.default": "ACLs", _SPARSE_NAME: "holes"}


class NestedArchive:
    """Each member gets an extended header with its new path. All other bytes stay as they are."""

    def __init__(self, folder: str) -> None:
        self._folder = folder.encode()
        self._held = b""
        # The bytes that are still to come of the present member's content.
        self._left = 0
        self._records: dict[bytes, bytes] = {}
        # By what is lost, the number of such files and the first of them.
        self._lost: dict[str, tuple[int, bytes]] = {}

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

    def warnings(self) -> Iterator[str]:
        """What the files will lack."""
        for what, (number, first) in self._lost.items():
            files = f"{count(number, 'file')}, such as {printable(first.decode(errors='replace'))}"
            yield f"Docker drops the {what} of {files}; `kybern volume export` keeps them"

    def _step(self, rest: memoryview, ready: bytearray) -> int:
        """Take content or one header, and return its length; 0 if more must arrive first."""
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
            ready += self._new_header(member)
        ready += block
        return _BLOCK

    def _new_header(self, member: tarfile.TarInfo) -> bytes:
        records, self._records = {b"path": member.name.encode("latin-1"), **self._records}, {}
        if member.type.isalpha() or (size := int(records.get(b"size", member.size))) < 0:
            raise ValueError(f"{member.name!r} has no header of the pax format")
        self._left = _padded(size) if member.isreg() else 0
        for what in {_LOST[key] for key in records.keys() & _LOST.keys() if records[key]}:
            number, first = self._lost.get(what, (0, records.get(_SPARSE_NAME, records[b"path"])))
            self._lost[what] = number + 1, first
        paths = {b"path", _SPARSE_NAME}
        if member.islnk():
            records.setdefault(b"linkpath", member.linkname.encode("latin-1"))
            paths.add(b"linkpath")
        for key in paths & records.keys():
            records[key] = posixpath.normpath(self._folder + b"/" + records[key])
        return _encoded(records)


def _padded(size: int) -> int:
    return size + -size % _BLOCK


def _decoded(data: bytes) -> dict[bytes, bytes]:
    """A record is `LENGTH KEY=VALUE` and a line feed. The length counts its own digits too."""
    records = {}
    while data:
        start = data.index(b" ") + 1
        if (length := int(data[:start])) <= start:
            raise ValueError("a record is too short")
        key, value = data[start : length - 1].split(b"=", 1)
        records[key], data = value, data[length:]
    return records


def _encoded(records: dict[bytes, bytes]) -> bytes:
    data = b""
    for text in (b" %b=%b\n" % record for record in records.items()):
        digits = len(str(len(text) + len(str(len(text)))))
        data += b"%d%b" % (len(text) + digits, text)
    header = tarfile.TarInfo("PaxHeader")
    header.type, header.size = tarfile.XHDTYPE, len(data)
    return header.tobuf(tarfile.USTAR_FORMAT) + data.ljust(_padded(len(data)), b"\0")
