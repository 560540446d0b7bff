"""Keeps the contents of Secrets and ConfigMaps in a file while an export decides what to write.

Helm stores each release in a Secret, so the contents of one namespace can have hundreds of megabytes. No decision of an
export depends on them. Methods block, and raise OSError.
"""

from __future__ import annotations

import os
from typing import IO

import msgspec

from kybern.backups.cluster_state import Stored

PLURALS = ("secrets", "configmaps")
_FIELDS = ("data", "binaryData")


def without_contents(one: Stored) -> Stored:
    """Return an object without its contents, if it is a Secret or a ConfigMap."""
    if one.plural not in PLURALS:
        return one
    return Stored(one.key, {name: value for name, value in one.document.items() if name not in _FIELDS})


class Contents:
    """The contents that were set aside. `file` is empty at first, and open for reading and writing."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        # By an object's key, the offset and the length of its contents.
        self._places: dict[bytes, tuple[int, int]] = {}

    def set_aside(self, one: Stored) -> Stored:
        """Write an object's contents to the file, and return the object without them."""
        if one.plural not in PLURALS:
            return one
        text = msgspec.json.encode({name: one.document[name] for name in _FIELDS if name in one.document})
        self._places[one.key] = self._file.seek(0, os.SEEK_END), len(text)
        self._file.write(text)
        return without_contents(one)

    def whole(self, one: Stored) -> Stored:
        """Return an object with its contents."""
        if one.key not in self._places:
            return one
        offset, length = self._places[one.key]
        self._file.seek(offset)
        return Stored(one.key, one.document | msgspec.json.decode(self._file.read(length)))
