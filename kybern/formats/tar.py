"""The tar archives that an import takes, as the command and the nodes write them."""

# Below the API's limit for the body of a request.
PIECE_BYTES = 2 << 20
# GNU tar, writing to its standard output.
PACK = ("tar", "--create", "--format=pax", "--sparse", "--numeric-owner", "--acls", "--xattrs", "--file=-")
