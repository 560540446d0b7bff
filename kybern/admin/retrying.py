"""Repeats the requests that fail because the API, or the way to it, is away for a while."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, TypeVar

from kybern.admin.reporting import Notice, Report
from kybern.api.errors import StatusError
from kybern.client.objects import ObjectsClient

if TYPE_CHECKING:
    import aiohttp

T = TypeVar("T")

# Seconds for which the API may be away.
API_TIMEOUT = 120.0
_BRIEF = 0.9
_PAUSE = 0.5
_SILENT_FAILURES = 4


def is_transient(error: StatusError) -> bool:
    """Whether the same request may succeed later."""
    return error.code >= 500 or error.code == 429


def is_store_full(error: StatusError) -> bool:
    """Whether a request has failed because nothing can be added until somebody makes room."""
    return any(cause.reason == "StoreFull" for cause in error.causes)


async def retried(
    call: Callable[[], Awaitable[T]],
    report: Report = lambda _: None,
    patience: float = API_TIMEOUT,
    *,
    when: Callable[[StatusError], bool] = is_transient,
    every: float = _PAUSE,
) -> T:
    """Repeat a call for `patience` seconds from its first failure, and say why. Raises its last StatusError.

    `when` chooses the failures that are worth another try, which comes after `every` seconds.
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
    """Another client, whose requests are repeated. One may arrive twice, which must have the effect of once.

    So each new object needs a name, and the deletion of an object that a controller makes again needs its uid.
    """

    def __init__(self, api: ObjectsClient, report: Report) -> None:
        self._api = api
        self._report = report
        self._is_reachable = False

    @property
    def server(self) -> str:
        """As `Api.server`."""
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
        """As `Api.ask`."""
        # A wrong address must fail quickly. So must Kybern's own routes, whose failure may be that of a lost node.
        is_about_objects = path.startswith("/api")
        patience = API_TIMEOUT if self._is_reachable and is_about_objects else _BRIEF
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
        """As `Api.upload`. A stream can be read only once, so its caller has to repeat it."""
        return await self._api.upload(path, query, body)

    def stream(
        self, path: str, query: Mapping[str, str], silence: float, body: bytes = b""
    ) -> AsyncGenerator[bytes, None]:
        """As `Api.stream`."""
        return self._api.stream(path, query, silence, body)

    def socket(  # type: ignore[override]
        self, path: str, query: Sequence[tuple[str, str]], protocol: str, *others: str
    ) -> AbstractAsyncContextManager[aiohttp.ClientWebSocketResponse]:
        """As `Api.socket`."""
        return self._api.socket(path, query, protocol, *others)
