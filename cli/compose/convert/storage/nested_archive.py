"""Moves the members of a pax archive into a folder as it streams by, and notes what Docker will not unpack. Pure."""

from __future__ import annotations

import posixpath
import tarfile
from collections.abc import Iterator

from typing_extensions import override

from cli.compose.convert.storage.pax_archive import PaxArchive, Records
from kybern.formatting import count, printable

_SPARSE_NAME = b"GNU.sparse.name"
_LOST = {b"SCHILY.acl.access": "ACLs", b"SCHILY.acl.default": "ACLs", _SPARSE_NAME: "holes"}


class NestedArchive(PaxArchive):
    """Rewrites a streamed archive so that each member is below `folder`, through a pax record with the new path."""

    def __init__(self, folder: str) -> None:
        super().__init__()
        self._folder = folder.encode()
        # For each feature that Docker drops, such as ACLs, the number of files that have it and the first one's path.
        self._lost: dict[str, tuple[int, bytes]] = {}

    def warnings(self) -> Iterator[str]:
        """Yield a warning for each feature of the archive's files that Docker has dropped."""
        for what, (number, first) in self._lost.items():
            files = f"{count(number, 'file')}, such as {printable(first.decode(errors='replace'))}"
            yield f"Docker drops the {what} of {files}; `kybern volume export` keeps them"

    @override
    def rewritten(self, member: tarfile.TarInfo, listed: Records, block: bytes) -> tuple[Records, bytes]:
        records = {b"path": member.name.encode("latin-1"), **dict(listed)}
        for what in {_LOST[key] for key in records.keys() & _LOST.keys() if records[key]}:
            number, first = self._lost.get(what, (0, records.get(_SPARSE_NAME, records[b"path"])))
            self._lost[what] = number + 1, first
        paths = {b"path", _SPARSE_NAME}
        if member.islnk():
            records.setdefault(b"linkpath", member.linkname.encode("latin-1"))
            paths.add(b"linkpath")
        for key in paths & records.keys():
            records[key] = posixpath.normpath(self._folder + b"/" + records[key])
        return list(records.items()), block
