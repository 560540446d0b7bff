"""What the device manager needs of a device plugin."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Protocol

from node.agent.devices.allocation import ContainerEdits


class PluginError(Exception):
    """A device plugin refused, failed or did not answer."""


class Plugin(Protocol):
    """A plugin that has registered. Every method raises PluginError."""

    def watch(self) -> AsyncIterator[Mapping[str, bool]]:
        """Whether each device is healthy, by id: at once and after every change."""
        ...

    async def preferred(self, available: Sequence[str], included: Sequence[str], count: int) -> Sequence[str]:
        """The devices that it would choose; empty if it gives no advice."""
        ...

    async def allocate(self, ids: Sequence[str]) -> ContainerEdits:
        """What a container needs to use these devices."""
        ...

    async def pre_start(self, ids: Sequence[str]) -> None:
        """A container with these devices is about to start."""
        ...
