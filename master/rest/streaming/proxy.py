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
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from typing import Any

import aiohttp
from aiohttp import hdrs, web
from aiohttp.client_proto import ResponseHandler
from multidict import CIMultiDict
from yarl import URL

from kybern.api.errors import Reason, StatusError, bad_request
from kybern.api.resources import PODS
from kybern.tls_client import context_trusting
from master.interface import Backend, Handlers, Target
from master.rest.http.connection import Sessions
from master.rest.http.upgrades import PROTOCOLS, WEBSOCKET, offered
from master.rest.objects import ResourceRequest
from master.rest.streaming.node_client import NodeAgents
from master.rest.streaming.node_stats import agent_response
from master.rest.streaming.portforward import Relay
from master.rest.streaming.remotecommand import stop_tasks
from master.rest.streaming.spdy_transports import UpgradedConnection

# OPTIONS has no verb: as in Kubernetes, only a rule for all verbs allows it.
VERBS = {
    "GET": "get", "HEAD": "get", "POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete", "OPTIONS": "",
}  # fmt: skip

# Hop-by-hop headers, and credentials that are meant only for the API server.
_STRIPPED_HEADERS = frozenset({
    "connection", "keep-alive", "proxy-authenticate", "proxy-authorization", "proxy-connection", "te", "trailer",
    "transfer-encoding", "upgrade", "authorization", "accept-encoding", "expect",
})  # fmt: skip
_CONNECT_TIMEOUT = 10.0
_CHUNK_BYTES = 64 * 1024
_MAX_HEADER_BYTES = 64 * 1024
# Longer pages are passed on as they are.
_MAX_REWRITTEN_BYTES = 4 * 1024 * 1024
# Each link grows by the base, which a client can pad with slashes.
_MAX_BASE_LENGTH = 512
_LINKS = re.compile(
    rb"""(\s(?:href|src|action|formaction|cite|background|poster|data|codebase|manifest|longdesc)\s*=\s*["']?)(/(?!/))""",
    re.IGNORECASE,
)


