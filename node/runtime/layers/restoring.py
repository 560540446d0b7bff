"""Puts back what a layer's folder has lost of its archive. Functions block.

A power cut loses entries and the contents of files, but adds nothing. So nothing is deleted or replaced here, and the
containers that share the layer keep running. Anybody may have made the archive, so no link in the folder is followed.
"""

from __future__ import annotations

import errno
import gzip
import hashlib
import os
import posixpath
import shutil
import stat
import tarfile
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, cast

import zstandard

from kybern.linux import open_regular, pinned
from node.runtime.layers.model import WHITEOUT, make_folder, names_of

_CHUNK_BYTES = 256 << 10
_GZIP = b"\x1f\x8b"
_ZSTD = b"\x28\xb5\x2f\xfd"
_OPAQUE = ".wh..wh..opq"
_XATTR = "SCHILY.xattr."
_NODE_TYPES = {tarfile.CHRTYPE: stat.S_IFCHR, tarfile.BLKTYPE: stat.S_IFBLK, tarfile.FIFOTYPE: stat.S_IFIFO}


def restore(folder: Path, archive: IO[bytes], diff_id: str) -> int:
    """Compare a folder with its archive, and return how many entries had to be written.

    Raises:
        OSError: when the archive is not the layer's, or the disk refuses.
    """
    try:
        # Images share layers by this digest, and an image may claim it for any archive.
        if _digest(archive) != diff_id:
            raise OSError(errno.EBADMSG, f"the archive is not that of the layer {diff_id}")
        make_folder(folder)
        lost: dict[tuple[str, ...], int] = {}
        links: dict[tuple[str, ...], tuple[str, ...]] = {}
        for entry, data in _entries(archive):
            # Of several entries with one name, the last counts.
            lost.pop(names := _through(links, names_of(entry.name)), None)
            links.pop(names, None)
            if entry.issym():
                links[names] = names_of(posixpath.join("/", *names[:-1], entry.linkname))
            if _is_lost(folder, entry, data):
                lost[names_of(entry.name)] = entry.offset
        for entry, data in _entries(archive) if lost else ():
            if lost.get(names_of(entry.name)) == entry.offset:
                _write(folder, entry, data)
    except (tarfile.TarError, zlib.error, zstandard.ZstdError, EOFError, ValueError, OverflowError) as error:
        raise OSError(errno.EBADMSG, f"the archive of the layer {diff_id} cannot be read: {error}") from error
    return len(lost)


def _through(links: Mapping[tuple[str, ...], tuple[str, ...]], names: Sequence[str]) -> tuple[str, ...]:
    """Where an entry lands, given the targets of the archive's earlier links. Pure."""
    path: tuple[str, ...] = ()
    for name in names:
        path = (*links.get(path, path), name)
    return path


@contextmanager
def _uncompressed(archive: IO[bytes]) -> Iterator[IO[bytes]]:
    archive.seek(0)
    magic = archive.read(len(_ZSTD))
    archive.seek(0)
    if magic.startswith(_GZIP):
        with gzip.GzipFile(fileobj=archive, mode="rb") as unzipped:
            yield cast("IO[bytes]", unzipped)
    elif magic == _ZSTD:
        with zstandard.ZstdDecompressor().stream_reader(archive, read_across_frames=True, closefd=False) as stream:
            yield stream
    else:
        yield archive


def _digest(archive: IO[bytes]) -> str:
    digest = hashlib.sha256()
    with _uncompressed(archive) as stream:
        while chunk := stream.read(_CHUNK_BYTES):
            digest.update(chunk)
    return f"sha256:{digest.hexdigest()}"


def _entries(archive: IO[bytes]) -> Iterator[tuple[tarfile.TarInfo, IO[bytes] | None]]:
    with _uncompressed(archive) as stream, tarfile.open(fileobj=stream, mode="r:") as tar:
        while (entry := tar.next()) is not None:
            if names_of(entry.name):
                yield entry, tar.extractfile(entry) if entry.isreg() else None
            # It would keep every entry in memory.
            tar.members.clear()  # type: ignore[attr-defined]


def _is_lost(folder: Path, entry: tarfile.TarInfo, data: IO[bytes] | None) -> bool:
    *parents, name = names_of(entry.name)
    try:
        with pinned(folder, parents) as parent:
            if name == _OPAQUE:
                return not any(key.endswith(".overlay.opaque") for key in os.listxattr(parent))
            found = (parent / name.removeprefix(WHITEOUT)).lstat()
            if data is None or name.startswith(WHITEOUT) or not stat.S_ISREG(found.st_mode):
                return False
            return found.st_size != entry.size or _differs(parent / name, data)
    except FileNotFoundError:
        return True
    except OSError as error:
        # The runtime has put this entry where a link leads, or a later entry has replaced its folder.
        if error.errno in (errno.ELOOP, errno.ENOTDIR):
            return False
        raise


def _differs(path: Path, data: IO[bytes]) -> bool:
    with path.open("rb") as file:
        while chunk := data.read(_CHUNK_BYTES):
            if file.read(len(chunk)) != chunk:
                return True
    return False


@contextmanager
def _made(folder: Path, names: Sequence[str]) -> Iterator[Path]:
    """As `pinned`. An archive need not list its folders."""
    with ExitStack() as stack:
        for name in names:
            make_folder(folder / name)
            folder = stack.enter_context(pinned(folder, [name]))
        yield folder


def _write(folder: Path, entry: tarfile.TarInfo, data: IO[bytes] | None) -> None:
    *parents, name = names_of(entry.name)
    with _made(folder, parents) as parent:
        path = parent / name
        if name == _OPAQUE:
            os.setxattr(parent, "trusted.overlay.opaque", b"y")
        elif name.startswith(WHITEOUT):
            os.mknod(parent / name.removeprefix(WHITEOUT), stat.S_IFCHR, 0)
        elif entry.islnk():
            *others, target = names_of(entry.linkname)
            with pinned(folder, others) as other:
                os.link(other / target, path, follow_symlinks=False)
        else:
            # An engine that remaps users has given the file another owner than the archive says.
            keeps_owner = data is not None and os.path.lexists(path) and folder.stat().st_uid != 0
            _create(path, entry, data)
            if not keeps_owner:
                os.chown(path, entry.uid, entry.gid, follow_symlinks=False)
            if not path.is_symlink():
                _set_attributes(path, entry)


def _create(path: Path, entry: tarfile.TarInfo, data: IO[bytes] | None) -> None:
    if data is not None:
        with open_regular(path.parent, path.name, os.O_RDWR | os.O_CREAT) as file:
            shutil.copyfileobj(data, file)
            file.truncate()
    elif entry.isdir():
        make_folder(path)
    elif entry.issym():
        path.symlink_to(entry.linkname)
    else:
        os.mknod(path, _NODE_TYPES.get(entry.type, stat.S_IFREG), os.makedev(entry.devmajor, entry.devminor))


def _set_attributes(path: Path, entry: tarfile.TarInfo) -> None:
    path.chmod(stat.S_IMODE(entry.mode))
    for key, value in entry.pax_headers.items():
        # The attributes of overlayfs are not the image's to set.
        if key.startswith(_XATTR) and not key.startswith(f"{_XATTR}trusted."):
            with suppress(OSError):
                os.setxattr(path, key.removeprefix(_XATTR), value.encode(errors="surrogateescape"))
    os.utime(path, (entry.mtime, entry.mtime))
