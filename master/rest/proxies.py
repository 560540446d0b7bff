"""The `proxy` subresource of pods, services and nodes, which forwards HTTP requests.

Pods are reached through their node's agent, so a master needs no route to the pod network. Pages appear under the API's
address, so root-relative links and redirects are rewritten.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp
from aiohttp import hdrs, web
from aiohttp.client_proto import ResponseHandler
from multidict import CIMultiDict
from yarl import URL

from kybern.api.errors import Reason, StatusError, bad_request
from kybern.api.resources import PODS
from master.interface import Backend, Handlers, Target
from master.rest.connection import Sessions
from master.rest.forwards import Relay
from master.rest.nodes import NodeAgents
from master.rest.objects import Call
from master.rest.shells import stop_task
from master.rest.summaries import agent_answer
from master.rest.transports import UpgradedConnection
from master.rest.upgrades import PROTOCOLS, WEBSOCKET, offered

VERBS = {"GET": "get", "HEAD": "get", "POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}

# Hop-by-hop headers, and credentials that are meant only for the API server.
_OWN = frozenset({
    "connection", "keep-alive", "proxy-authenticate", "proxy-authorization", "proxy-connection", "te", "trailer",
    "transfer-encoding", "upgrade", "authorization", "accept-encoding", "expect",
})  # fmt: skip
_CONNECT_SECONDS = 10.0
_PIECE = 64 * 1024
_MOST_HEAD = 64 * 1024
# Longer pages are passed on as they are.
_MOST_PAGE = 4 * 1024 * 1024
_LINKS = re.compile(
    rb"""(\s(?:href|src|action|formaction|cite|background|poster|data|codebase|manifest|longdesc)\s*=\s*["']?)(/(?!/))""",
    re.IGNORECASE,
)


class Proxies:
    """The subresource `proxy`."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents, sessions: Sessions) -> None:
        self._handlers = handlers
        self._nodes = nodes
        self._sessions = sessions

    async def proxy(self, call: Call, rest: str) -> web.StreamResponse:
        """Pass a request on; `rest` is what follows `/proxy` in its path, percent-encoded."""
        request = call.request
        backend = await self._handlers.reach(call.user, call.target, verb=VERBS[request.method])
        if not rest and request.method in ("GET", "HEAD"):
            # Without the trailing slash, the page's relative links would break.
            query = f"?{request.rel_url.raw_query_string}" if request.rel_url.raw_query_string else ""
            return web.Response(status=301, headers={"Location": f"{request.rel_url.raw_path}/{query}"})
        if backend.location is not None and not backend.pod:
            async with self._nodes.stub(backend.location) as stub:
                return await agent_answer(stub, rest.strip("/"))
        response: web.StreamResponse | None = None
        async with self._sessions.hold(request), self.connected(call.target, backend) as wire:
            exchange = Exchange(request, backend, rest or "/", Guise(_context() if backend.secure else None))
            if "upgrade" in request.headers.get("Connection", "").lower():
                response = await exchange.upgrade(wire)
            else:
                response = await exchange.run(wire)
        if response is None:
            raise ConnectionResetError("the client disconnected or the server is stopping")
        return response

    @asynccontextmanager
    async def connected(self, target: Target, backend: Backend) -> AsyncIterator[socket.socket]:
        """A connection to the backend.

        Raises:
            StatusError: 503 when there is none.
        """
        try:
            if backend.location is None:
                yield await _dial(backend.host, backend.port)
                return
            ours, theirs = socket.socketpair()
            ours.setblocking(False)
            pipe = _SocketPipe(*await asyncio.open_connection(sock=theirs, limit=_PIECE))
            pod = Target(PODS, target.namespace, backend.pod)
            relay = asyncio.create_task(Relay(self._nodes, pod, backend.location).run(backend.port, pipe))
            try:
                yield ours
            except (aiohttp.ClientError, OSError, EOFError) as error:
                raise _unreachable(pipe.problem or _why(error)) from None
            finally:
                await stop_task(relay)
                pipe.close()
        except (aiohttp.ClientError, OSError, EOFError) as error:
            raise _unreachable(_why(error)) from None


async def _dial(host: str, port: int) -> socket.socket:
    loop = asyncio.get_running_loop()
    wire = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    wire.setblocking(False)
    try:
        async with asyncio.timeout(_CONNECT_SECONDS):
            await loop.sock_connect(wire, (host, port))
    except BaseException:
        wire.close()
        raise
    return wire


def _why(error: Exception) -> str:
    for tls in (error, error.__cause__):
        if isinstance(tls, ssl.SSLError):
            # The errno is OpenSSL's, which aiohttp passes on.
            return str(tls)
    number = error.errno if isinstance(error, OSError) else None
    return os.strerror(number) if number else str(error) or type(error).__name__


def _unreachable(why: str) -> StatusError:
    return StatusError(503, Reason.SERVICE_UNAVAILABLE, f"error trying to reach service: {why}")


class _SocketPipe:
    """The end of a forwarded connection that the HTTP client speaks into."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self.problem = ""

    async def read(self) -> bytes | None:
        return await self._reader.read(_PIECE) or None

    async def write(self, data: bytes) -> None:
        self._writer.write(data)
        await self._writer.drain()

    async def finish(self, problem: str) -> None:
        self.problem = problem
        self.close()

    def close(self) -> None:
        self._writer.close()


@dataclass(frozen=True, slots=True)
class Guise:
    """How to forward a request: TLS context, server name and replacement headers.

    A header takes the place of all whose names begin with one of `replaced`, in lower case.
    """

    context: ssl.SSLContext | None
    name: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    replaced: tuple[str, ...] = ()


class Exchange:
    """One request and its answer."""

    def __init__(self, request: web.BaseRequest, backend: Backend, path: str, guise: Guise) -> None:
        self._request = request
        self._path = path
        self._guise = guise
        raw = request.rel_url.raw_path
        # Where the backend's root is, as the client sees it.
        self._base = raw[: len(raw) - len(path)].rstrip("/")
        self._origin = f"{'https' if backend.secure else 'http'}://{backend.host or 'pod'}:{backend.port}"

    @property
    def _target(self) -> str:
        query = self._request.rel_url.raw_query_string
        return f"{self._path}?{query}" if query else self._path

    def _headers(self) -> CIMultiDict[str]:
        request = self._request
        known = ((k, v) for k, v in request.headers.items() if k.lower() not in _OWN)
        headers = CIMultiDict((k, v) for k, v in known if not k.lower().startswith(self._guise.replaced))
        if PROTOCOLS in headers:
            # Browsers carry their token there.
            headers[PROTOCOLS] = ", ".join(offered(request, WEBSOCKET))
        headers.extend(self._guise.headers)
        forwarded = [*request.headers.getall("X-Forwarded-For", []), request.remote or ""]
        headers["X-Forwarded-For"] = ", ".join(filter(None, forwarded))
        headers["X-Forwarded-Uri"] = f"{self._base}{self._path}"
        headers["X-Forwarded-Host"] = request.headers.get("Host", "")
        headers["X-Forwarded-Proto"] = "https"
        return headers

    async def run(self, wire: socket.socket) -> web.StreamResponse:
        """Ask, and pass the answer on as it comes."""
        has_body = self._request.body_exists
        async with (
            aiohttp.ClientSession(
                connector=OneConnection(wire, self._guise.context, self._guise.name),
                cookie_jar=aiohttp.DummyCookieJar(),
                auto_decompress=False,
                timeout=aiohttp.ClientTimeout(total=None),
                skip_auto_headers=(hdrs.USER_AGENT, hdrs.ACCEPT, hdrs.ACCEPT_ENCODING, hdrs.CONTENT_TYPE),
            ) as session,
            session.request(
                self._request.method,
                URL(self._origin + self._target, encoded=True),
                headers=self._headers(),
                data=self._request.content if has_body else None,
                allow_redirects=False,
            ) as answer,
        ):
            response = web.StreamResponse(
                status=answer.status, reason=answer.reason, headers=self._told(answer.headers)
            )
            if answer.content_type == "text/html" and (answer.content_length or 0) <= _MOST_PAGE:
                await self._page(answer, response)
                return response
            await response.prepare(self._request)
            async for piece in answer.content.iter_any():
                await response.write(piece)
        return response

    async def _page(self, answer: aiohttp.ClientResponse, response: web.StreamResponse) -> None:
        """A page whose links lead back here. Pages that are too long or encoded pass as they are."""
        head = await answer.content.read(_MOST_PAGE) if hdrs.CONTENT_ENCODING not in answer.headers else b""
        if self._request.method != "HEAD":
            response.headers.pop(hdrs.CONTENT_LENGTH, None)
        await response.prepare(self._request)
        await response.write(rewrite_links(head, self._base))
        async for piece in answer.content.iter_any():
            await response.write(piece)

    def _told(self, headers: Mapping[str, str]) -> CIMultiDict[str]:
        told = CIMultiDict((k, v) for k, v in headers.items() if k.lower() not in _OWN)
        if "Location" in told:
            told["Location"] = rewrite_location(told["Location"], self._base, self._origin)
        return told

    async def upgrade(self, wire: socket.socket) -> web.StreamResponse:
        """Ask for another protocol; when the backend agrees, the bytes of both sides are passed on as they are."""
        request = self._request
        context = self._guise.context
        reader, writer = await asyncio.open_connection(
            sock=wire, limit=_MOST_HEAD, ssl=context, server_hostname=self._guise.name if context else None
        )
        try:
            headers = self._headers()
            headers["Connection"], headers["Upgrade"] = "Upgrade", request.headers.get("Upgrade", "")
            lines = [f"{request.method} {self._target} HTTP/1.1", *(f"{k}: {v}" for k, v in headers.items())]
            if any("\n" in line or "\r" in line for line in lines):
                raise bad_request("a request header contains a line break")
            writer.write("\r\n".join([*lines, "", ""]).encode())
            status, told = _read_head(await reader.readuntil(b"\r\n\r\n"))
            if status != 101:
                body = await reader.read(_PIECE)
                return web.Response(status=status, body=body, headers=self._told(told))
            connection = UpgradedConnection(request)
            kept = {k: v for k, v in told.items() if k.lower() not in ("connection", "content-length")}
            response = await connection.start(kept)
            up = asyncio.create_task(_pump(connection, writer))
            try:
                while data := await reader.read(_PIECE):
                    await connection.write(data)
            finally:
                await stop_task(up)
            return response
        finally:
            writer.close()


async def _pump(connection: UpgradedConnection, writer: asyncio.StreamWriter) -> None:
    while data := await connection.read():
        writer.write(data)
        await writer.drain()
    writer.write_eof()


def _read_head(head: bytes) -> tuple[int, CIMultiDict[str]]:
    """Status and headers of an answer.

    Raises:
        EOFError: when it is malformed.
    """
    first, *lines = head.decode("latin-1").split("\r\n")
    parts = first.split(" ", 2)
    if len(parts) < 2 or not parts[0].startswith("HTTP/1.") or not parts[1].isdecimal():
        raise EOFError("the answer is not HTTP/1.1")
    headers = CIMultiDict((k.strip(), v.strip()) for k, _, v in (line.partition(":") for line in lines if ":" in line))
    return int(parts[1]), headers


class OneConnection(aiohttp.BaseConnector):
    """Connects an HTTP client to a socket that is open already; with a context by TLS, to the server of that name."""

    def __init__(self, wire: socket.socket, context: ssl.SSLContext | None, name: str = "") -> None:
        super().__init__(force_close=True)
        self._wire = wire
        self._context = context
        self._name = name

    async def _create_connection(self, req: Any, traces: Any, timeout: Any) -> ResponseHandler:
        loop = asyncio.get_running_loop()
        _, protocol = await loop.create_connection(
            lambda: ResponseHandler(loop),
            sock=self._wire,
            ssl=self._context,
            server_hostname=self._name if self._context else None,
        )
        return protocol


def _context() -> ssl.SSLContext:
    """TLS without verification, as in Kubernetes: no known authority signs the certificates of pods."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def rewrite_links(page: bytes, base: str) -> bytes:
    """A page whose links to the root of its site lead below `base`."""
    return _LINKS.sub(lambda m: m[1] + base.encode() + m[2], page)


def rewrite_location(location: str, base: str, origin: str) -> str:
    """A redirect inside the site as it is seen from outside; others stay."""
    local = location.removeprefix(origin)
    return base + local if local.startswith("/") and not local.startswith("//") else location
