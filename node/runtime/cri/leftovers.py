"""Reads the output that containerd leaves in a container's FIFOs.

Before 1.6.22, as on Debian 12, it stops reading as soon as the container exits. So behind a slow reader, an
attach would lack the last 128 KiB.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from node.runtime.cri import containerd_api
from node.runtime.cri.fifos import OutputFifos
from node.runtime.interface import ContainerRuntimeError, Output
from node.runtime.rpc.client import CriClient

# The shim closes its end two seconds after the exit at the latest.
_SILENCE_TIMEOUT = 5.0


class Leftovers:
    """Holds the FIFOs open, so that what is in them outlives the container."""

    def __init__(self) -> None:
        self._pid = 0
        self._fifos = OutputFifos()

    async def open(self, client: CriClient, container_id: str) -> None:
        """Call while the container runs. If it has ended, there is nothing to hold."""
        with contextlib.suppress(ContainerRuntimeError, OSError):
            process = await containerd_api.main_process(client, container_id)
            self._pid = process.pid
            self._fifos.open(Path(process.stdout), Path(process.stderr))

    async def read(self) -> AsyncIterator[Output]:
        """Call once the attach has ended. The output of a container that still runs belongs to its log."""
        if Path(f"/proc/{self._pid}").exists():  # noqa: ASYNC240 - /proc does not block
            return
        outputs = self._fifos.read()
        with contextlib.suppress(TimeoutError):
            while True:
                async with asyncio.timeout(_SILENCE_TIMEOUT):
                    output = await anext(outputs, None)
                if output is None:
                    return
                yield output

    def close(self) -> None:
        """Let go of the FIFOs."""
        self._fifos.close()
