"""Gives the files of a Mac to the users that its containers run as.

Docker Desktop lets every user of a container use a shared folder as its owner. A node's kernel does not, so a copy
that kept the owner 501 would be closed to an image with `USER 1000`. Under Docker on Linux the owners do count, so the
files of a Linux computer keep theirs.
"""

from __future__ import annotations

import os
import sys
import tarfile
from dataclasses import dataclass

from typing_extensions import override

from kybern.admin.compose.convert.storage.pax_archive import PaxArchive, Records

# macOS numbers its people from 501, in the group `staff`. Linux numbers them from 1000.
_PEOPLE = range(501, 1000)
_STAFF = 20
# Fields of a tar header.
_MODE = slice(100, 108)
_CHECKSUM = slice(148, 156)


def is_from_a_mac(status: os.stat_result) -> bool:
    """Whether a file is a Mac's. A Linux VM on a Mac, such as Lima's, shows those files with the Mac's numbers."""
    return sys.platform == "darwin" or (status.st_uid in _PEOPLE and status.st_gid == _STAFF)


@dataclass(frozen=True)
class Handover:
    """The files of the user `old` go to the user `new`. Pure."""

    old: int
    new: int
    # Whether further users write to the files. Only one can own them.
    is_shared: bool = False

    def of(self, uid: int, mode: int) -> tuple[int, int]:
        """A file's new owner and mode.

        Further users may write only what everybody may read. PostgreSQL and sshd refuse private files that are open.
        """
        if uid != self.old:
            return uid, mode
        is_opened = self.is_shared and mode & 0o204 == 0o204
        return self.new, mode | 0o022 if is_opened else mode


class HandedOverArchive(PaxArchive):
    """An archive whose members get the owners and modes of a `Handover`. Pure."""

    def __init__(self, handover: Handover) -> None:
        super().__init__()
        self._handover = handover

    @override
    def rewritten(self, member: tarfile.TarInfo, listed: Records, block: bytes) -> tuple[Records, bytes]:
        uid, mode = self._handover.of(int(dict(listed).get(b"uid", member.uid)), member.mode)
        header = bytearray(block)
        header[_MODE], header[_CHECKSUM] = b"%07o\0" % mode, b" " * 8
        header[_CHECKSUM] = b"%06o\0 " % sum(header)
        # A record takes precedence over the block's field, and has room for every number.
        return [*(record for record in listed if record[0] != b"uid"), (b"uid", b"%d" % uid)], bytes(header)
