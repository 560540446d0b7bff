"""The targets of an export on this computer: a tar file or a folder.

Both are written in a private folder beside their path, and are moved to that path only when they are complete and
synced. So a file at the path is never a partial export. An interrupted export leaves the received part in the private
folder, and the next export to the same path continues from it. Methods block, and raise OSError and UserError.
"""

from __future__ import annotations

import abc
import contextlib
import errno
import hashlib
import os
import shutil
import stat
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from typing_extensions import override

from cli.data.volumes import partial
from cli.data.volumes.archives import find_tar
from kybern.errors import UserError
from kybern.formats import checksums
from kybern.formats.tar import PIECE_BYTES, UNPACK, widen
from kybern.formatting import printable

PARTIAL = partial.PARTIAL
SEGMENT_BYTES = 32 * PIECE_BYTES
_COMPRESSED = (".tgz", ".gz", ".bz2", ".xz", ".zst", ".zip")
_NO_LINKS = (errno.EPERM, errno.ENOTSUP, errno.ENOSYS)


class Target(Protocol):
    """The interface for writing an exported tar archive. Its `str` is its name in messages."""

    def begin(self) -> None:
        """Start a new archive, and discard an unfinished one."""
        ...

    def write(self, data: bytes) -> None:
        """Append bytes to the archive."""
        ...

    def finish(self) -> Sequence[str]:
        """Make the complete archive permanent, and return warnings."""
        ...

    def close(self) -> None:
        """Release the target, and clean up after an unfinished archive."""
        ...


def at(path: Path) -> Resumable:
    """Return the target for a path: a tar file if it ends in .tar, or else a folder. Raises UserError if unusable."""
    if str(path) == "-" or path.suffix in _COMPRESSED:
        raise UserError(f"{path}: an export is a folder, or a plain tar file whose name ends in .tar")
    check_new(path)
    return TarFile(path) if path.suffix == ".tar" else Spooled(Folder(path), path)


def check_new(path: Path) -> None:
    """Raise UserError unless a path is free, and in a folder that exists."""
    if os.path.lexists(path):
        raise UserError(f"{path} exists, and an export overwrites nothing", "name a new path")
    if not path.absolute().parent.is_dir():
        raise UserError(f"the folder {path.parent} does not exist")


def remove_tree(path: Path) -> None:
    """Remove a folder of this user, even if its modes forbid that. What cannot be removed stays."""
    for folder, inner, _ in os.walk(path):
        for name in inner:
            if not (below := Path(folder, name)).is_symlink():
                with contextlib.suppress(OSError):
                    below.chmod(0o700)
    shutil.rmtree(path, ignore_errors=True)


