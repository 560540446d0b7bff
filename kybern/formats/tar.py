"""The tar archives that an import takes and an export gives, as the command and the nodes write them."""

import contextlib
import fcntl
import sys

from kybern import linux

# Below the API's limit for the body of a request.
PIECE_BYTES = 2 << 20
# So many pieces are on their way at once, so that the command, the master and the node work at the same time.
MAX_PIECES_IN_FLIGHT = 3
# An interrupted import or export is kept, so that it can continue, if so many bytes have arrived.
MIN_KEPT_BYTES = 8 << 20
# GNU tar, writing to its standard output. Without the two times, which nothing restores, reading the files does not
# change their archive.
PACK = (
    "tar", "--create", "--format=pax", "--sparse", "--numeric-owner", "--acls", "--xattrs", "--file=-",
    "--pax-option=delete=atime,delete=ctime",
)  # fmt: skip
# The extended attributes that a container can read and set itself. The others, such as a volume's identity, are the
# host's.
ATTRIBUTES = ("--xattrs-include=user.*", "--xattrs-include=security.capability")
# GNU tar, reading its standard input. `--ignore-zeros` makes it read all of that.
UNPACK = (
    "tar", "--extract", "--file=-", "--ignore-zeros", "--preserve-permissions", "--numeric-owner", "--acls", "--xattrs",
    *ATTRIBUTES, "--warning=no-timestamp", "--warning=no-unknown-keyword", "--record-size=256K", "--read-full-records",
)  # fmt: skip
# tar itself accepts an archive that is cut off between two files.
END_OF_ARCHIVE = bytes(1024)


def widen(pipe: int) -> None:
    """Let a pipe hold several of tar's records, so that its two ends take turns less often."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            fcntl.fcntl(pipe, linux.F_SETPIPE_SZ, 1 << 20)


def reuse_buffers() -> None:
    """Let this process keep the memory of one piece for the next, which spares a page fault for every 4 kB.

    glibc returns free memory to the kernel when that exceeds twice the largest block that was ever freed.
    """
    bytes(12 * PIECE_BYTES)
