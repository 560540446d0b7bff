"""Reads a directory or a tar file of this computer as a plain tar archive, for `kybern volume import`."""

from __future__ import annotations

import bz2
import contextlib
import gzip
import io
import itertools
import lzma
import os
import shutil
import subprocess
import sys
import tempfile
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from pathlib import Path
from typing import IO

from typing_extensions import override

from cli.shared.reporting import Report
from kybern.errors import UserError
from kybern.formats.tar import ATTRIBUTES, PACK, PIECE_BYTES, widen

_BLOCK = 512
# An interrupted import continues only if tar produces the same bytes again. The later formats for sparse files would
# put tar's process id into their headers.
_REPEATABLE = ("--sparse-version=0.0",)
_NOT_TAR = "it takes a directory, or a tar file that is plain or compressed with gzip, bzip2 or xz"


class Rereadable(Iterator[bytes]):
    """An iterator over an archive's pieces that can be rewound, which continuing an interrupted import requires."""

    def __init__(self, read: Callable[[], Generator[bytes, None, None]]) -> None:
        self._read = read
        self._pieces = read()
        self._first: list[bytes] = []

    @override
    def __next__(self) -> bytes:
        return self._first.pop() if self._first else next(self._pieces)

    def check(self) -> None:
        """Read the first piece ahead, so that a source which cannot be read fails early. Blocks."""
        self._first.append(next(self._pieces))

    def rewind(self) -> None:
        """Start again at the archive's first piece. Blocks."""
        self._pieces.close()
        self._pieces, self._first = self._read(), []

    def close(self) -> None:
        """Close the archive, unless a thread is still reading its next piece, as after an interruption."""
        with contextlib.suppress(ValueError):
            self._pieces.close()


def opened(source: str, warn: Report) -> Iterator[bytes]:
    """Open an archive as `pieces` does, and read its first piece. A directory or regular file is `Rereadable`."""
    archive, path = Rereadable(lambda: pieces(source, warn, _REPEATABLE)), Path(source)
    archive.check()
    # Paths such as /dev/stdin count as streams, because on macOS opening them again does not rewind the file.
    is_stream = source == "-" or source.startswith(("/dev/fd/", "/dev/std")) or not (path.is_dir() or path.is_file())
    return itertools.chain(archive) if is_stream else archive


def pieces(source: str, warn: Report, options: Sequence[str] = ()) -> Generator[bytes, None, None]:
    """Yield the tar archive of a directory, a tar file, or `-` for standard input, in pieces. Blocks.

    If the source cannot be read to its end, this raises instead of ending early. `options` are for GNU tar, if that
    packs a directory.

    Raises:
        UserError: when the source cannot be read, or is no tar archive.
    """
    try:
        with contextlib.ExitStack() as stack:
            stream: IO[bytes] | io.BufferedIOBase
            if source != "-" and Path(source).is_dir():
                stream = stack.enter_context(_packed(Path(source), warn, options))
            else:
                # sys.stdin's own buffer is not used, because a blocked thread would hold its lock when the command
                # exits.
                file = stack.enter_context(open(sys.stdin.fileno() if source == "-" else source, "rb"))  # noqa: PTH123
                stream = stack.enter_context(_decompressed(file))
            first = stream.read(PIECE_BYTES)
            if len(first) >= _BLOCK and not _is_tar(first):
                raise UserError(f"{source} is not a tar archive", _NOT_TAR)
            if len(first) >= _BLOCK:
                yield first
                yield from iter(lambda: stream.read(PIECE_BYTES), b"")
    except (OSError, EOFError, lzma.LZMAError, zlib.error) as error:
        raise UserError(f"cannot read {source}: {getattr(error, 'strerror', None) or error}") from error
    if len(first) < _BLOCK:
        raise UserError(f"{source} is not a tar archive", _NOT_TAR)


