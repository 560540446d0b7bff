"""Lists, writes and deletes single files of a volume that pods may be using. All here blocks, and raises OSError.

`kybern compose up` uses these steps to bring a claim up to date with a small project folder. An uploaded file is
collected under the name `INCOMING`, and is renamed once it is complete, so pods never see a part of it.

`root` is a descriptor of the volume's directory in a `Confinement`, where the kernel follows none of the symbolic links
and opens none of the device nodes that a pod has put there.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import PurePosixPath

from kybern.backups.errors import BackupError
from kybern.formats import small_folders
from kybern.formats.small_folders import INCOMING, digest, opened
from kybern.pb.v1 import node_agent_pb2 as pb


def digests(root: int) -> dict[str, str]:
    """Return the digest of each file in the volume, by its path."""
    return {path: digest(root, path, status.st_size) for path, status in small_folders.files_in(root).items()}


def write(root: int, file: pb.VolumeFile, piece: pb.ArchivePiece) -> None:
    """Write one piece of an uploaded file. After the last piece, verify the file and rename it into place.

    A file without a digest is deleted instead.

    Raises:
        BackupError: when the path is not valid, pieces are missing, or the file to be replaced has changed.
    """
    if not small_folders.is_valid(file.path) or piece.offset + len(piece.data) > small_folders.MAX_BYTES:
        raise BackupError(f"{file.path!r} is not a path within the volume, or the file is too large")
    if not file.digest:
        _require_unchanged(root, file)
        with suppress(FileNotFoundError):
            os.unlink(file.path, dir_fd=root)
            _sync_parents(root, file)
        return
    if not piece.offset:
        with suppress(FileNotFoundError):
            os.unlink(INCOMING, dir_fd=root)
    with opened(root, INCOMING, os.O_WRONLY | (0 if piece.offset else os.O_CREAT | os.O_EXCL)) as incoming:
        os.pwrite(incoming, piece.data, piece.offset)
        if not piece.last:
            return
        if digest(root, INCOMING) != file.digest:
            raise BackupError(f"{file.path} has changed while it was sent")
        _set_owner_and_mode(root, incoming, file)
        os.fsync(incoming)
    _make_parents(root, file)
    _require_unchanged(root, file)
    os.rename(INCOMING, file.path, src_dir_fd=root, dst_dir_fd=root)
    _sync_parents(root, file)


def _require_unchanged(root: int, file: pb.VolumeFile) -> None:
    if digest(root, file.path) not in (file.replaces, file.digest):
        raise BackupError(f"{file.path} has changed in the volume meanwhile")


def _sync_parents(root: int, file: pb.VolumeFile) -> None:
    for parent in PurePosixPath(file.path).parents:
        with opened(root, str(parent), os.O_DIRECTORY) as directory:
            os.fsync(directory)


def _set_owner_and_mode(root: int, incoming: int, file: pb.VolumeFile) -> None:
    """Give an uploaded file the owner and mode of the file that it replaces, or else the requested ones.

    A service may have taken ownership of the earlier version, and must be able to read the new version too.
    """
    uid, gid, mode = file.uid, file.gid, file.mode
    with suppress(FileNotFoundError):
        status = os.lstat(file.path, dir_fd=root)
        uid, gid, mode = status.st_uid, status.st_gid, status.st_mode
    os.fchown(incoming, uid, gid)
    os.fchmod(incoming, mode & 0o777)


def _make_parents(root: int, file: pb.VolumeFile) -> None:
    """Create a file's missing parent folders, each with the owner and the mode of the folder that contains it."""
    for parent in reversed(PurePosixPath(file.path).parents[:-1]):
        with suppress(FileExistsError):
            os.mkdir(parent, 0o700, dir_fd=root)
            outer = os.lstat(parent.parent, dir_fd=root)
            with opened(root, str(parent), os.O_DIRECTORY) as directory:
                os.fchown(directory, outer.st_uid, outer.st_gid)
                os.fchmod(directory, stat.S_IMODE(outer.st_mode))
