"""Runs tar on the files of a volume, and streams the archive in pieces. The archive is never stored on the node.

This is the node's side of an export. tar runs in a confinement: a mount namespace in which the volume's symbolic links
cannot lead to the host's files. If files change while tar reads them, the caller packs the volume again, and the
receiver drops the earlier archive.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import subprocess
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from kybern.backups.errors import BackupError
from kybern.formats.checksums import Held
from kybern.formats.tar import ATTRIBUTES, PACK, reuse_buffers
from kybern.linux import memory_file
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.rpc.volume_steps import Send
from node.backup.archives import pipes
from node.volumes.fs.confinement import Confinement

# A pre-hook may have locked a database, so an export ends if its reader or its disk does nothing for this long.
STALL_TIMEOUT = 300.0
_MAX_ERROR_LENGTH = 400
_KILL_TIMEOUT = 5.0
# tar's exit code when files have changed or vanished while it read them.
_CHANGED = 1
_QUIET = (
    "--warning=no-file-changed",
    "--warning=no-file-removed",
    "--warning=no-file-shrank",
    "--warning=no-file-ignored",
)


class Packer:
    """Sends the archives of one export, each of which replaces the one before.

    `held` describes the pieces that the receiver already has, for which only the length is sent.
    """

    def __init__(self, send: Send, held: bytes = b"") -> None:
        self._send = send
        self._held = Held(held)

    async def pack(
        self, files: Confinement, directory: Path, size: int, *, is_live: bool = False, options: Sequence[str] = ()
    ) -> None:
        """Send an archive of a directory in a confinement.

        With `is_live`, files that change while tar reads them are no error, because the caller detects that itself.

        Raises:
            BackupError: when a file cannot be read, or the export stalls.
        """
        reuse_buffers()
        wrapper = ("setpriv", "--pdeathsig", "KILL", "choom", "-n", "500", "--", *files.wrapper)
        command = [
            *wrapper,
            *PACK,
            *ATTRIBUTES,
            *options,
            *_QUIET,
            "--record-size=256K",
            f"--directory={directory}",
            ".",
        ]
        now, numbers = asyncio.get_running_loop().time, itertools.count()

        async def take(piece: bytes) -> None:
            is_new = self._held.must_send(next(numbers), piece)
            await self._send(pb.VolumeResponse(archive=piece) if is_new else pb.VolumeResponse(same=len(piece)))
            stall.reschedule(now() + STALL_TIMEOUT)

        with memory_file("tar") as said:
            try:
                async with asyncio.timeout(STALL_TIMEOUT) as stall:
                    await self._send(pb.VolumeResponse(begins=size))
                    code = await run(command, take, said.fileno(), (files.namespace,))
            except TimeoutError:
                raise BackupError(f"the export has made no progress for {STALL_TIMEOUT:g} s") from None
            text = complaints(said.fileno())
        # The wrapper programs before tar fail with the same exit code as `_CHANGED`, but print a message.
        if code != 0 and not (is_live and code == _CHANGED and not text):
            raise BackupError(text or f"tar: exit code {code}")


async def run(
    command: Sequence[str], take: Callable[[bytes], Awaitable[None]], stderr: int, inherited: Sequence[int] = ()
) -> int:
    """Run a command, pass its output to `take` in pieces, and return its exit code. Raises OSError."""
    pipe, stdout = pipes.create(to_program=False)
    with pipe:
        with stdout:
            process = await asyncio.create_subprocess_exec(
                *command, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, pass_fds=inherited,
                env={"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"},
            )  # fmt: skip
        try:
            while piece := await pipes.read_piece(pipe):
                await take(piece)
            return await process.wait()
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_KILL_TIMEOUT):
                    await process.wait()


def complaints(stderr: int) -> str:
    """Return the first lines of the file that has tar's messages, as one line."""
    return "; ".join(os.pread(stderr, _MAX_ERROR_LENGTH, 0).decode(errors="replace").splitlines()[:3])
