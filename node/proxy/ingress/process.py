"""HAProxy as a child process: starts it, and sees each reload through."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import signal
from asyncio.subprocess import DEVNULL, Process
from pathlib import Path

from node.network.tools import RoutingError

PROGRAM = "haproxy"
_STEP = 0.05
# In steps: how often the signal is repeated, and when to give up.
_AGAIN, _PATIENCE = 20, 1200


async def start(folder: Path) -> Process:
    """Run HAProxy with `haproxy.cfg` in the folder; call `loaded` next."""
    _mark(folder)
    files = ("-f", str(folder / "haproxy.cfg"), "-f", "loaded.cfg", "-p", "haproxy.pid")
    return await asyncio.create_subprocess_exec(PROGRAM, "-W", *files, stdin=DEVNULL, cwd=folder)


async def reload(process: Process, folder: Path) -> None:
    """Have it read its files again. It ignores the signal while it is still finishing the last reload.

    Raises:
        RoutingError: as `loaded`.
    """
    _mark(folder)
    await loaded(process, folder, asking=True)


async def loaded(process: Process, folder: Path, *, asking: bool = False) -> None:
    """Wait until HAProxy has read its files, or has ended.

    Raises:
        RoutingError: when it does neither.
    """
    for step in range(_PATIENCE):
        if process.returncode is not None or _marks(folder):
            return
        if asking and step % _AGAIN == 0:
            process.send_signal(signal.SIGUSR2)
        await asyncio.sleep(_STEP)
    raise RoutingError(f"haproxy has not read its configuration within {_PATIENCE * _STEP:.0f} s")


async def stop(process: Process) -> None:
    """End it with its workers; this signal too may be lost during a reload."""
    while process.returncode is None:
        process.terminate()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_AGAIN * _STEP):
                await process.wait()


def _mark(folder: Path) -> None:
    """Add a socket with a new name to the configuration: its file shows that HAProxy has read this version."""
    for old in _marks(folder):
        old.unlink()
    (folder / "loaded.new").write_text(f"global\n  stats socket unix@{secrets.token_hex(8)}.sock mode 600 level user\n")
    (folder / "loaded.new").replace(folder / "loaded.cfg")


def _marks(folder: Path) -> list[Path]:
    return list(folder.glob("*.sock"))