def size_of(source: str) -> int | None:
    """Estimate the size in bytes of a directory or a plain tar file. Return None for any other source. Blocks."""
    from cli.cluster.host import volumes  # noqa: PLC0415 - slow, and an export does not need it

    path = Path(source)
    with contextlib.suppress(OSError):
        if source != "-" and path.is_dir():
            return volumes.size_of(path.resolve())
        if source != "-" and path.is_file():
            with path.open("rb") as file:
                return path.stat().st_size if _is_tar(file.read(_BLOCK)) else None
    return None


def packed(path: Path, warn: Report) -> Generator[bytes, None, None]:
    """Yield the tar archive of a directory or a file, in pieces. Unlike `pieces`, this also packs a tar file."""
    with _packed(path, warn, _REPEATABLE) as stream:
        yield from iter(lambda: stream.read(PIECE_BYTES), b"")


def in_pieces(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Regroup an archive's parts of any size into the pieces of `PIECE_BYTES` that an import sends."""
    pending = bytearray()
    for part in parts:
        pending += part
        while len(pending) >= PIECE_BYTES:
            yield bytes(pending[:PIECE_BYTES])
            del pending[:PIECE_BYTES]
    if pending:
        yield bytes(pending)


def _is_tar(data: bytes) -> bool:
    """Return whether data begins with a tar header that has a correct checksum."""
    recorded = data[148:156].strip(b" \0")
    return recorded.lstrip(b"0") == b"%o" % (sum(data[:148]) + 8 * ord(" ") + sum(data[156:_BLOCK]))


def _decompressed(file: io.BufferedReader) -> io.BufferedIOBase:
    head = file.peek(_BLOCK)
    if head.startswith(b"\x1f\x8b"):
        return gzip.GzipFile(fileobj=file)
    if head.startswith(b"\xfd7zXZ\0"):
        return lzma.LZMAFile(file)
    return bz2.BZ2File(file) if head.startswith(b"BZh") and not _is_tar(head) else file


def find_tar() -> tuple[str, bool]:
    """Return the tar program, preferring GNU's, and whether it is bsdtar, as on macOS. Raises FileNotFoundError."""
    program = shutil.which("gtar") or "tar"
    return program, b"bsdtar" in subprocess.run([program, "--version"], capture_output=True, check=False).stdout


def _pack_command(options: Sequence[str]) -> list[str]:
    program, is_bsd = find_tar()
    if is_bsd:
        # bsdtar finds holes without an option. The attributes and ACLs of macOS mean nothing to Linux.
        return [program, "--create", "--format=pax", "--numeric-owner", "--no-acls", "--no-xattrs", "--file=-"]
    return [program, *PACK[1:], *ATTRIBUTES, "--record-size=256K", *options]


@contextlib.contextmanager
def _packed(path: Path, warn: Report, options: Sequence[str]) -> Iterator[IO[bytes]]:
    """Run tar on a path, and yield its output stream. Raise UserError afterwards if tar has failed.

    Python's tarfile is not used, because tar keeps holes and attributes, and notices files that change.
    """
    directory, members = (path, ["."]) if path.is_dir() else (path.parent, ["--dereference", f"./{path.name}"])
    with tempfile.TemporaryFile() as said:
        try:
            # Without this variable, the tar of macOS adds a file `._NAME` for each file's attributes.
            environment = {**os.environ, "COPYFILE_DISABLE": "1"}
            command = [*_pack_command(options), *members]
            tar = subprocess.Popen(command, cwd=directory, env=environment, stdout=subprocess.PIPE, stderr=said)
        except FileNotFoundError:
            raise UserError("importing a directory needs the program tar", "install it, or name a tar file") from None
        # Leaving the block closes the pipe, which ends tar even if it has more to write.
        with tar:
            if tar.stdout is not None:
                widen(tar.stdout.fileno())
            yield tar.stdout or io.BytesIO()
        said.seek(0)
        lines = said.read(1 << 16).decode(errors="replace").splitlines()[:5]
    if tar.returncode != 0:
        hint = "stop whatever writes to it, and run this as a user who may read all of it"
        raise UserError(f"cannot read all of {path}: {'; '.join(lines)}", hint)
    for line in lines:
        warn(line)
