"""Unpacks archives with the host's tar, which keeps owners and stays inside the directory."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from node.runtime.interface import ContainerRuntimeError


async def unpack(archive: AsyncIterator[bytes], directory: Path) -> None:
    """Write the files of an archive into a directory, as they come in.

    Raises:
        ContainerRuntimeError: when that fails.
    """
    options = ["--extract", "--numeric-owner", "--same-permissions", f"--directory={directory}", "--file=-"]
    tar = await asyncio.create_subprocess_exec(
        "tar", *options, stdin=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
    )
    assert tar.stdin is not None  # noqa: S101 - asked for
    assert tar.stderr is not None  # noqa: S101 - asked for
    stderr = asyncio.create_task(tar.stderr.read())
    try:
        # If tar exits early, its error message says why.
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            async for chunk in archive:
                tar.stdin.write(chunk)
                await tar.stdin.drain()
        tar.stdin.close()
        if await tar.wait() != 0:
            raise ContainerRuntimeError(
                f"the archive cannot be unpacked: {(await stderr).decode(errors='replace').strip()}"
            )
    finally:
        if tar.returncode is None:
            tar.kill()
            await tar.wait()
        await stderr
