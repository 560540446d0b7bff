"""The one way to write a file that must survive a crash or a power cut.

After either, the path holds its old bytes or its new ones, never a part and never nothing. Everything here blocks on
the disk: a daemon calls it from a thread.
"""

from __future__ import annotations

import contextlib
import os
import secrets
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import BinaryIO, Literal

Step = Literal["written", "synced", "renamed", "done"]


def write(path: Path, data: bytes, *, mode: int = 0o600, after: Callable[[Step], None] | None = None) -> None:
    """Replace `path` with `data`, creating missing directories. See `replacing`."""
    with replacing(path, mode=mode, after=after) as file:
        file.write(data)


@contextlib.contextmanager
def replacing(
    path: Path,
    *,
    mode: int = 0o600,
    verify: Callable[[Path], object] | None = None,
    after: Callable[[Step], None] | None = None,
) -> Iterator[BinaryIO]:
    """A temporary file that takes the place of `path` when the block ends, and is removed if the block raises.

    The file has `mode` whatever the umask is, and is never more widely readable. `verify` may refuse the finished
    temporary file by raising. `after` is called after each step, for fail points.

    Raises:
        OSError: when the disk refuses; `path` then holds what it held, unless only the last fsync failed.
    """
    report = after or (lambda _: None)
    with _temporary(path) as temporary:
        with _create(temporary, mode) as file:
            yield file
            file.flush()
            report("written")
            os.fsync(file.fileno())
            report("synced")
        if verify is not None:
            verify(temporary)
        temporary.replace(path)
    report("renamed")
    sync_directory(path.parent)
    report("done")


def write_all(files: Mapping[Path, tuple[bytes, int]]) -> None:
    """Replace files that belong together, such as a certificate and its key; the values are contents and mode.

    All are on disk before the first is renamed, so a full disk changes none of them. The renames follow each other
    at once, but are not one atomic step.

    Raises:
        OSError: when the disk refuses.
    """
    with contextlib.ExitStack() as stack:
        temporaries = {path: stack.enter_context(_temporary(path)) for path in files}
        for path, (data, mode) in files.items():
            with _create(temporaries[path], mode) as file:
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
        for path, temporary in temporaries.items():
            temporary.replace(path)
    for directory in {path.parent for path in files}:
        sync_directory(directory)


@contextlib.contextmanager
def _temporary(path: Path) -> Iterator[Path]:
    make_directories(path.parent)
    # A name of its own, so that two writers cannot mix their bytes; cut, so that it fits where the path's name does.
    temporary = path.with_name(f".{path.name[:50]}.{secrets.token_hex(4)}.new")
    try:
        yield temporary
    except BaseException:
        with contextlib.suppress(OSError):
            temporary.unlink()
        raise


@contextlib.contextmanager
def _create(path: Path, mode: int) -> Iterator[BinaryIO]:
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
        os.fchmod(file.fileno(), mode)
        yield file


def make_directories(path: Path, *, mode: int = 0o777) -> None:
    """`mkdir -p`, durably: a power cut takes an unsynced directory away with all the synced files in it.

    `mode`, less the umask, is for the last directory only.
    """
    if path.is_dir():
        return
    make_directories(path.parent)
    path.mkdir(mode=mode, exist_ok=True)
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Make the names in a directory durable: those created, renamed or removed."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
