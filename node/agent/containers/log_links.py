"""Containers' logs where log collectors look for them, in the kubelet's layout.

    /var/log/pods/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log            the log, or a link to it where an engine keeps it
    /var/log/containers/POD_NAMESPACE_CONTAINER-ID.log               a link to that

Links are made when a container is seen first, and removed when what they lead to is gone.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterable, Mapping
from pathlib import Path

from node.agent.pleg import PLEG
from node.runtime.interface import Container
from node.runtime.logs.paths import container_link, log_path, pod_logs
from node.volumes.interface import Blocking

log = logging.getLogger(__name__)

# Changes wake it; this finds what others have removed.
INTERVAL = 60.0
# Seconds over which changes are batched into one pass over the folders.
_DEBOUNCE = 1.0


class LogLinks:
    """`run` keeps the links below `directory` and beside it up to date."""

    def __init__(self, pleg: PLEG, directory: Path, blocking: Blocking) -> None:
        self._pleg = pleg
        self._directory = directory
        self._blocking = blocking
        self._changed = asyncio.Event()
        self._problem = ""
        pleg.on_change(lambda _: self._changed.set())

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            self._changed.clear()
            desired = links(
                (c for runtime_pod in self._pleg.pods().values() for c in runtime_pod.containers), self._directory
            )
            try:
                await self._blocking(lambda desired=desired: apply(desired, self._directory))  # type: ignore[misc]
                self._problem = ""
            except FileNotFoundError:
                # A pod's folder went during the pass.
                self._changed.set()
            except OSError as error:
                if str(error) != self._problem:
                    log.warning("cannot link the containers' logs: %s", error)
                self._problem = str(error)
            await asyncio.sleep(_DEBOUNCE)
            try:
                async with asyncio.timeout(INTERVAL):
                    await self._changed.wait()
            except TimeoutError:
                pass


def links(containers: Iterable[Container], directory: Path) -> dict[Path, Path]:
    """Which link leads where. Pure."""
    targets = {}
    for container in containers:
        if container.log_path is None:
            continue
        place = pod_logs(directory, container.pod) / log_path(container.name, container.attempt)
        if place != container.log_path:
            targets[place] = container.log_path
        targets[container_link(directory, container)] = place
    return targets


def apply(desired: Mapping[Path, Path], directory: Path) -> None:
    """Make links, and remove those that lead nowhere.

    Raises:
        OSError: when one cannot be made.
    """
    for link, target in desired.items():
        if not link.is_symlink() or link.readlink() != target:
            link.parent.mkdir(parents=True, exist_ok=True)
            link.unlink(missing_ok=True)
            link.symlink_to(target)
    for link in directory.glob("*/*/*.log"):
        if link.is_symlink() and not link.exists():
            link.unlink()
            # Only folders of links: one that is empty for another reason is about to get a new container's log.
            with contextlib.suppress(OSError):
                link.parent.rmdir()
                link.parent.parent.rmdir()
    for link in (directory.parent / "containers").glob("*.log"):
        if link.is_symlink() and not link.exists():
            link.unlink()
