"""What the CRI has no call for, done with containerd's own tool `ctr`: importing an image and reading its files."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

from node.runtime.interface import RuntimeFailure

_SECONDS = 60.0
# An image volume may hold many gigabytes.
_COPY_SECONDS = 3600.0


async def import_image(socket: Path, archive: bytes) -> None:
    """Import an image archive.

    Raises:
        RuntimeFailure: when `ctr` is missing or fails.
    """
    await _run(*_images(socket), "import", "-", stdin=archive)


async def export_image(socket: Path, reference: str, directory: Path) -> None:
    """Copy the files of an image into a directory; the image is mounted beside it meanwhile.

    Raises:
        RuntimeFailure: when `ctr` is missing or fails.
    """
    view = directory.with_name(f"{directory.name}.view")
    unmount = (*_images(socket), "unmount", "--rm", str(view))
    try:
        await asyncio.to_thread(view.mkdir)
    except FileExistsError:
        # An agent died here.
        with contextlib.suppress(RuntimeFailure):
            await _run(*unmount)
    await _run(*_images(socket), "mount", reference, str(view))
    try:
        await _run("cp", "--archive", "--reflink=auto", f"{view}/.", str(directory), seconds=_COPY_SECONDS)
    finally:
        await _run(*unmount)
    await asyncio.to_thread(view.rmdir)


def _images(socket: Path) -> tuple[str, ...]:
    return ("ctr", "--address", str(socket), "--namespace", "k8s.io", "images")


async def _run(*command: str, stdin: bytes = b"", seconds: float = _SECONDS) -> None:
    piped = asyncio.subprocess.PIPE
    try:
        process = await asyncio.create_subprocess_exec(*command, stdin=piped, stdout=piped, stderr=piped)
    except OSError as error:
        raise RuntimeFailure(f"cannot run `{command[0]}`: {error}", reason="RuntimeUnsuitable") from error
    try:
        async with asyncio.timeout(seconds):
            _, said = await process.communicate(stdin)
    except TimeoutError as error:
        raise RuntimeFailure(f"`{' '.join(command)}` did not finish in {seconds:g} s") from error
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode != 0:
        raise RuntimeFailure(f"`{' '.join(command)}` failed: {said.decode(errors='replace').strip()}")
