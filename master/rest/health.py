"""`/livez`, `/readyz` and `/healthz`: named checks, each with a path of its own below these.

`?verbose` lists the checks, `?exclude=NAME` leaves one out. A server that lost its store is alive all the same:
starting it again would not help.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from aiohttp import web

from kybern.api.errors import no_such_path
from kybern.clock import Clock

log = logging.getLogger(__name__)

Check = Callable[[], Awaitable[bool]]

_STORE_TIMEOUT = 2.0
# An election of the store's leader takes less; balancers must not take every master out for it.
_STORE_GRACE_PERIOD = 10.0


class Health:
    """Answers for the health of a server.

    Args:
        ready: Whether the cache is filled and follows the store.
        stopping: Whether the server is shutting down.
        ask_store: A cheap store request that raises on failure; None if there is no store.
        clock: Measures how long the store has been unreachable.
    """

    def __init__(
        self,
        ready: Callable[[], bool],
        stopping: Callable[[], bool],
        ask_store: Callable[[], Awaitable[object]] | None,
        clock: Clock,
    ) -> None:
        self.ready = ready
        self._stopping = stopping
        self._ping_store = ask_store
        self._clock = clock
        self._store_seen_at = clock.monotonic()
        alive: dict[str, Check] = {"ping": self._ping}
        store_checks: dict[str, Check] = {"etcd": self._store} if ask_store else {}
        prepared = {**alive, **store_checks, "informer-sync": self._synced, "shutdown": self._not_stopping}
        self._checks: Mapping[str, Mapping[str, Check]] = {"healthz": alive, "livez": alive, "readyz": prepared}

    def serves(self, path: str) -> bool:
        """Whether a path is one of these."""
        return path[1:].partition("/")[0] in self._checks

    async def handle(self, request: web.BaseRequest, path: str) -> web.Response:
        """200 if all requested checks pass, otherwise 500.

        Raises:
            StatusError: 404 when there is no check of that name.
        """
        group, _, name = path[1:].partition("/")
        checks = self._checks[group]
        if name:
            if name not in checks:
                raise no_such_path()
            checks = {name: checks[name]}
        excluded = request.query.getall("exclude", [])
        outcomes = {n: "excluded" if n in excluded else await _outcome(n, check) for n, check in checks.items()}
        good = "failed" not in outcomes.values()
        verdict = f"{group} check {'passed' if good else 'failed'}"
        if good and "verbose" not in request.query:
            return web.Response(text="ok")
        signs = {"ok": "[+]{} ok", "excluded": "[+]{} excluded: ok", "failed": "[-]{} failed: reason withheld"}
        lines = [signs[outcome].format(n) for n, outcome in outcomes.items()]
        return web.Response(text="\n".join([*lines, verdict, ""]), status=200 if good else 500)

    async def _ping(self) -> bool:
        return True

    async def _synced(self) -> bool:
        return self.ready()

    async def _not_stopping(self) -> bool:
        return not self._stopping()

    async def _store(self) -> bool:
        if self._ping_store is None:
            return True
        try:
            async with asyncio.timeout(_STORE_TIMEOUT):
                await self._ping_store()
        except Exception as error:
            log.debug("the store does not answer: %s", error)
            return self._clock.monotonic() - self._store_seen_at < _STORE_GRACE_PERIOD
        self._store_seen_at = self._clock.monotonic()
        return True


async def _outcome(name: str, check: Check) -> str:
    if await check():
        return "ok"
    log.warning("the health check %s fails", name)
    return "failed"
