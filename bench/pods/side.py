"""What the benchmark asks of each orchestrator, and the workload that all of them run."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Protocol

from lab.cluster.state import Lab

NAME = "bench-pods"
# A web server that exits when it gets SIGTERM.
IMAGE = "kybern/hello:1"
NEXT_IMAGE = "kybern/hello:2"
PORT = 8080
# A rolling update starts this many new replicas before it stops as many old ones.
UPDATED_AT_ONCE = 2
# The seconds that a step may take before the benchmark gives up.
TIMEOUT = 600.0
_POLL_INTERVAL = 0.2


class Side(Protocol):
    """A cluster with at most one workload. A step returns the seconds that it took."""

    name: str
    lab: Lab

    async def create(self, replicas: int, node: str = "") -> float:
        """Ask for replicas, on one node if it is named, and wait until the API says that all of them run."""
        ...

    async def update(self, replicas: int) -> float:
        """Change the image, and wait until all new replicas run and all old ones have stopped."""
        ...

    async def remove(self) -> float:
        """Delete the workload, and wait until its replicas have ended and given their addresses back."""
        ...

    async def cleaned_up(self) -> None:
        """Wait until the nodes' runtimes have no containers left."""
        ...

    async def addresses(self, node: str) -> set[str]:
        """The addresses of the replicas on a node, as far as they are known."""
        ...

    def power_on(self, node: str) -> None:
        """Start the daemons of a node that was powered off. This blocks."""
        ...


async def until(done: Callable[[], Awaitable[bool]]) -> None:
    """Poll until a condition holds."""
    async with asyncio.timeout(TIMEOUT):
        while not await done():  # noqa: ASYNC110 - other programs are polled
            await asyncio.sleep(_POLL_INTERVAL)
