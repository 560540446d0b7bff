"""HAProxy as a daemon. It outlives the agent, so a restart or an upgrade of the agent drops no request."""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import signal
from collections.abc import Callable
from pathlib import Path

from node.network.tools import RoutingError, run_tool

PROGRAM = "haproxy"
# Below the node's data directory.
FOLDER = "ingress"
_MARK = "loaded.cfg"
_STEP = 0.05
# In steps: how often a signal is repeated, and when to give up.
_AGAIN, _PATIENCE = 20, 1200


class Haproxy:
    """The HAProxy that serves `haproxy.cfg` of a folder, whichever agent started it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder.absolute()
        self._number = 0
        self._config = str(self._folder / "haproxy.cfg")

    def running(self) -> bool:
        """Whether it runs. One without our mark is an older version's, and has to be replaced."""
        return self._pid(_MARK) is not None

    async def load(self) -> None:
        """Start or reload it, and wait until it has read its files.

        Raises:
            RoutingError: when it refuses them, or its ports are taken.
        """
        # A socket with a new name is part of each configuration: its file shows that HAProxy has read this version.
        for old in self._folder.glob("*.sock"):
            old.unlink()
        mark = self._folder / f"{secrets.token_hex(8)}.sock"
        (self._folder / "loaded.new").write_text(f"global\n  stats socket unix@{mark.name} mode 600 level user\n")
        (self._folder / "loaded.new").replace(self._folder / _MARK)
        if self.running():
            await self._signal(signal.SIGUSR2, mark.exists)
            return
        await self.stop()
        # Inside the folder, whose path may be too long for a socket.
        command = (PROGRAM, "-W", "-D", "-f", self._config, "-f", _MARK, "-p", "haproxy.pid")
        await run_tool("", "env", f"--chdir={self._folder}", *command, package=PROGRAM)
        for _ in range(_PATIENCE):
            if self.running():
                return
            await asyncio.sleep(_STEP)
        raise RoutingError("haproxy ended right after its start")

    async def stop(self) -> None:
        """End it, if it runs.

        Raises:
            RoutingError: when it does not end.
        """
        await self._signal(signal.SIGTERM, lambda: self._pid() is None)

    async def _signal(self, number: signal.Signals, done: Callable[[], bool]) -> None:
        """HAProxy ignores signals while it finishes a reload, so they are repeated."""
        for step in range(_PATIENCE):
            if done():
                return
            if step % _AGAIN == 0 and (pid := self._pid()) is not None:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
            await asyncio.sleep(_STEP)
        raise RoutingError(f"haproxy has not obeyed {number.name} within {_PATIENCE * _STEP:.0f} s")

    def _pid(self, *arguments: str) -> int | None:
        """The process in the pid file, if it has our configuration and these arguments: numbers are reused."""
        # The file is missing for a moment during each reload; the number stays.
        with contextlib.suppress(OSError, ValueError):
            self._number = int((self._folder / "haproxy.pid").read_text())
        pid = self._number
        try:
            words = Path(f"/proc/{pid}/cmdline").read_text(encoding="utf-8").split("\0")
            # It executes itself again after each load, and has no arguments for that moment.
            executing = words == [""] and Path(f"/proc/{pid}/cwd").samefile(self._folder)
        except (OSError, ValueError):
            return None
        return pid if executing or {self._config, *arguments} <= set(words) else None
