"""Reads the files and folders of this computer that a project mounts. Functions block, and raise OSError."""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import stat
import subprocess
import tarfile
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path, PurePosixPath

from kybern.api.records.compose.docker_extras import FileAttributes
from kybern.formats.tar import PIECE_BYTES

# The limits of a read-only copy, which each deploy reads whole. Anything larger counts as data, and is copied once.
MAX_TREE_BYTES = 256 << 20
MAX_TREE_ENTRIES = 50_000
# Rootless Docker maps the users in containers, other than root, to ids from this number on.
FIRST_SUBORDINATE_ID = 100_000
# File names that people commit to keep an otherwise empty folder in git.
_PLACEHOLDERS = (".git", ".keep", ".empty", ".placeholder", "readme")
_LITTER = ("__pycache__", ".DS_Store")
_STATE_ENDINGS = (".db", ".sqlite", ".sqlite3", ".log", "acme.json")
# Plain sudo changes `~`, and with it the cluster and the Docker engine that are used. The variables are named one by
# one, because sudo-rs keeps no others.
SUDO_ADVICE = (
    "Run this with `sudo --preserve-env=HOME,KUBECONFIG,DOCKER_HOST,DOCKER_CONTEXT`, "
    "and add the variables that the file uses"
)
_SQLITE_HEADER = b"SQLite format 3\0"


@dataclass(frozen=True)
class Tree:
    """A listing of a mounted file or folder of configuration or code. The keys of `entries` are relative to `root`."""

    root: Path
    entries: Mapping[str, os.stat_result]
    # The paths in the tree at which something else is mounted, each with whether that is a file. The copy must contain
    # them, because a runtime cannot create mount points in a read-only mount.
    mount_points: Mapping[str, bool]
    # The modes and owners of some entries. In a copy, all others belong to root and have the mode of `mode_of`.
    attributes: Mapping[str, FileAttributes] = field(default_factory=dict)

    @property
    def path(self) -> Path:
        """The path of the mounted file or folder itself."""
        return self.root if "." in self.entries else self.root / min(self.entries)

    @property
    def files(self) -> dict[str, os.stat_result]:
        """The entries that are regular files."""
        return {name: status for name, status in self.entries.items() if stat.S_ISREG(status.st_mode)}

    @property
    def size(self) -> int:
        """The total size of the files, in bytes."""
        return sum(status.st_size for status in self.files.values())

    @property
    def is_private(self) -> bool:
        """Whether the tree may hold secrets: it has an entry that is not world-readable, or a `.env` file."""
        return any(name.endswith(".env") or not status.st_mode & stat.S_IROTH for name, status in self.entries.items())

    @cached_property
    def digest(self) -> str:
        """A short digest of the names, contents and executable bits.

        Times and owners vary by checkout, and are left out.
        """
        digest = hashlib.sha256(ascii(sorted(self.mount_points.items())).encode())
        for name, status in self.entries.items():
            content = str((self.root / name).readlink()) if stat.S_ISLNK(status.st_mode) else ""
            if stat.S_ISREG(status.st_mode):
                with (self.root / name).open("rb") as file:
                    content = hashlib.file_digest(file, "sha256").hexdigest()
            digest.update(ascii((name, stat.S_IFMT(status.st_mode), mode_of(status), content)).encode())
        return digest.hexdigest()[:10]

    def archive(self) -> Iterator[bytes]:
        """Yield the tree as a tar archive, in chunks of any size."""
        for name, status in self.entries.items():
            if stat.S_ISREG(status.st_mode):
                yield from self._archived_file(name, status)
            elif stat.S_ISDIR(status.st_mode):
                yield self._header(name, tarfile.DIRTYPE, status)
            else:
                yield self._header(name, tarfile.SYMTYPE, status, str((self.root / name).readlink()))
        for name, is_file in self.mount_points.items():
            point = tarfile.TarInfo(name)
            point.type = tarfile.REGTYPE if is_file else tarfile.DIRTYPE
            yield point.tobuf()
        yield bytes(2 * tarfile.BLOCKSIZE)

    def _archived_file(self, name: str, status: os.stat_result) -> Iterator[bytes]:
        yield self._header(name, tarfile.REGTYPE, status)
        with (self.root / name).open("rb") as file:
            yield from iter(lambda: file.read(PIECE_BYTES), b"")
            if (file.tell(), os.fstat(file.fileno()).st_mtime_ns) != (status.st_size, status.st_mtime_ns):
                raise OSError(errno.EBUSY, "It has changed during the apply", file.name)
        yield bytes(-status.st_size % tarfile.BLOCKSIZE)

    def _header(self, name: str, kind: bytes, status: os.stat_result, link: str = "") -> bytes:
        header, attributes = tarfile.TarInfo(name), self.attributes.get(name) or FileAttributes(mode_of(status))
        header.type, header.mtime, header.linkname = kind, int(status.st_mtime), link
        header.mode, header.uid, header.gid = attributes.mode, attributes.owner.uid, attributes.owner.gid
        header.size = status.st_size if kind == tarfile.REGTYPE else 0
        return header.tobuf()


def mode_of(status: os.stat_result) -> int:
    """Return the mode that a file would have in a checkout with the umask 022."""
    return 0o755 if status.st_mode & stat.S_IXUSR else 0o644


