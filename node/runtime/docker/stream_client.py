"""Opens a container engine's streams with aiohttp, on the event loop. docker-py would hold a thread for each.

Each stream has a session of its own, because it occupies its connection until it ends. The most frequent reads go this
way too; `EngineClient.get` says why.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from typing import Any

import aiohttp
from aiohttp.http import HttpProcessingError
from yarl import URL

from node.runtime.docker import timeouts
from node.runtime.docker.endpoint import Endpoint
from node.runtime.docker.errors import ConnectionLostError, EngineError, deadline_error, unavailable_error
from node.runtime.docker.streams import Duplex, read_up_to
from node.runtime.interface import ContainerRuntimeError

# Error bodies are a line of text.
_MAX_ERROR_BYTES = 64 * 1024


class StreamClient:
    """The streams of one engine.

    Its methods raise EngineError when the engine answers with an error, and ContainerRuntimeError with `unavailable`
    when it does not answer.
    """

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._reads: aiohttp.ClientSession | None = None
        self._is_closed = False

    @contextlib.asynccontextmanager
    async def open(
        self,
        method: str,
        path: str,
        query: Mapping[str, Any] | None = None,
        *,
        headers: Mapping[str, str] | None = None,
        answer_seconds: float | None = timeouts.STREAM_START,
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """The body of an answer, as it comes in. Only the head must come within `answer_seconds`."""
        async with (
            self._request(method, path, answer_seconds, params=query, headers=headers) as response,
            contextlib.aclosing(_body(response)) as body,
        ):
            yield body

    async def upgrade(
        self,
        path: str,
        query: Mapping[str, Any] | None = None,
        body: Any = None,
        headers: Mapping[str, str] | None = None,
    ) -> Duplex:
        """The connection of a process, which the caller must close. `headers` can ask for another protocol than TCP."""
        headers = {"Connection": "Upgrade", "Upgrade": "tcp", **(headers or {})}
        with contextlib.ExitStack() as on_failure:
            options = {"params": query, "json": body, "headers": headers}
            async with self._request("POST", path, timeouts.STREAM_START, **options) as response:
                if response.status != 101 or response.connection is None:
                    raise ContainerRuntimeError(f"the runtime does not serve streams: HTTP {response.status}")
                duplex = on_failure.enter_context(contextlib.closing(_taken_over(response.connection)))
            on_failure.pop_all()
        return duplex

    async def get(self, path: str, query: Mapping[str, Any] | None = None) -> Any:
        """The decoded answer to a read. Reads share their connections, which stay open until `close`."""
        if self._is_closed:
            raise unavailable_error("is not in use any more")
        self._reads = self._reads or self._new_session()
        async with self._failures(f"GET {path}", timeouts.REQUEST):
            response = await self._send(self._reads, "GET", path, params=query)
            with contextlib.closing(response):
                data = await response.read()
        try:
            return json.loads(data)
        except ValueError as error:
            raise ContainerRuntimeError(f"the engine's answer to GET {path} is not JSON: {error}") from error

    async def close(self) -> None:
        """Close the connections of the reads."""
        self._is_closed = True
        if self._reads is not None:
            await self._reads.close()

    @contextlib.asynccontextmanager
    async def _request(
        self, method: str, path: str, seconds: float | None, **options: Any
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        async with self._new_session() as session:
            async with self._failures(f"{method} {path}", seconds):
                response = await self._send(session, method, path, **options)
            with contextlib.closing(response):
                yield response

    def _new_session(self) -> aiohttp.ClientSession:
        path = self._endpoint.path
        return aiohttp.ClientSession(
            # With a limit, reads of containers that hang would hold up the reads of all others.
            connector=aiohttp.UnixConnector(path, limit=0) if path else aiohttp.TCPConnector(limit=0),
            # The default would end every stream after five minutes.
            timeout=aiohttp.ClientTimeout(connect=timeouts.CONNECT),
            # Newer engines would compress archives, which only costs time on one machine.
            skip_auto_headers=["Accept-Encoding"],
            cookie_jar=aiohttp.DummyCookieJar(),
        )

    async def _send(
        self, session: aiohttp.ClientSession, method: str, path: str, **options: Any
    ) -> aiohttp.ClientResponse:
        url = URL.build(scheme="http", host=self._endpoint.host, port=self._endpoint.port, path=path)
        response = await session.request(method, url, allow_redirects=False, **options)
        if response.status < 400:
            return response
        with contextlib.closing(response):
            raise _refusal(response.status, await read_up_to(response.content.iter_any(), _MAX_ERROR_BYTES))

    @contextlib.asynccontextmanager
    async def _failures(self, request: str, seconds: float | None) -> AsyncIterator[None]:
        """Limit the block's time, and turn the errors of aiohttp into ours."""
        try:
            async with asyncio.timeout(seconds):
                yield
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            raise self._endpoint.unreachable_error(error) from error
        except TimeoutError as error:
            raise deadline_error(seconds, request) from error
        except (aiohttp.ClientError, HttpProcessingError, OSError) as error:
            raise ConnectionLostError(error) from error


async def _body(response: aiohttp.ClientResponse) -> AsyncGenerator[bytes, None]:
    try:
        async for data in response.content.iter_any():
            yield data
    except (aiohttp.ClientError, HttpProcessingError, OSError) as error:
        raise unavailable_error("closed the connection", error) from error


def _refusal(status: int, body: bytes) -> EngineError:
    try:
        message = json.loads(body).get("message")
    except (ValueError, AttributeError):
        message = body.decode(errors="replace").strip()
    return EngineError(status, str(message or f"HTTP {status}"))


def _taken_over(connection: aiohttp.connector.Connection) -> Duplex:
    """Move an upgraded connection to asyncio's streams. aiohttp itself can continue only with WebSocket."""
    handler, transport, reader = connection.protocol, connection.transport, asyncio.StreamReader()
    assert handler is not None  # noqa: S101 - the response has not released it
    # aiohttp has no public name for what has arrived behind the head.
    early = handler._tail
    if transport is None or transport.is_closing():
        # A quick process has ended already.
        reader.feed_data(early)
        reader.feed_eof()
        return Duplex(reader, None)
    # Without its transport, aiohttp cannot close the connection together with the session.
    handler.transport = None
    protocol = asyncio.StreamReaderProtocol(reader)
    transport.set_protocol(protocol)
    protocol.connection_made(transport)
    transport.resume_reading()
    reader.feed_data(early)
    return Duplex(reader, asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop()))
