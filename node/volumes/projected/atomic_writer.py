"""A directory whose files are updated atomically.

As in Kubernetes, the files are in a timestamped directory, `..data` points to it, and every visible name is a link
through `..data`. Renaming that one link swaps them all.

Pods get the directory read-only; even so, nothing in it is trusted.
"""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from kybern.api.syntax.file_names import FileName, below
from kybern.linux import open_regular
from node.kept_files import Stamp, stamp
from node.volumes import sub_path
from node.volumes.fs import tree
from node.volumes.interface import VolumeError

DATA = "..data"
_NEW = "..data_tmp"
# Within `sub_path.MAX_DEPTH`.
MAX_DEPTH = 256


@dataclass(frozen=True, slots=True)
class FileEntry:
    """A file's content and its permissions; `uid` and `gid` when it is not root's."""

    data: bytes
    mode: int
    uid: int = -1
    gid: int = -1

    def __repr__(self) -> str:
        return f"FileEntry({len(self.data)} bytes, {self.mode:o})"


def write(root: Path, files: Mapping[str, FileEntry], *, any_mode: bool = False) -> bool:
    """Make `root` hold exactly these files, by relative path; returns whether anything changed.

    With `any_mode`, files stay although their modes have been changed since they were written.

    Raises:
        VolumeError: when a path leads out of the directory.
        OSError: when the disk does not take it.
    """
    for name in files:
        _check(name)
    present = current(root)
    if present is not None and _same(present, files, any_mode=any_mode):
        _link(root, files)
        return False
    fresh = Path(tempfile.mkdtemp(prefix="..", dir=root)).name
    with sub_path.opened(root, fresh) as folder:
        folder.chmod(0o755)
    for name, entry in files.items():
        path = PurePosixPath(fresh, name)
        with sub_path.opened(root, str(path.parent)) as folder:
            _write_file(below(folder, FileName(path.name)), entry)
    pointer = root / _NEW
    pointer.unlink(missing_ok=True)
    pointer.symlink_to(fresh)
    pointer.replace(root / DATA)
    _link(root, files)
    _sweep(root, fresh)
    return True


def repair(root: Path, files: Mapping[str, FileEntry], *, any_mode: bool = False) -> None:
    """As `write`, for files that were written before, but it mends them in place if it can.

    A new directory would take mounts away from running containers: those with a subPath, and those of other volumes
    inside this one. So further files stay too, since they may be mount points.
    """
    if (present := current(root)) is not None:
        with suppress(OSError, VolumeError):
            for name, entry in files.items():
                _mend(root, PurePosixPath(present.name, name), entry, any_mode=any_mode)
            _link(root, files)
            return
    write(root, files, any_mode=any_mode)


def _mend(root: Path, path: PurePosixPath, entry: FileEntry, *, any_mode: bool) -> None:
    with sub_path.opened(root, str(path.parent)) as folder, suppress(FileExistsError):
        _write_file(below(folder, FileName(path.name)), entry)
    with open_regular(root, str(path), os.O_RDWR) as file:
        if file.read(len(entry.data) + 1) != entry.data:
            file.seek(0)
            file.write(entry.data)
            file.truncate()
        if not any_mode:
            os.fchmod(file.fileno(), entry.mode)


def current(root: Path) -> Path | None:
    """The directory that `..data` points to; None before the first write."""
    try:
        name = (root / DATA).readlink()
        is_ours = len(name.parts) == 1 and name.name.startswith("..") and name.name != ".."
        return root / name if is_ours and stat.S_ISDIR((root / name).lstat().st_mode) else None
    except OSError:
        return None


def stamps(root: Path, names: Iterable[str]) -> dict[str, Stamp]:
    """By path, stamps of which one changes when something else changes a file or a link that `write` has made."""
    present = current(root) or root
    return {path: stamp(path) for path in (str(root), str(present), *(f"{present}/{name}" for name in names))}


def _check(name: str) -> None:
    path = PurePosixPath(name)
    if not name or path.is_absolute() or ".." in path.parts or name.startswith(".."):
        raise VolumeError(f"{name!r} is not a path inside the volume")
    if len(path.parts) > MAX_DEPTH:
        raise VolumeError(f"the path {name[:60]!r}... is more than {MAX_DEPTH} directories deep")


def _same(present: Path, files: Mapping[str, FileEntry], *, any_mode: bool) -> bool:
    try:
        with closing(tree.walk(present)) as entries:
            if sum(not entry.is_directory for entry in entries) != len(files):
                return False
        for name, entry in files.items():
            with open_regular(present.parent, str(PurePosixPath(present.name, name))) as file:
                mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
                if (mode != entry.mode and not any_mode) or file.read(len(entry.data) + 1) != entry.data:
                    return False
    except OSError:
        return False
    return True


def _write_file(path: Path, entry: FileEntry) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(entry.data)
        if entry.uid >= 0 or entry.gid >= 0:
            os.fchown(file.fileno(), entry.uid, entry.gid)
        # After the change of owner, which clears some bits; and not subject to the umask.
        os.fchmod(file.fileno(), entry.mode)


def _link(root: Path, files: Mapping[str, FileEntry]) -> None:
    visible_names = {FileName(PurePosixPath(name).parts[0]) for name in files}
    for name in visible_names:
        link = below(root, name)
        # The name may be taken by the mount point of another volume, which hides the key anyway.
        if not os.path.lexists(link):
            link.symlink_to(below(Path(DATA), name))
    for path in root.iterdir():
        if path.is_symlink() and path.name not in visible_names and not path.name.startswith(".."):
            path.unlink()


def _sweep(root: Path, keep: str) -> None:
    for path in root.iterdir():
        if path.name.startswith("..") and path.name not in (DATA, keep) and not path.is_symlink() and path.is_dir():
            tree.remove(path)
