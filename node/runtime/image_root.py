"""Reads an image whose root is a directory of the node. The image is a tenant's, but nothing changes it meanwhile."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from kybern.api.syntax.file_names import FileName, below
from node.runtime.interface import MAX_IMAGE_FILE_BYTES

# As in Linux.
_MAX_LINKS = 40


@dataclass(frozen=True, slots=True)
class MountedImage:
    """Implements `ImageFiles`."""

    root: Path

    async def text(self, path: str) -> str:
        """See `ImageFiles.text`."""
        return await asyncio.to_thread(read_text, self.root, path)

    async def folder(self, path: str) -> Path | None:
        """See `ImageFiles.folder`."""
        return await asyncio.to_thread(find_folder, self.root, path)


def read_text(root: Path, path: str) -> str:
    """See `ImageFiles.text`. Blocks."""
    file = _resolve(root, path)
    if file is None or not file.is_file():
        return ""
    with file.open("rb") as opened:
        data = opened.read(MAX_IMAGE_FILE_BYTES + 1)
    return (data if len(data) <= MAX_IMAGE_FILE_BYTES else data.rpartition(b"\n")[0]).decode(errors="replace")


def find_folder(root: Path, path: str) -> Path | None:
    """See `ImageFiles.folder`. Blocks."""
    folder = _resolve(root, path)
    return folder if folder is not None and folder.is_dir() else None


def _resolve(root: Path, path: str) -> Path | None:
    """A path without links, as a process with this root would find it; None for a loop of links."""
    current, links = root, 0
    names = list(reversed(PurePosixPath(path).parts))
    while names:
        name = names.pop()
        if name.startswith("/"):
            current = root
        elif name == "..":
            current = root if current == root else current.parent
        elif (entry := below(current, FileName(name))).is_symlink():
            if (links := links + 1) > _MAX_LINKS:
                return None
            names += reversed(entry.readlink().parts)
        else:
            current = entry
    return current
