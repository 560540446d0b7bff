"""The host goes down: pods end in order and within their grace periods, before the engine is stopped under them.

systemd stops this daemon before the engine (`After=docker.service`). Pods that are always restarted begin again on this
node once it is back; others have failed.
"""

from __future__ import annotations

import asyncio
import logging
import subprocess
from collections.abc import Callable

from node.agent.model import is_live
from node.agent.observer import Observer
from node.agent.workers import Workers

log = logging.getLogger(__name__)

# What critical pods get of the whole time, as with the kubelet's usual settings.
_CRITICAL_SHARE = 1 / 3
_LOOK = 0.2


def host_goes_down() -> bool:
    """Whether systemd is shutting the host down; without systemd it never is."""
    return _systemctl("is-system-running") == ["stopping"]


def agent_restarts() -> bool:
    """Whether systemd is stopping the agent in order to start it again."""
    return "restart" in _systemctl("list-jobs", "--no-legend", "kybern-node.service")


def _systemctl(*arguments: str) -> list[str]:
    try:
        asked = subprocess.run(["systemctl", *arguments], capture_output=True, text=True, timeout=5, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return []
    return asked.stdout.split()


async def stop_pods(workers: Workers, observer: Observer, seconds: float, alive: Callable[[], None]) -> None:
    """Stop all pods within `seconds`, critical ones last; `alive` is called all the while."""
    for critical in (False, True):
        period = seconds * (_CRITICAL_SHARE if critical else 1 - _CRITICAL_SHARE)
        # Those that are killed at last have ended before the next ones begin to.
        uids = workers.close(critical=critical, seconds=max(1.0, period - 1.0))
        log.info("the host is shutting down: %d pods have %.0f s to stop", len(uids), period)
        try:
            async with asyncio.timeout(period):
                while any(is_live(c) for uid in uids for c in observer.seen(uid).containers):
                    alive()
                    await asyncio.sleep(_LOOK)
        except TimeoutError:
            log.warning("not all pods have ended within %.0f s", period)
