"""Retries the requests that fail because the API is unavailable or unreachable for a while.

Long commands, such as a restore or `kybern compose up`, use this so that a master's restart does not end them halfway.
`retried` repeats one call, and `RetryingClient` repeats every request of a client.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, TypeVar

from cli.shared.reporting import Notice, Report
from kybern.api.errors import StatusError
from kybern.client.objects import ObjectsClient

if TYPE_CHECKING:
    import aiohttp

T = TypeVar("T")

# Seconds for which requests are retried while the API is unavailable.
API_TIMEOUT = 120.0
# Seconds for which `RetryingClient` retries the requests that are meant to fail quickly.
_BRIEF_TIMEOUT = 0.9
_PAUSE = 0.5
# The number of failures that pass before the user is told why the command waits.
_SILENT_FAILURES = 4


def is_transient(error: StatusError) -> bool:
    """Return whether the same request may succeed later."""
    return error.code >= 500 or error.code == 429


def is_store_full(error: StatusError) -> bool:
    """Return whether a request has failed because the store has reached its quota."""
    return any(cause.reason == "StoreFull" for cause in error.causes)


async def retried(
    call: Callable[[], Awaitable[T]],
    report: Report = lambda _: None,
    patience: float = API_TIMEOUT,
    *,
    when: Callable[[StatusError], bool] = is_transient,
    every: float = _PAUSE,
) -> T:
    """Retry a call for up to `patience` seconds from its first failure, and return its result.

    `when` selects the errors to retry, and `every` is the pause in seconds. After a few failures, the reason is
    reported once. Raises the call's last StatusError.
    """
    now = asyncio.get_running_loop().time
    failures: list[float] = []
    while True:
        try:
            return await call()
        except StatusError as error:
            failures.append(now())
            if not when(error) or now() - failures[0] > patience:
                raise
            if len(failures) == _SILENT_FAILURES + 1:
                report(Notice(f"waiting: {error.message}"))
        await asyncio.sleep(every)


class RetryingClient(ObjectsClient):
    """Wraps a client, and retries its requests after transient errors.

    A request may therefore arrive twice, and must be safe to repeat. So a new object needs a fixed name, and deleting
    an object that a controller creates again needs its uid as a precondition.
    """

    def __init__(self, api: ObjectsClient, report: Report) -> None:
        self._api = api
        self._report = report
        self._is_reachable = False

    @property
    def server(self) -> str:
        """The wrapped client's server URL."""
        return self._api.server

    async def ask(
        self,
        method: str,
        path: str,
        query: Mapping[str, str],
        body: bytes | None = None,
        media_type: str = "application/json",
        seconds: float = 60.0,
    ) -> bytes:
        """Send a request as `Api.ask` does, and retry it after transient errors."""
        # Long retries are only for a server that has answered before, so that a wrong address fails quickly. Kybern's
        # own routes fail quickly too, because their error may come from a lost node.
        is_about_objects = path.startswith("/api")
        patience = API_TIMEOUT if self._is_reachable and is_about_objects else _BRIEF_TIMEOUT
        try:
            answer = await retried(
                lambda: self._api.ask(method, path, query, body, media_type, seconds),
                self._report,
                patience,
                when=lambda error: is_transient(error) and not is_store_full(error),
            )
        except StatusError as error:
            if is_about_objects and is_transient(error):
                self._is_reachable = False
            raise
        self._is_reachable = True
        return answer

    async def upload(self, path: str, query: Mapping[str, str], body: AsyncIterable[bytes]) -> bytes:
        """Upload as `Api.upload` does, without retries: the body can be read only once, so the caller has to retry."""
        return await self._api.upload(path, query, body)

    def stream(
        self, path: str, query: Mapping[str, str], silence: float, body: bytes = b""
    ) -> AsyncGenerator[bytes, None]:
        """Stream as `Api.stream` does, without retries."""
        return self._api.stream(path, query, silence, body)

    def socket(  # type: ignore[override]
        self, path: str, query: Sequence[tuple[str, str]], protocol: str, *others: str
    ) -> AbstractAsyncContextManager[aiohttp.ClientWebSocketResponse]:
        """Open a WebSocket as `Api.socket` does, without retries."""
        return self._api.socket(path, query, protocol, *others)
