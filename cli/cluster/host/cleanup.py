"""Removes a host's configuration and data, and nothing else that lies in the same folders.

`kybern reset` lists the paths with `data_paths` and `config_paths`, and deletes each with `remove`. A path is deleted
only if its name or its lock file shows that Kybern has created it. Deleting the whole folders could destroy a user's
data: `--dir` and `--data` may name folders that hold other things, administrators keep their own files beside Kybern's,
and disks and shares get mounted below.

The trash is the folder in which a node keeps the files of deleted and replaced volumes for a while. Data that is set
aside there does not expire, because it may be a volume's only or newest copy.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from kybern import command
from kybern.bootstrap.cluster_file import Layout
from kybern.bootstrap.host_files import COPIES_PATTERN
from kybern.formats import snapshots, trash
from kybern.formats.snapshots import BEFORE_UPGRADE
from kybern.linux import mount_points

_UID = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
# Patterns for the names of the files and folders that Kybern creates, one for each parent folder.
_CONFIGURATION = r"(cluster|store|master|node)\.yaml|admin\.kubeconfig|(record|lock-out)\.json"
_PKI = (
    r"(ca|store-ca|admin|master|master-client|store|store-client|node)\.(crt|key)|(service-account|encryption)\.key"
    r"|(alerts|revocations)\.copy|replacement\.json|encryption\.pending"
    # A master without systemd has no cache folder, and keeps this file here.
    r"|usage-history"
)
_RUN = r"kybern-(store|master|node)\.(pid|log|ready)"
# The daemons' data directories, each with the lock file that proves it to be Kybern's. The manual tells users to move a
# store aside as store.old, which holds Secrets too.
_LOCKS = {"store": "lock", "store.old": "lock", "node": "agent.lock"}
_VOLUMES = rf"pvc-{_UID}(_[a-z0-9._-]*)?|\.pvc-{_UID}(_[a-z0-9._-]*)?\.(identity|restoring)"
# This marker file has its own pattern, because its name has only the end of a long directory name.
_UNCONFIRMED = r"\.[a-z0-9._-]+_[0-9a-f]{8}\.unconfirmed"
_TRASH_ENTRY = r"[0-9]{8}-[0-9a-f]{8}"


def config_paths(layout: Layout) -> list[Path]:
    """Return Kybern's files in the configuration folder. `cluster.yaml` is last, as a repeated reset needs it."""
    files = [*_matching(layout.folder / "pki", _PKI), *_matching(layout.folder, f"{_CONFIGURATION}|{COPIES_PATTERN}")]
    return sorted(files, key=lambda path: path.name == "cluster.yaml")


def data_paths(layout: Layout, member: str) -> list[Path]:
    """Return what Kybern has created in the data folder, including the snapshots of the store member `member`."""
    # A daemon creates its lock file before anything else, so a directory without one is not Kybern's.
    paths = [layout.data / name for name, lock in _LOCKS.items() if (layout.data / name / lock).is_file()]
    if member and (backups := layout.data / "store-copies").is_dir():
        paths += [Path(backup.file) for backup in snapshots.list_backups(backups, member)]
        paths += _matching(backups, rf"{re.escape(member)}\.epoch")
    paths += _matching(layout.data / BEFORE_UPGRADE.name, r"[0-9]{8}T[0-9]{6}Z\.snapshot")
    return [*paths, *_matching(layout.data / "run", _RUN), *volume_paths(layout), *_needless_entries(layout)]


def volume_paths(layout: Layout) -> list[Path]:
    """Return the paths among `data_paths` that belong to volumes."""
    return list(_matching(layout.data / "volumes", f"{_VOLUMES}|{_UNCONFIRMED}"))


def trash_folder(layout: Layout) -> Path:
    """Return the path of the volumes' trash in the data folder."""
    return layout.data / "volumes" / trash.FOLDER


def _needless_entries(layout: Layout) -> list[Path]:
    """Return the trash entries that a reset deletes. Data that was set aside may be a last copy, and is kept."""
    kept = {entry.folder for entry in trash.entries_in(trash_folder(layout)) if not entry.is_deleted}
    return [path for path in _matching(trash_folder(layout), _TRASH_ENTRY) if path not in kept]


def remove(path: Path) -> None:
    """Delete a file or a directory tree. A mount point is only emptied.

    Raises:
        OSError: when that fails, or something is mounted below it; then nothing was removed.
    """
    if path.is_symlink() or not path.is_dir():
        path.unlink(missing_ok=True)
        return
    real, points = path.resolve(), mount_points()
    if below := next((point for point in points if real in point.parents), None):
        raise OSError(errno.EBUSY, f"{below} is mounted")
    # Lock files and trash records are deleted last. After an interruption, they identify the folder as Kybern's.
    for entry in sorted(
        path.iterdir(), key=lambda entry: entry.name in (*_LOCKS.values(), trash.RECORD, trash.PURGING)
    ):
        if entry.is_dir() and not entry.is_symlink():
            # rm is used, because a pod can nest folders so deep that shutil.rmtree fails.
            command.run(["rm", "-rf", "--one-file-system", "--", entry], timeout=None)
        else:
            entry.unlink()
    if real not in points:
        path.rmdir()


def prune(folder: Path) -> list[Path]:
    """Delete a folder and Kybern's subfolders in it if they are empty, and return the paths that are left in it."""
    for name in (
        "pki",
        "store",
        "store-copies",
        BEFORE_UPGRADE.name,
        "node",
        "run",
        f"volumes/{trash.FOLDER}",
        "volumes",
        "",
    ):
        with suppress(OSError):
            (folder / name).rmdir()
    return sorted(folder.iterdir()) if folder.is_dir() else []


def _matching(folder: Path, pattern: str) -> Iterator[Path]:
    """Yield the entries of a folder whose whole name matches a pattern. A missing folder has none."""
    # The pattern is extended to the temporary `.new` files that a crash may have left.
    names = re.compile(rf"{pattern}|\.?({pattern})(\.[0-9a-f]{{8}})?\.new")
    with suppress(FileNotFoundError, NotADirectoryError):
        yield from (folder / name for name in sorted(os.listdir(folder)) if names.fullmatch(name))  # noqa: PTH208
