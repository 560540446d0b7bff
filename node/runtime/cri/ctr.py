"""What the CRI has no call for, done with containerd's own tool `ctr`: importing, renaming and unpacking images."""

from __future__ import annotations

import errno
from collections.abc import Sequence
from pathlib import Path

from kybern.command import CommandError, run_async
from node.runtime.interface import ContainerRuntimeError

_TIMEOUT = 60.0


async def import_image(socket: Path, archive: bytes) -> None:
    """Import an image archive.

    Raises:
        ContainerRuntimeError: when `ctr` is missing or fails.
    """
    await _run(socket, "images", "import", "-", stdin=archive)


async def rename_image(socket: Path, current: str, new: str, aliases: Sequence[str]) -> None:
    """Give an image the name `new`, and take away `current` and its `aliases`.

    Raises:
        ContainerRuntimeError: when `ctr` is missing or fails.
    """
    await _run(socket, "images", "tag", "--force", current, new)
    await _run(socket, "images", "remove", current, *aliases)


async def unpack_image(socket: Path, digest: str, snapshotter: str) -> None:
    """Unpack the layers of the image whose manifest or index has this digest.

    Raises:
        ContainerRuntimeError: when `ctr` is missing or fails.
    """
    await _run(socket, "snapshots", "unpack", "--snapshotter", snapshotter, digest)


async def _run(socket: Path, *arguments: str, stdin: bytes = b"") -> None:
    command = ("ctr", "--address", str(socket), "--namespace", "k8s.io", *arguments)
    try:
        await run_async(command, stdin=stdin, timeout=_TIMEOUT)
    except CommandError as error:
        if error.errno in (errno.EIO, errno.ETIMEDOUT):
            raise ContainerRuntimeError(str(error)) from error
        raise ContainerRuntimeError(str(error), reason="RuntimeUnsuitable") from error
