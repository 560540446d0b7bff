"""Ends an HAProxy that answers no more, so that the server starts another. Asks its runtime API, and reads /proc.

Visitors cannot fill the runtime API's connections, and a worker under load still answers there within moments.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable

from kybern import reasons
from kybern.clock import Clock, until_tick
from kybern.findings import Finding
from kybern.problems import problems
from node.findings import on_node
from node.network.linux.commands import RoutingError
from node.proxy.ingress.haproxy.process import Haproxy

log = logging.getLogger(__name__)

# Seconds between two questions, and for each answer.
INTERVAL = 10.0
# Questions in a row without an answer, for an HAProxy that does nothing and for one that wants CPU time.
_MAX_SILENT = 2
_MAX_SILENT_WHILE_BUSY = 5
# Seconds for which no second busy one is ended. The cause is then its load, and a new one would only drop connections.
_BUSY_PAUSE = 1800.0


def is_given_up(unanswered: int, *, is_busy: bool, since_busy_one: float) -> bool:
    """Whether to end it after that many questions. `since_busy_one` is the seconds since a busy one was ended. Pure."""
    if is_busy:
        return unanswered >= _MAX_SILENT_WHILE_BUSY and since_busy_one >= _BUSY_PAUSE
    return unanswered >= _MAX_SILENT


async def watch(haproxy: Haproxy, clock: Clock, reload: Callable[[], None]) -> None:
    """Watch until cancelled. `reload` is called when HAProxy lacks its socket or its pid file, which it then makes."""
    unanswered, ticks, busy_one_ended = 0, None, -math.inf
    with problems().scope():
        while True:
            try:
                await haproxy.ping(INTERVAL)
            except TimeoutError:
                unanswered += 1
            except OSError as error:
                unanswered = 0
                if isinstance(error, FileNotFoundError | ConnectionRefusedError) and haproxy.is_serving():
                    reload()
            else:
                unanswered = 0
            if not unanswered:
                problems().resolve(reasons.INGRESS_PROXY_DOWN)
                await asyncio.sleep(until_tick(INTERVAL))
                continue
            before, (ticks, is_runnable) = ticks, await asyncio.to_thread(haproxy.activity)
            is_busy, now = is_runnable or ticks != before, clock.monotonic()
            if is_given_up(unanswered, is_busy=is_busy, since_busy_one=now - busy_one_ended):
                busy_one_ended = now if is_busy else busy_one_ended
                unanswered = 0 if await _end(haproxy) else unanswered
            elif unanswered > _MAX_SILENT:
                _report("it is overloaded, or gets too little CPU time")


async def _end(haproxy: Haproxy) -> bool:
    log.warning("HAProxy does not answer, so it is replaced")
    try:
        await haproxy.kill()
    except RoutingError as error:
        _report(str(error))
        return False
    return True


def _report(why: str) -> None:
    step = on_node("see what its processes do", "sudo ps -o pid,stat,pcpu,wchan -C haproxy")
    problems().report(Finding(reasons.INGRESS_PROXY_DOWN, f"The node's Ingress proxy does not answer: {why}.", step))
