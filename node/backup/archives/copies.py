"""Copies the files of a volume to another directory of this node, with the two tars of an export and an import.

`cp` would need both directories in one mount namespace, where the links of one could lead into the other.
"""

from __future__ import annotations

from kybern.pb.v1 import node_agent_pb2 as pb
from node.backup.archives.packer import Packer
from node.backup.archives.unpacker import Unpacker
from node.volumes.fs.confinement import Confinement

# An archive of a user may not have these attributes, but a copy must keep them, as a backup does. Without those of
# overlayfs, deleted files would come back in the images that a container engine keeps in the volume.
_ATTRIBUTES = (
    "--xattrs-include=trusted.*", "--xattrs-include=security.*",
    "--xattrs-exclude=trusted.kybern.*", "--xattrs-exclude=trusted.SGI_*", "--xattrs-exclude=security.selinux",
)  # fmt: skip


async def copy_files(source: Confinement, target: Confinement) -> None:
    """Fill the empty directory `target`.

    Raises:
        BackupError: when a file cannot be read or written.
    """
    tar = await Unpacker.start(target, target.path, _ATTRIBUTES)

    async def take(response: pb.VolumeResponse) -> None:
        await tar.write(response.archive)

    try:
        await Packer(take).pack(source, source.path, 0, options=_ATTRIBUTES)
        await tar.finish()
    finally:
        await tar.stop()
