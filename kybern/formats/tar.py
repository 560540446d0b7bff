"""The tar archives that an import takes, as the command and the nodes write them."""

# Below the API's limit for the body of a request.
PIECE_BYTES = 2 << 20
# So many pieces are on their way at once, so that the command, the master and the node work at the same time.
MAX_PIECES_IN_FLIGHT = 3
# GNU tar, writing to its standard output.
PACK = ("tar", "--create", "--format=pax", "--sparse", "--numeric-owner", "--acls", "--xattrs", "--file=-")


def reuse_buffers() -> None:
    """Let this process keep the memory of one piece for the next, which spares a page fault for every 4 kB.

    glibc returns free memory to the kernel when that exceeds twice the largest block that was ever freed.
    """
    bytes(12 * PIECE_BYTES)
