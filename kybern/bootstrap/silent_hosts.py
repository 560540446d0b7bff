"""Tells a machine that is off from a daemon that is slow, so that a query need not wait out its timeout.

A kernel accepts or refuses a connection at once, however busy its daemons are. So only a machine that is off or cut off
leaves several attempts in a row without any answer.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import select
import socket
from collections.abc import Coroutine
from typing import Any, TypeVar

from kybern.api.syntax import ip

T = TypeVar("T")

# Seconds before each attempt, and the number of attempts. Linux would repeat a lost SYN only after a second.
_ATTEMPT_INTERVAL = 0.2
_ATTEMPTS = 4


async def unless_off(address: str, query: Coroutine[Any, Any, T]) -> T | None:
    """The result of a query to `HOST:PORT`; None after a second in which that machine has not answered at all."""
    asking = asyncio.create_task(query)
    try:
        return None if await _is_off(address, asking) else await asking
    finally:
        asking.cancel()
        await asyncio.gather(asking, return_exceptions=True)


async def _is_off(address: str, asking: asyncio.Task[Any]) -> bool:
    name, _, port = address.rpartition(":")
    if (host := ip.parse_address(name.strip("[]"))) is None or not port.isdecimal():
        return False
    # The kernel is asked for the outcome, so that a stall of this process does not look like the other's silence.
    outcomes = select.poll()
    with contextlib.ExitStack() as attempts:
        for left in range(_ATTEMPTS, -1, -1):
            await asyncio.wait([asking], timeout=_ATTEMPT_INTERVAL)
            if asking.done() or outcomes.poll(0):
                return False
            if left:
                try:
                    attempt = attempts.enter_context(
                        socket.socket(socket.AF_INET6 if host.version == 6 else socket.AF_INET)
                    )
                except OSError:
                    # With hundreds of silent nodes, the attempts use up the file descriptors.
                    return False
                attempt.setblocking(False)
                if attempt.connect_ex((str(host), int(port))) != errno.EINPROGRESS:
                    return False
                outcomes.register(attempt, select.POLLOUT)
    return True
