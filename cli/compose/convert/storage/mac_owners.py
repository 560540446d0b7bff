"""Changes the owner of files copied from a Mac to the user that the service's container runs as.

Docker Desktop lets every user of a container use a shared folder as its owner. A node's kernel does not, so a copy that
kept the owner 501 would be closed to an image with `USER 1000`. Under Docker on Linux the owners do count, so the files
of a Linux computer keep theirs.
"""

from __future__ import annotations

import os
import sys
import tarfile
from dataclasses import dataclass

from typing_extensions import override

from cli.compose.convert.storage.pax_archive import PaxArchive, Records

# On macOS, user ids start at 501, and users are in the group `staff`. On Linux they start at 1000.
_PEOPLE = range(501, 1000)
_STAFF = 20
# Fields of a tar header.
_MODE = slice(100, 108)
_CHECKSUM = slice(148, 156)


def is_from_a_mac(status: os.stat_result) -> bool:
    """Return whether a file comes from a Mac. A Linux VM on a Mac, such as Lima's, shows it with the Mac's ids."""
    return sys.platform == "darwin" or (status.st_uid in _PEOPLE and status.st_gid == _STAFF)


@dataclass(frozen=True)
class Handover:
    """A change of ownership: the files of the uid `old` are given to the uid `new`. Pure."""

    old: int
    new: int
    # Whether containers with other users write to the files too, although only one user can own them.
    is_shared: bool = False

    def of(self, uid: int, mode: int) -> tuple[int, int]:
        """Return the new owner and mode of a file.

        A shared file becomes writable for all only if its owner can write it and everybody can read it already. Private
        files stay private, because PostgreSQL and sshd refuse them otherwise.
        """
        if uid != self.old:
            return uid, mode
        is_opened = self.is_shared and mode & 0o204 == 0o204
        return self.new, mode | 0o022 if is_opened else mode


class HandedOverArchive(PaxArchive):
    """Rewrites a streamed archive so that its members get the owners and modes of a `Handover`. Pure."""

    def __init__(self, handover: Handover) -> None:
        super().__init__()
        self._handover = handover

    @override
    def rewritten(self, member: tarfile.TarInfo, listed: Records, block: bytes) -> tuple[Records, bytes]:
        uid, mode = self._handover.of(int(dict(listed).get(b"uid", member.uid)), member.mode)
        header = bytearray(block)
        header[_MODE], header[_CHECKSUM] = b"%07o\0" % mode, b" " * 8
        header[_CHECKSUM] = b"%06o\0 " % sum(header)
        # Put the uid into a pax record, which overrides the header's field and can hold any number.
        return [*(record for record in listed if record[0] != b"uid"), (b"uid", b"%d" % uid)], bytes(header)
