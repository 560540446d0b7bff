"""Inspects, creates and removes the directories of backups and restores. Everything here blocks, and raises OSError.

A restore or import fills a hidden staging directory beside the volume's path, and renames the result into place. The
directory then gets its identity: a random id that the PersistentVolume records too, and that tells it from any other
directory at that path. It stays marked as unconfirmed until the master has switched the volume to it. Every removal
goes through `Trash`, which decides whether the files are erased or kept for a while.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path

from kybern import atomic_file, presence
from kybern.api.records.replication import is_replicated
from kybern.backups.errors import BackupError
from kybern.formats.trash import Claim, Removal
from node.backup.contents import measure
from node.disk.policy import Hold
from node.volumes import identity
from node.volumes.fs import tree
from node.volumes.trash import Trash


def missing(path: Path, expected: str) -> str:
    """Return why a path does not hold the volume with the `expected` identity, or an empty string if it does."""
    verdict = identity.decide(identity.read(path), recorded=expected, accepted="", used=True, fresh="")
    return verdict.reason if isinstance(verdict, identity.DataLoss) else ""


def has_files(path: Path) -> bool:
    """Return whether a path is a directory that is not empty."""
    return presence.is_dir(path) and not tree.is_empty(path)


def staging_of(path: Path) -> Path:
    """Return the path of the hidden staging directory in which a restore assembles the directory `path`.

    A long name is cut at its start, because the last characters make the name unique.
    """
    return path.with_name(f".{path.name[-200:]}.restoring")


def begin_restore(path: Path) -> Path:
    """Create and return the staging directory for a restore.

    Raises:
        BackupError: when the path is taken.
    """
    if os.path.lexists(path):
        raise BackupError(f"{path} exists already")
    # The parent's mode keeps the host's users out of the volume.
    atomic_file.make_directories(path.parent, mode=0o700)
    staging_of(path).mkdir(mode=0o700)
    return staging_of(path)


def can_rename(folder: Path, path: Path) -> bool:
    """Return whether an entry of `folder` can be renamed to `path`, whose parent need not exist yet."""
    parent = next(parent for parent in path.parents if presence.is_dir(parent))
    # Two mounts of one file system have the same device, and the kernel still refuses to rename between them.
    return not is_replicated(path) and _mount_of(folder) == _mount_of(parent)


def _mount_of(path: Path) -> tuple[int, Path]:
    real = path.resolve()
    return real.stat().st_dev, next((one for one in (real, *real.parents) if tree.is_mount_point(one)), Path("/"))


def make_open(path: Path) -> None:
    """Create a directory that every user may write to, as a new volume is."""
    path.mkdir()
    path.chmod(0o777)


def finish_restore(trash: Trash, path: Path, original: str, new_identity: str, size: int = 0) -> None:
    """Move the restored directory from staging to `path`, and give it a new identity.

    `original` is the directory's path in the snapshot.

    Raises:
        BackupError: when the snapshot has no such directory, or no files although `size` bytes were measured for it.
    """
    restored = restored_in(staging_of(path).resolve(), original, size)
    identity.mark_unconfirmed(path)
    restored.rename(path)
    identity.write(path, new_identity)
    _discard_staging(trash, path)


def restored_in(staging: Path, original: str, size: int) -> Path:
    """Return the path at which restic has restored the directory `original` below `staging`, which is a real path.

    Raises BackupError as `finish_restore` does.
    """
    restored = staging / original.lstrip("/")
    # A link in the snapshot must not lead to a directory of the host.
    if restored == staging or restored.resolve() != restored or not presence.is_dir(restored):
        raise BackupError(f"the backup does not hold the directory {original}")
    if size and not measure(restored).settled_files:
        raise BackupError(f"the backup has no files, although the volume had {size} bytes")
    return restored


def is_unmounted(path: Path) -> bool:
    """Return whether a path is in a replicated file system that is not mounted here."""
    return is_replicated(path) and not presence.is_dir(path.parent)


def remove(
    trash: Trash, path: Path, expected: str, reason: Removal, claim: Claim | None = None, hold: Hold = Hold.NONE
) -> None:
    """Discard a restore's staging directory, and also the directory itself if it has the `expected` identity."""
    if is_unmounted(path):
        raise OSError(errno.ENODEV, "its replicated volume is not mounted here", str(path))
    if not path.is_symlink():
        actual = identity.read(path).identity
        # A directory with a recorded origin is removed too, because an undelete may have died before it could give the
        # directory its identity.
        if (expected and actual == expected) or identity.origin_of(path):
            trash.discard(path, reason, claim, hold)
        elif not actual and presence.is_dir(staging_of(path)):
            # The restore died before it could give the directory its identity.
            trash.discard(path, Removal.UNUSED)
    _discard_staging(trash, path)


def discard_staged(trash: Trash, path: Path, claim: Claim, hold: Hold) -> None:
    """Put the staging directory of a path into the trash, as the files of a deleted claim."""
    staging_of(path).rename(path)
    trash.discard(path, Removal.DELETED, claim, hold)


def _discard_staging(trash: Trash, path: Path) -> None:
    """Discard the staging directory that belongs to a volume's path."""
    trash.discard(staging_of(path), Removal.UNUSED)
