"""The host goes down: pods end in order and within their grace periods, before the engine is stopped under them.

systemd stops this daemon before the engine (`After=docker.service`). Pods that are always restarted begin again on this
node once it is back; others have failed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from node.agent.pleg import PLEG
from node.agent.pod.workers import PodWorkers
from node.agent.state.model import SYSTEM_CRITICAL_PRIORITY, is_live

log = logging.getLogger(__name__)

# The most that is kept for critical pods of the whole time, as with the kubelet's usual settings.
_CRITICAL_SHARE = 1 / 3
# Seconds for the end of the pods that are killed at last.
_KILL_TIMEOUT = 2.0
_POLL_INTERVAL = 0.2


async def stop_pods(workers: PodWorkers, pleg: PLEG, seconds: float, alive: Callable[[], None]) -> None:
    """Give each pod its grace period within `seconds`, critical ones last; `alive` is called all the while."""
    specs = [worker.pod.spec for worker in workers if not worker.pod.finished]
    asked = [spec.termination_grace_period_seconds for spec in specs if spec.priority >= SYSTEM_CRITICAL_PRIORITY]
    kept = min(seconds * _CRITICAL_SHARE, max(asked, default=0))
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    for critical in (False, True):
        period = max(1.0, kept, deadline - loop.time() if critical else seconds - kept)
        uids = workers.close(critical=critical, seconds=period)
        log.info("the host is shutting down: %d pods have up to %.0f s to stop", len(uids), period)
        try:
            async with asyncio.timeout(period + _KILL_TIMEOUT):
                while any(is_live(c) for uid in uids for c in pleg.seen(uid).containers):
                    alive()
                    await asyncio.sleep(_POLL_INTERVAL)
        except TimeoutError:
            log.warning("not all pods have ended within %.0f s", period)
