"""Reads the output that containerd leaves in a container's FIFOs.

Before 1.6.22, as on Debian 12, it stops reading as soon as the container exits. So behind a slow reader, an
attach would lack the last 128 KiB.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from pathlib import Path

from node.runtime.cri import containerd_api
from node.runtime.interface import ContainerRuntimeError, Output
from node.runtime.rpc.client import CriClient

_CHUNK_SIZE = 64 * 1024
_POLL_INTERVAL = 0.02
# The shim closes its end two seconds after the exit at the latest.
_MAX_POLLS = 250


class Leftovers:
    """Holds the FIFOs open, so that what is in them outlives the container."""

    def __init__(self) -> None:
        self._pid = 0
        # By descriptor, whether it is standard error.
        self._fifos: dict[int, bool] = {}

    async def open(self, client: CriClient, container_id: str) -> None:
        """Call while the container runs. If it has ended, there is nothing to hold."""
        with contextlib.suppress(ContainerRuntimeError, OSError):
            process = await containerd_api.main_process(client, container_id)
            self._pid = process.pid
            for path, is_stderr in ((process.stdout, False), (process.stderr, True)):
                self._fifos[os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)] = is_stderr

    async def read(self) -> AsyncIterator[Output]:
        """Call once the attach has ended. The output of a container that still runs belongs to its log."""
        if Path(f"/proc/{self._pid}").exists():  # noqa: ASYNC240 - /proc does not block
            return
        for _ in range(_MAX_POLLS):
            for descriptor, is_stderr in list(self._fifos.items()):
                with contextlib.suppress(BlockingIOError):
                    while descriptor in self._fifos and (data := os.read(descriptor, _CHUNK_SIZE)):
                        yield Output(data, is_stderr)
                    self._close(descriptor)
            if not self._fifos:
                return
            await asyncio.sleep(_POLL_INTERVAL)

    def close(self) -> None:
        """Let go of the FIFOs."""
        for descriptor in list(self._fifos):
            self._close(descriptor)

    def _close(self, descriptor: int) -> None:
        if self._fifos.pop(descriptor, None) is not None:
            os.close(descriptor)