def sync(path: Path) -> None:
    """Sync a file, or the entries of a folder, to the disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class Pipe:
    """A child process, such as tar, that reads an archive on its standard input."""

    def __init__(self, command: Sequence[str]) -> None:
        self._said = tempfile.TemporaryFile()  # noqa: SIM115
        # TAR_OPTIONS is removed, because it could let tar write outside its folder.
        environment = {name: value for name, value in os.environ.items() if name != "TAR_OPTIONS"}
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=self._said, stderr=self._said, env=environment
        )
        if self._process.stdin is not None:
            widen(self._process.stdin.fileno())

    def write(self, data: bytes) -> None:
        """Give the program the next bytes."""
        with contextlib.suppress(BrokenPipeError):
            if self._process.stdin is not None:
                self._process.stdin.write(data)
                return
        self.finish()
        # The program has exited. That is fine if only the zero padding after the archive's end was left.
        if data.strip(b"\0"):
            raise OSError("it has ended before the archive has")

    def finish(self) -> list[str]:
        """Wait for the program, and return its first lines of output. Raise OSError with them if it has failed."""
        self._end_input()
        code = self._process.wait()
        lines = os.pread(self._said.fileno(), 1000, 0).decode(errors="replace").splitlines()[:3]
        if code != 0:
            raise OSError("; ".join(lines) or f"exit code {code}")
        return list(map(printable, lines))

    def close(self) -> None:
        """End the program, if it still runs."""
        self._process.kill()
        self._end_input()
        self._process.wait()
        self._said.close()

    def _end_input(self) -> None:
        if self._process.stdin is not None:
            with contextlib.suppress(BrokenPipeError):
                self._process.stdin.close()
            self._process.stdin = None


class Resumable(abc.ABC):
    """A `Target` that keeps the archive on the disk as it arrives, so that an export can continue with it."""

    def __init__(self, path: Path, segment: int | None = None) -> None:
        self.path = path
        self._segment = segment
        self._partial: partial.Partial | None = None
        self._offset = 0
        # Whether `close` keeps the received part of the archive for the next export.
        self.keeps = True
        # After `close`, the folder with the kept part, if there is one.
        self.kept: Path | None = None

    @override
    def __str__(self) -> str:
        return str(self.path)

    @property
    def _archive(self) -> partial.Partial:
        self._partial = self._partial or partial.Partial(self.path, self._segment)
        return self._partial

    def held(self) -> bytes:
        """Return the checksums of the pieces that an interrupted export has left, or empty bytes if there are none."""
        return checksums.describe(self._archive.pieces()) if self._archive.size else b""

    def begin(self) -> None:
        """Start at offset 0. The pieces of an earlier archive stay until overwritten, so they can be reused."""
        self._offset = 0

    def write(self, data: bytes) -> None:
        """Append bytes to the archive on the disk."""
        try:
            self._archive.write(self._offset, data)
        except OSError:
            # The disk may be full, so the partial archive is deleted on `close` to free the space.
            self.keeps = False
            raise
        self._offset += len(data)

    def reuse(self, size: int) -> bytes:
        """Accept the piece that is already on the disk at the current offset, and return it."""
        if len(piece := self._archive.read(self._offset, min(size, PIECE_BYTES))) != size:
            raise OSError(f"{self._archive.folder} has lost a part of the archive")
        self._offset += size
        return piece

    @abc.abstractmethod
    def finish(self) -> Sequence[str]:
        """Make the complete archive permanent, and return warnings."""

    def close(self) -> None:
        """Close the partial archive, and delete it unless it is worth keeping for the next export."""
        archive, self._partial = self._partial, None
        if archive is not None and archive.close(keep=self.keeps):
            self.kept = archive.folder


class TarFile(Resumable):
    """A tar file that only its owner can read. With `hashed`, its SHA-256 is computed on the way."""

    def __init__(self, path: Path, *, hashed: bool = False) -> None:
        super().__init__(path)
        self._hashed = hashed
        self.digest = hashlib.sha256()

    @override
    def begin(self) -> None:
        super().begin()
        self.digest = hashlib.sha256()

    @override
    def write(self, data: bytes) -> None:
        super().write(data)
        if self._hashed:
            self.digest.update(data)

    @override
    def reuse(self, size: int) -> bytes:
        piece = super().reuse(size)
        if self._hashed:
            self.digest.update(piece)
        return piece

    @override
    def finish(self) -> Sequence[str]:
        self.keeps = False
        file = self._archive.complete(self._offset)
        check_new(self.path)
        try:
            # A hard link fails if the path exists, whereas a rename would overwrite a file that has just appeared
            # there.
            self.path.hardlink_to(file)
        except OSError as error:
            if error.errno not in _NO_LINKS:
                raise
            file.rename(self.path)
        sync(self.path.parent)
        return ()


class Spooled(Resumable):
    """Spools an archive beside `path`, and passes it to another target once it is complete.

    Each segment is deleted as soon as the target has read it, so the disk needs little more room than for the target
    alone.
    """

    def __init__(self, target: Target, path: Path) -> None:
        super().__init__(path, SEGMENT_BYTES)
        self._target = target

    @override
    def __str__(self) -> str:
        return str(self._target)

    @override
    def finish(self) -> Sequence[str]:
        self.keeps = False
        self._target.begin()
        for piece in self._archive.drain(self._offset):
            self._target.write(piece)
        # The spool is deleted first, or the target's sync of the file system would write the last segment too.
        super().close()
        return self._target.finish()

    @override
    def close(self) -> None:
        self._target.close()
        super().close()


class Folder:
    """A target that unpacks the archive into a folder, with this computer's tar.

    An archive cannot write outside the folder: tar starts in an empty folder, refuses names with `..`, drops a leading
    slash, and never writes through a link that leads outside.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._staging: Path | None = None
        self._tar: Pipe | None = None

    @override
    def __str__(self) -> str:
        return str(self.path)

    def begin(self) -> None:
        """Start tar in a new, empty staging folder beside the path."""
        try:
            program, is_bsd = find_tar()
        except FileNotFoundError:
            raise UserError("exporting to a folder needs the program tar", "install it, or name a tar file") from None
        self.close()
        self._staging = Path(tempfile.mkdtemp(prefix=partial.prefix_of(self.path), dir=self.path.parent))
        (staged := self._staging / "incomplete").mkdir()
        options = ("-x", "-p", "-S", "--numeric-owner", "--file=-") if is_bsd else UNPACK[1:]
        self._tar = Pipe([program, *options, f"--directory={staged}"])

    def write(self, data: bytes) -> None:
        """Pass bytes of the archive to tar."""
        if self._tar is not None:
            self._tar.write(data)

    def finish(self) -> Sequence[str]:
        """Wait for tar, sync its files, and rename the staging folder to the path. Return warnings."""
        if self._tar is None or self._staging is None:
            raise UserError("the export has failed: the archive has no beginning")
        warnings, staged = self._tar.finish(), self._staging / "incomplete"
        if not stat.S_ISDIR(mode := staged.lstat().st_mode):
            raise OSError("the archive does not hold a folder")
        # `sync -f` syncs only this file system, whereas `os.sync` would wait for all.
        with contextlib.suppress(FileNotFoundError):
            synced = subprocess.run(["sync", "-f", staged.parent], capture_output=True, text=True, check=False)
            if synced.returncode:
                raise OSError(synced.stderr.strip() or "the files have not reached the disk")
        check_new(self.path)
        # Moving a folder to another parent needs write permission on the folder, which is granted for the rename. The
        # rename cannot overwrite data, because it fails if the path is a folder with files.
        if not mode & stat.S_IWUSR:
            staged.chmod(stat.S_IMODE(mode) | stat.S_IWUSR)
        staged.rename(self.path)
        if not mode & stat.S_IWUSR:
            self.path.chmod(stat.S_IMODE(mode))
        sync(self.path.parent)
        if os.geteuid() != 0:
            warnings.append("the files belong to you, because only root can keep their owners; a tar file keeps them")
        return warnings

    def close(self) -> None:
        """End tar, and delete the staging folder."""
        if self._tar is not None:
            self._tar.close()
        if self._staging is not None:
            remove_tree(self._staging)
        self._tar = self._staging = None