class ProxyHandler:
    """The subresource `proxy`."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents, sessions: Sessions) -> None:
        self._handlers = handlers
        self._nodes = nodes
        self._sessions = sessions

    async def proxy(self, call: ResourceRequest, rest: str) -> web.StreamResponse:
        """Pass a request on; `rest` is what follows `/proxy` in its path, percent-encoded."""
        request = call.request
        backend = await self._handlers.reach(call.user, call.target, verb=VERBS[request.method])
        if not rest and request.method in ("GET", "HEAD"):
            # Without the trailing slash, the page's relative links would break.
            query = f"?{request.rel_url.raw_query_string}" if request.rel_url.raw_query_string else ""
            return web.Response(status=301, headers={"Location": f"{request.rel_url.raw_path}/{query}"})
        if backend.location is not None and not backend.pod:
            async with self._nodes.stub(backend.location) as stub:
                return await agent_response(stub, rest.strip("/"))
        response: web.StreamResponse | None = None
        async with self._sessions.hold(request), self.connected(call.target, backend) as sock:
            exchange = ProxiedRequest(
                request, backend, rest or "/", ForwardingOptions(_context() if backend.secure else None)
            )
            if "upgrade" in request.headers.get("Connection", "").lower():
                response = await exchange.upgrade(sock)
            else:
                response = await exchange.run(sock)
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
            pipe = _SocketPipe(*await asyncio.open_connection(sock=theirs, limit=_CHUNK_BYTES))
            pod = Target(PODS, target.namespace, backend.pod)
            # At the pod's address, as Kubernetes does: what listens on loopback is meant for the pod alone.
            to_pod = Relay(self._nodes, pod, backend.location, backend.location.addresses)
            relay = asyncio.create_task(to_pod.run(backend.port, pipe))
            try:
                yield ours
            except (aiohttp.ClientError, OSError, EOFError) as error:
                raise _unreachable(pipe.problem or _describe_error(error)) from None
            finally:
                with closing(pipe):
                    await stop_tasks(relay)
        except (aiohttp.ClientError, OSError, EOFError) as error:
            raise _unreachable(_describe_error(error)) from None


async def _dial(host: str, port: int) -> socket.socket:
    loop = asyncio.get_running_loop()
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    sock.setblocking(False)
    try:
        async with asyncio.timeout(_CONNECT_TIMEOUT):
            await loop.sock_connect(sock, (host, port))
    except BaseException:
        sock.close()
        raise
    return sock


def _describe_error(error: Exception) -> str:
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
        return await self._reader.read(_CHUNK_BYTES) or None

    async def write(self, data: bytes) -> None:
        self._writer.write(data)
        await self._writer.drain()

    async def finish(self, problem: str) -> None:
        self.problem = problem
        self.close()

    def close(self) -> None:
        self._writer.close()


@dataclass(frozen=True, slots=True)
class ForwardingOptions:
    """How to forward a request: TLS context, server name and replacement headers.

    A header takes the place of all whose names begin with one of `replaced`, in lower case.
    """

    context: ssl.SSLContext | None
    name: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    replaced: tuple[str, ...] = ()
    # Whether a redirect is passed on. A client of the API would follow it with its credentials.
    redirects: bool = True


class ProxiedRequest:
    """One request and its answer."""

    def __init__(self, request: web.BaseRequest, backend: Backend, path: str, forwarding: ForwardingOptions) -> None:
        self._request = request
        self._path = path
        self._options = forwarding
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
        end_to_end = ((k, v) for k, v in request.headers.items() if k.lower() not in _STRIPPED_HEADERS)
        headers = CIMultiDict((k, v) for k, v in end_to_end if not k.lower().startswith(self._options.replaced))
        if PROTOCOLS in headers:
            # Browsers carry their token there.
            headers[PROTOCOLS] = ", ".join(offered(request, WEBSOCKET))
        headers.extend(self._options.headers)
        forwarded = [*request.headers.getall("X-Forwarded-For", []), request.remote or ""]
        headers["X-Forwarded-For"] = ", ".join(filter(None, forwarded))
        headers["X-Forwarded-Uri"] = f"{self._base}{self._path}"
        headers["X-Forwarded-Host"] = request.headers.get("Host", "")
        headers["X-Forwarded-Proto"] = "https"
        return headers

    async def run(self, sock: socket.socket) -> web.StreamResponse:
        """Ask, and pass the answer on as it comes."""
        has_body = self._request.body_exists
        async with (
            aiohttp.ClientSession(
                connector=SocketConnector(sock, self._options.context, self._options.name),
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
            ) as upstream,
        ):
            response = web.StreamResponse(
                status=upstream.status,
                reason=upstream.reason,
                headers=self._response_headers(upstream.status, upstream.headers),
            )
            if upstream.content_type == "text/html" and (upstream.content_length or 0) <= _MAX_REWRITTEN_BYTES:
                await self._page(upstream, response)
                return response
            await response.prepare(self._request)
            async for piece in upstream.content.iter_any():
                await response.write(piece)
        return response

    async def _page(self, upstream: aiohttp.ClientResponse, response: web.StreamResponse) -> None:
        """A page whose links lead back here. Pages that are too long or encoded pass as they are."""
        head = (
            await upstream.content.read(_MAX_REWRITTEN_BYTES) if hdrs.CONTENT_ENCODING not in upstream.headers else b""
        )
        if self._request.method != "HEAD":
            response.headers.pop(hdrs.CONTENT_LENGTH, None)
        await response.prepare(self._request)
        await response.write(rewrite_links(head, self._base))
        async for piece in upstream.content.iter_any():
            await response.write(piece)

    def _response_headers(self, status: int, headers: Mapping[str, str]) -> CIMultiDict[str]:
        response_headers = CIMultiDict((k, v) for k, v in headers.items() if k.lower() not in _STRIPPED_HEADERS)
        if "Location" in response_headers:
            if 300 <= status < 400 and not self._options.redirects:
                raise StatusError(502, Reason.INTERNAL, "the server answers with a redirect, which is not passed on")
            response_headers["Location"] = rewrite_location(response_headers["Location"], self._base, self._origin)
        return response_headers

    async def upgrade(self, sock: socket.socket) -> web.StreamResponse:
        """Ask for another protocol; when the backend agrees, the bytes of both sides are passed on as they are."""
        request = self._request
        context = self._options.context
        reader, writer = await asyncio.open_connection(
            sock=sock, limit=_MAX_HEADER_BYTES, ssl=context, server_hostname=self._options.name if context else None
        )
        try:
            headers = self._headers()
            headers["Connection"], headers["Upgrade"] = "Upgrade", request.headers.get("Upgrade", "")
            lines = [f"{request.method} {self._target} HTTP/1.1", *(f"{k}: {v}" for k, v in headers.items())]
            if any("\n" in line or "\r" in line for line in lines):
                raise bad_request("a request header contains a line break")
            writer.write("\r\n".join([*lines, "", ""]).encode())
            status, response_headers = _read_head(await reader.readuntil(b"\r\n\r\n"))
            if status != 101:
                # The backend keeps the connection open, so a body that it has not announced would be awaited forever.
                empty = response_headers.get(hdrs.CONTENT_LENGTH) == "0"
                body = b"" if empty else await reader.read(_CHUNK_BYTES)
                return web.Response(status=status, body=body, headers=self._response_headers(status, response_headers))
            connection = UpgradedConnection(request)
            kept = {k: v for k, v in response_headers.items() if k.lower() not in ("connection", "content-length")}
            response = await connection.start(kept)
            up = asyncio.create_task(_pump(connection, writer))
            try:
                while data := await reader.read(_CHUNK_BYTES):
                    await connection.write(data)
            finally:
                await stop_tasks(up)
            return response
        finally:
            writer.close()


async def _pump(connection: UpgradedConnection, writer: asyncio.StreamWriter) -> None:
    while data := await connection.read():
        writer.write(data)
        await writer.drain()
    # TLS has no half-close in asyncio.
    if writer.can_write_eof():
        writer.write_eof()
    else:
        writer.close()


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


class SocketConnector(aiohttp.BaseConnector):
    """Connects an HTTP client to a socket that is open already; with a context by TLS, to the server of that name."""

    def __init__(self, sock: socket.socket, context: ssl.SSLContext | None, name: str = "") -> None:
        super().__init__(force_close=True)
        self._socket = sock
        self._context = context
        self._name = name

    async def _create_connection(self, req: Any, traces: Any, timeout: Any) -> ResponseHandler:
        loop = asyncio.get_running_loop()
        _, protocol = await loop.create_connection(
            lambda: ResponseHandler(loop),
            sock=self._socket,
            ssl=self._context,
            server_hostname=self._name if self._context else None,
        )
        return protocol


def _context() -> ssl.SSLContext:
    """TLS without verification, as in Kubernetes: no known CA signs the certificates of pods."""
    return context_trusting("", insecure_skip_verify=True)


def rewrite_links(page: bytes, base: str) -> bytes:
    """A page whose links to the root of its site lead below `base`."""
    if len(base) > _MAX_BASE_LENGTH:
        return page
    return _LINKS.sub(lambda m: m[1] + base.encode() + m[2], page)


def rewrite_location(location: str, base: str, origin: str) -> str:
    """A redirect inside the site as it is seen from outside; others stay."""
    local = location.removeprefix(origin)
    return base + local if local.startswith("/") and not local.startswith("//") else location