def read_tree(path: Path, mount_points: Mapping[str, bool]) -> Tree | None:
    """List a file, or a folder without `.git` and what `mount_points` hide. Returns None if it is too large."""
    if path.is_file():
        return Tree(path.parent, {path.name: path.stat()}, {}) if path.stat().st_size <= MAX_TREE_BYTES else None
    entries = {".": path.stat()}
    size = 0
    for name, own in walk(path, {".git", *mount_points}):
        # Follow a link to a file at the top of the folder. Such links often lead outside it, as to a certificate.
        follow = stat.S_ISLNK(own.st_mode) and "/" not in name and (path / name).is_file()
        status = (path / name).stat() if follow else own
        if stat.S_IFMT(status.st_mode) in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK):
            entries[name] = status
            size += status.st_size
        if size > MAX_TREE_BYTES or len(entries) > MAX_TREE_ENTRIES:
            return None
    return Tree(path, dict(sorted(entries.items())), mount_points)


def walk(root: Path, excluded: Collection[str] = ()) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the relative path and status of everything below a folder, without following links."""
    pending = [""]
    while pending:
        prefix = pending.pop()
        with os.scandir(root / prefix) as listing:
            for entry in listing:
                if (name := prefix + entry.name) not in excluded:
                    yield name, entry.stat(follow_symlinks=False)
                    if entry.is_dir(follow_symlinks=False):
                        pending.append(f"{name}/")


def readable_size(path: Path) -> int:
    """Return the size of a file or folder in bytes, without holes. Raises OSError if any file is unreadable."""
    size = 0
    for name, status in walk(path) if path.is_dir() else [("", path.stat())]:
        if stat.S_ISREG(status.st_mode):
            if not os.access(path / name, os.R_OK):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path / name))
            size += min(status.st_size, status.st_blocks * 512)
    return size


def has_subordinate_owner(path: Path) -> bool:
    """Return whether a path, or anything readable below it, is owned by a user of a rootless engine's containers."""

    def is_subordinate(status: os.stat_result) -> bool:
        # Exclude the present user, who may have such a high id from a directory service such as LDAP.
        return status.st_uid >= FIRST_SUBORDINATE_ID and status.st_uid != os.getuid()

    with contextlib.suppress(OSError):
        return is_subordinate(path.stat()) or any(is_subordinate(status) for _, status in walk(path))
    return False


def has_content(path: Path) -> bool:
    """Return whether a path has real content, rather than nothing or placeholders such as `.gitkeep`."""
    if path.is_dir():
        return any(not is_placeholder(entry.name) or entry.is_dir() for entry in path.iterdir())
    return path.exists() and path.stat().st_size > 0


def is_placeholder(path: str) -> bool:
    """Return whether a file's name suggests that it only keeps its folder in git."""
    return PurePosixPath(path).name.lower().startswith(_PLACEHOLDERS)


def is_state_file(path: Path) -> bool:
    """Return whether a file looks like one that a service writes to, such as a database, rather than configuration."""
    # Check the name first, because the file may be readable only to a rootless engine's containers.
    if path.name.endswith(_STATE_ENDINGS):
        return True
    with path.open("rb") as file:
        return file.read(len(_SQLITE_HEADER)) == _SQLITE_HEADER


def is_committed(folder: Path) -> bool:
    """Return whether a folder has files and git tracks all of them, which means that no service has written there."""
    return not all(map(is_placeholder, tracked_files(folder))) and is_as_checked_out(folder)


def is_as_checked_out(folder: Path) -> bool:
    """Return whether a folder is in a git checkout, and has no files that git does not track."""
    others = list_git_files(folder, "--others", "--directory", "--no-empty-directory")
    return others is not None and all(PurePosixPath(path).name in _LITTER for path in others)


def expects_ignored_files(folder: Path) -> bool:
    """Return whether git is told to ignore files in a folder, by a .gitignore in it or a rule above that names it."""
    for parent in (folder, *folder.parents):
        prefix = "" if parent == folder else f"{folder.relative_to(parent)}/"
        if (file := parent / ".gitignore").is_file():
            rules = (line.strip().strip("/") + "/" for line in file.read_text("utf-8-sig", "replace").splitlines())
            named = (rule for rule in rules if rule.startswith(prefix) and not rule.startswith(("#", "!", "/")))
            if any(PurePosixPath(rule).name not in _LITTER for rule in named):
                return True
        if (parent / ".git").exists():
            break
    return False


def tracked_files(folder: Path) -> set[str]:
    """Return the paths below a folder that git tracks. The result is empty if git cannot tell."""
    return set(list_git_files(folder) or ())


def list_git_files(folder: Path, *options: str) -> list[str] | None:
    """Return the paths that `git ls-files` prints, or None if git fails."""
    # Turn off `core.fsmonitor`, with which a repository's settings could make git run any program.
    command = ["git", "-c", "core.fsmonitor=", "ls-files", "-z", *options]
    try:
        done = subprocess.run(command, cwd=folder, capture_output=True, check=False)
    except OSError:
        return None
    if done.returncode or done.stderr:
        return None
    return [os.fsdecode(name) for name in done.stdout.split(b"\0") if name]
