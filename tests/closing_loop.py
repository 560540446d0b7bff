"""Runs a coroutine from a test that has no event loop, and leaves none of its sockets open."""

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


def run_and_close(work: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, but the loop goes on until every connection has closed.

    The REST client cancels its probe of a slow master once the request is answered. aiohttp then begins to close that
    TLS connection, and does not wait for the master's part in it. `asyncio.run` would end before the socket is closed,
    and the ResourceWarning would fail the whole run. asyncio gives up on a silent peer after 30 seconds.
    """
    selector = selectors.DefaultSelector()
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selector)) as runner:
        of_the_loop = len(selector.get_map())
        try:
            return runner.run(work)
        finally:
            runner.run(asyncio.sleep(0))
            while len(selector.get_map()) > of_the_loop:
                runner.run(asyncio.sleep(0.01))
