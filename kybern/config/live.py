"""The cluster-wide settings in force in a daemon, which `kybern config` changes while it runs."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from kybern.config.models import Cluster
from kybern.config.retention import Retention


class LiveSettings:
    """Holds the current settings, and wakes those who wait for a change."""

    def __init__(self, initial: Cluster) -> None:
        self._current = initial
        self._change = asyncio.Event()
        # Whatever purges or expires data asks this for the time, and not `current`.
        self.retention = Retention(initial)

    @property
    def current(self) -> Cluster:
        """The settings in force."""
        return self._current

    def set(self, settings: Cluster, decided: Mapping[str, int] | None = None) -> None:
        """Put `settings` in force. `decided` has the stamps of the settings of retention."""
        self.retention.follow(settings, decided or {})
        if settings != self._current:
            self._current = settings
            change, self._change = self._change, asyncio.Event()
            change.set()

    async def changed(self, seen: Cluster) -> Cluster:
        """The current settings, as soon as they differ from `seen`."""
        while self._current == seen:
            await self._change.wait()
        return self._current
