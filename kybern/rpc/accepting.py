"""A grpc.aio server that accepts many calls in one iteration of the event loop.

grpc.aio asks its core for one call at a time, and needs four iterations for each (`_server_main_loop` in its
server.pyx.pxi). A busy loop, whose iterations are long, would accept a few calls a second. The rest would time out in
the core's queue, where no flow control can see them, and their retries would keep it full.
"""

from __future__ import annotations

import asyncio
import importlib
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

import grpc.aio
from typing_extensions import override

# How many calls are requested from the core in advance.
_AHEAD = 128

# grpcio has no public hook. If a release renames the methods below, calls are accepted as that release has it.
_cygrpc: Any = importlib.import_module("grpc._cython.cygrpc")
_AioServer: Any = _cygrpc.AioServer


def server(options: Sequence[tuple[str, Any]]) -> grpc.aio.Server:
    """Like `grpc.aio.server`."""
    _cygrpc.AioServer = _Server
    try:
        return grpc.aio.server(options=options)
    finally:
        _cygrpc.AioServer = _AioServer


class _Ready(asyncio.Future[Any]):
    """A future that calls back at once when it is done, so that `asyncio.wait` returns without yielding."""

    @override
    def add_done_callback(self, fn: Callable[[Any], object], /, *, context: Any = None) -> None:
        if self.done():
            fn(self)
        else:
            super().add_done_callback(fn, context=context)


class _Server(_AioServer):  # type: ignore[misc]
    """Hands the main loop calls that have already arrived."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._requests: set[asyncio.Task[None]] = set()
        self._arrived: deque[object] = deque()
        self._wanted: _Ready | None = None

    def _make_request_call_future(self, method: bytes | None) -> Any:
        if method is not None:
            return super()._make_request_call_future(method)
        wanted = self._wanted = _Ready()
        if self._arrived:
            wanted.set_result(self._arrived.popleft())
        for _ in range(_AHEAD - len(self._requests) - len(self._arrived)):
            self._requests.add(asyncio.create_task(self._request(), name="request-call"))
        return wanted

    async def _request(self) -> None:
        outcome: object
        try:
            # After its shutdown the core's server is freed.
            outcome = await self._request_call() if self.is_running() else _cygrpc._RequestCallError()
        except Exception as error:
            outcome = error
        finally:
            self._requests.discard(asyncio.current_task())
        wanted = self._wanted
        if wanted is None or wanted.done():
            if not isinstance(outcome, Exception):
                self._arrived.append(outcome)
        elif isinstance(outcome, Exception):
            wanted.set_exception(outcome)
        else:
            wanted.set_result(outcome)

    async def _server_main_loop(self, started: asyncio.Future[bool]) -> None:
        try:
            await super()._server_main_loop(started)
        finally:
            requests = list(self._requests)
            for request in requests:
                request.cancel()
            await asyncio.gather(*requests, return_exceptions=True)
            # The core's shutdown waits until every call is released.
            self._wanted = None
            self._arrived.clear()
