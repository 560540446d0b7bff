"""The tar archives that an import takes, as the command and the nodes write them."""

# Below the API's limit for the body of a request.
PIECE_BYTES = 2 << 20
# GNU tar, writing to its standard output.
PACK = ("tar", "--create", "--format=pax", "--sparse", "--numeric-owner", "--acls", "--xattrs", "--file=-")


def reuse_buffers() -> None:
    """Let this process keep the memory of one piece for the next, which spares a page fault for every 4 kB.

    glibc returns free memory to the kernel when that exceeds twice the largest block that was ever freed.
    """
    bytes(4 * PIECE_BYTES)
