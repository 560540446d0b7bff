"""Containers' logs where log collectors look for them, in the kubelet's layout.

    /var/log/pods/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log            the log, or a link to it where an engine keeps it
    /var/log/containers/POD_NAMESPACE_CONTAINER-ID.log               a link to that

Links are made when a container is seen first, and removed a few seconds after what they lead to is gone.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Iterable, Mapping, Set
from functools import partial
from pathlib import Path

from kybern import reasons
from kybern.backoff import Backoff
from kybern.problems import problems
from kybern.sync_loop import SyncLoop
from node.agent.pleg import PLEG
from node.findings import see_log, warning
from node.runtime.interface import Container
from node.runtime.logs.paths import container_link, log_path, pod_logs
from node.volumes import sub_path
from node.volumes.fs import tree
from node.volumes.interface import Blocking, VolumeError

log = logging.getLogger(__name__)

# Seconds between two passes over all links, which find what others have removed.
INTERVAL = 60.0
# Seconds over which new containers are gathered.
_BATCH = 0.2
# Seconds after a container's removal until such a pass removes its links. Many removals share one pass.
_SWEEP_DELAY = 5.0


class LogLinks:
    """`run` keeps the links below `directory` and beside it up to date."""

    def __init__(self, pleg: PLEG, directory: Path, blocking: Blocking) -> None:
        self._pleg = pleg
        self._directory = directory
        self._blocking = blocking
        self._loop = SyncLoop(batch=_BATCH)
        # The ids of the containers at the last sync, and of those whose links are known to be made.
        self._seen: Set[str] = frozenset()
        self._linked: Set[str] = frozenset()
        self._problem = ""
        pleg.on_change(lambda _: self._loop.changed())

    async def run(self) -> None:
        """Work until cancelled."""
        # A pod's folder can go during a pass.
        await self._loop.run(
            self._sync,
            retry_on=(FileNotFoundError,),
            on_error=lambda *_: None,
            backoff=Backoff(base=_BATCH, cap=_SWEEP_DELAY),
            interval=INTERVAL,
        )

    async def _sync(self, full: bool) -> None:
        containers = {c.id: c for pod in self._pleg.pods().values() for c in pod.containers if c.log_path}
        new = [container for key, container in containers.items() if key not in self._linked]
        try:
            if full:
                await self._blocking(partial(apply, links(containers.values(), self._directory), self._directory))
                self._problem = ""
                problems().resolve(reasons.LOG_LINKS_MISSING)
            elif new:
                await self._blocking(partial(_make, links(new, self._directory), self._directory))
        except FileNotFoundError:
            raise
        except (OSError, VolumeError) as error:
            self._report(error)
            # The next change tries them all again.
            self._linked = frozenset()
        else:
            self._linked = containers.keys()
        # A full pass is no exception, because a log can outlive its container for a moment.
        if self._seen - containers.keys():
            self._loop.resync_within(_SWEEP_DELAY)
        self._seen = containers.keys()

    def _report(self, error: Exception) -> None:
        if str(error) != self._problem:
            log.warning("cannot link the containers' logs: %s", error)
        self._problem = str(error)
        cause = f"Log collectors miss containers of the node, because their logs cannot be linked: {error}."
        problems().report(warning(reasons.LOG_LINKS_MISSING, cause, see_log()), after=INTERVAL + 10)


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
    """Make links, and remove those that lead nowhere. Log collectors may write here, so nothing goes by path.

    Raises:
        OSError, VolumeError: the first failure, after all else is done.
    """
    try:
        _make(desired, directory)
    finally:
        for root in (directory, directory.parent / "containers"):
            if root.is_dir():
                _remove_dangling(root.resolve())


def _make(desired: Mapping[Path, Path], directory: Path) -> None:
    flat, failures = directory.parent / "containers", list[Exception]()
    for link, target in desired.items():
        root = flat if link.parent == flat else directory
        try:
            root.mkdir(parents=True, exist_ok=True)
            with sub_path.opened(root, str(link.parent.relative_to(root))) as folder:
                if not (folder / link.name).is_symlink() or (folder / link.name).readlink() != target:
                    (folder / link.name).unlink(missing_ok=True)
                    (folder / link.name).symlink_to(target)
        except (OSError, VolumeError) as error:
            failures.append(error)
    if failures:
        raise failures[0]


def _remove_dangling(root: Path) -> None:
    # Only folders of links go: one that is empty for another reason is about to get a new container's log.
    emptied: set[int] = set()
    with contextlib.closing(tree.walk(root)) as entries:
        for entry in entries:
            path = Path(f"/proc/self/fd/{entry.parent}", entry.name)
            with contextlib.suppress(OSError):
                if entry.is_directory and path.lstat().st_ino in emptied:
                    path.rmdir()
                elif path.suffix == ".log" and path.is_symlink() and not path.exists():
                    path.unlink()
                else:
                    continue
                emptied.add(os.fstat(entry.parent).st_ino)
