"""What the CRI has no call for, done with containerd's own tool `ctr`: importing, renaming and reading images."""

from __future__ import annotations

import asyncio
import contextlib
import errno
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from kybern.command import CommandError, run_async
from node.runtime.interface import ContainerRuntimeError

_TIMEOUT = 60.0
# An image volume may hold many gigabytes.
_COPY_TIMEOUT = 3600.0


async def import_image(socket: Path, archive: bytes) -> None:
    """Import an image archive.

    Raises:
        ContainerRuntimeError: when `ctr` is missing or fails.
    """
    await _run(*_images(socket), "import", "-", stdin=archive)


async def rename_image(socket: Path, current: str, new: str, aliases: Sequence[str]) -> None:
    """Give an image the name `new`, and take away `current` and its `aliases`.

    Raises:
        ContainerRuntimeError: when `ctr` is missing or fails.
    """
    await _run(*_images(socket), "tag", "--force", current, new)
    await _run(*_images(socket), "remove", current, *aliases)


async def export_image(socket: Path, reference: str, directory: Path) -> None:
    """Copy the files of an image into a directory; the image is mounted beside it meanwhile.

    Raises:
        ContainerRuntimeError: when `ctr` is missing or fails.
    """
    view = directory.with_name(f"{directory.name}.view")
    async with mounted_image(socket, reference, view):
        await _run("cp", "--archive", "--reflink=auto", f"{view}/.", str(directory), seconds=_COPY_TIMEOUT)


@contextlib.asynccontextmanager
async def mounted_image(socket: Path, reference: str, view: Path) -> AsyncIterator[None]:
    """Mount the files of an image read-only on a new directory.

    Raises:
        ContainerRuntimeError: when `ctr` is missing or fails.
    """
    unmount = (*_images(socket), "unmount", "--rm", str(view))
    await asyncio.to_thread(view.mkdir, exist_ok=True)
    # An agent may have died here. `ctr` would mount that agent's snapshot again, which may be of another image.
    with contextlib.suppress(ContainerRuntimeError):
        await _run(*unmount)
    await _run(*_images(socket), "mount", reference, str(view))
    try:
        yield
    finally:
        await _run(*unmount)
    await asyncio.to_thread(view.rmdir)


def _images(socket: Path) -> tuple[str, ...]:
    return ("ctr", "--address", str(socket), "--namespace", "k8s.io", "images")


async def _run(*command: str, stdin: bytes = b"", seconds: float = _TIMEOUT) -> None:
    try:
        await run_async(command, stdin=stdin, timeout=seconds)
    except CommandError as error:
        if error.errno in (errno.EIO, errno.ETIMEDOUT):
            raise ContainerRuntimeError(str(error)) from error
        raise ContainerRuntimeError(str(error), reason="RuntimeUnsuitable") from error
