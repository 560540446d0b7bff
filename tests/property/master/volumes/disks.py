"""A machine's disk, whose room is taken by the real blocks of its volumes and trash, by images, and by other files."""

import errno
import os
from dataclasses import dataclass
from pathlib import Path

from node.disk.space import Space
from node.runtime.interface import Image
from tests.property.master.volumes.edges import system_call

BLOCK = 4096
# One percent of the small disk is one block. The large disk has room for anything, until somebody fills it.
SMALL = 100 * BLOCK
LARGE = 1 << 40
# The file that gives a database its size.
PAGES = "pages"
_INODES = 1 << 20


@dataclass(frozen=True)
class Transfer:
    """A restore, move or import that writes to the disk. `newest_row` is that of a backup."""

    claim: str
    directory: Path
    began: float
    newest_row: float


class SizedDisk:
    """For the collection of images, it is also the container runtime and the agent's list of its own images."""

    def __init__(self, folder, size):
        self.folder = folder
        self.size = size
        self.other_files = 0
        self.unused_images = list[Image]()
        # The running transfers by the identity of their directory, and the transfer that took room last, if nothing
        # else has since.
        self.transfers = dict[str, Transfer]()
        self.last_growth = None

    @property
    def free(self):
        volumes = bytes_in(self.folder) if self.size == SMALL else 0
        return max(0, self.size - volumes - self.other_files - sum(image.size_bytes for image in self.unused_images))

    def allocate(self, file, size, transfer=None):
        """Make a file this large."""
        with file.open("ab") as opened:
            if (missing := size - opened.tell()) > 0:
                if missing > self.free:
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(file))
                opened.write(bytes(missing))
                self.last_growth = transfer

    def fill_until(self, free_percent, *, image=""):
        """Add an image or other files, so that only so much stays free. Returns whether there was more."""
        if (size := self.free - self.size * free_percent // 100) <= 0:
            return False
        self.last_growth = None
        if image:
            self.unused_images.append(Image(image, (image,), (), size))
        else:
            self.other_files += size
        return True

    async def measure(self, _path):
        await system_call()
        return Space(1, self.free, self.size, _INODES, _INODES)

    async def folder_of_images(self):
        return self.folder.parent

    async def update(self, add=(), remove=()):
        """The images that the agent has pulled."""
        return frozenset(image.id for image in self.unused_images)

    async def images(self):
        return list(self.unused_images)

    async def containers(self, _pod_uid=""):
        return []

    async def remove_image(self, image_id):
        await system_call()
        self.unused_images = [image for image in self.unused_images if image.id != image_id]


def usage_of(folder):
    return bytes_in(folder), 1


def bytes_in(folder):
    """The blocks of the databases in a folder. Records and marks would each take a whole percent."""
    try:
        with os.scandir(folder) as entries:
            return sum(
                entry.stat().st_size if entry.name == PAGES else bytes_in(entry.path)
                for entry in entries
                if entry.name == PAGES or entry.is_dir(follow_symlinks=False)
            )
    except FileNotFoundError:
        return 0
