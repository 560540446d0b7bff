"""HTTPS requests to the API, configured by a kubeconfig.

For commands that act as the user, from any machine where kubectl works. Daemons use gRPC (`grpc`).
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import ssl
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Callable,
    Coroutine,
    Iterator,
    Mapping,
    Sequence,
)
from dataclasses import replace
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any, Self, TypeVar

import aiohttp
from yarl import URL

from kybern.api import errors, wellknown
from kybern.client import _failover
from kybern.client.exec_plugin import Credential, PluginError
from kybern.client.http_proxy import proxy_for
from kybern.client.kubeconfig import Access, KubeconfigError
from kybern.formats import packing
from kybern.linux import memory_file
from kybern.tls_client import context_trusting
from kybern.version import PREVIOUS_RELEASE, RELEASE, from_git_version, is_too_old

_T = TypeVar("_T")

_CONNECT_TIMEOUT = 10.0
_REQUEST_TIMEOUT = 60.0
# Seconds for which an upload may make no progress. After its last byte, a node syncs it to disk.
_STALL_TIMEOUT = 300.0
# Seconds for which a request is repeated while the server is not synced.
_NOT_SYNCED_TIMEOUT = 10.0
_MIN_BULK_BYTES = 16 << 10
_ENCODINGS = f"gzip, deflate, {packing.ENCODING}"
# Leaves out the check of the store, which takes seconds on every master while the store elects a leader.
_PROBE = "/readyz?exclude=etcd"
_ASK_CLUSTER = {wellknown.HEADER_ASK_CLUSTER: RELEASE}
_IF_CAS_WERE_REPLACED = (
    "If the cluster's CAs have been replaced, run `kybern cluster up`, or ask an administrator for a new kubeconfig"
)
_IF_DATES_ARE_WRONG = "Check the clocks of this computer and of the master. If they are right, run `kybern cluster up`"
# OpenSSL's codes for a certificate that is not valid yet, and for one that has expired.
_WRONG_DATES = (9, 10)


def context_of(access: Access) -> ssl.SSLContext:
    """Build the TLS context for a kubeconfig.

    Raises:
        KubeconfigError: the certificates are invalid or do not match.
    """
    try:
        context = context_trusting(access.authority.decode(), insecure_skip_verify=access.insecure)
        if access.certificate:
            with _file(access.certificate) as certificate, _file(access.key) as key:
                context.load_cert_chain(certificate, key)
    except (ssl.SSLError, ValueError) as error:
        raise KubeconfigError(f"the kubeconfig's certificates cannot be used: {error}") from error
    return context


@contextlib.contextmanager
def _file(data: bytes) -> Iterator[str]:
    """A path to in-memory data, because `ssl` only reads keys from files."""
    with memory_file("kybern") as file:
        file.write(data)
        # On macOS, opening this path shares the position.
        file.seek(0)
        yield f"/dev/fd/{file.fileno()}"


class Api:
    """A client for a cluster's API. Each request opens a connection, unless made within `async with`.

    When a master is down, silent or not synced, another master of the same cluster is asked. A request that may have
    had an effect is never sent twice.
    """

    def __init__(self, access: Access, *, max_requests: int | None = None) -> None:
        """With `max_requests`, further calls of `ask` wait for their turn, and then reuse a connection."""
        self._turns = contextlib.nullcontext() if max_requests is None else asyncio.Semaphore(max_requests)
        self._access = access
        self._failover = _failover.Failover(access, self._probe)
        self._context = context_of(access)
        self._session: aiohttp.ClientSession | None = None
        self._bulk_session: aiohttp.ClientSession | None = None

    @property
    def server(self) -> str:
        """The URL that is asked first: that of the last server which has answered."""
        return self._failover.known.current

    def with_warnings_to(self, on_warning: Callable[[str], None]) -> Self:
        """A new client for the same server and user, which calls `on_warning` with each warning of the API."""
        return type(self)(replace(self._access, on_warning=on_warning))

    async def __aenter__(self) -> Self:
        # With the default limit, the 101st stream that is followed would get no connection.
        self._session = _new_session(connector=aiohttp.TCPConnector(limit=0))
        return self

    async def __aexit__(self, *_: object) -> None:
        sessions, self._session, self._bulk_session = (self._session, self._bulk_session), None, None
        for session in filter(None, sessions):
            await session.close()

    async def get(self, path: str, query: Mapping[str, str], seconds: float = _REQUEST_TIMEOUT) -> Any:
        """GET a document.

        Raises:
            StatusError: the API refuses, or cannot be reached (503).
        """
        return json.loads(await self.ask("GET", path, query, seconds=seconds))

    async def ask(
        self,
        method: str,
        path: str,
        query: Mapping[str, str],
        body: bytes | None = None,
        media_type: str = "application/json",
        seconds: float = _REQUEST_TIMEOUT,
    ) -> bytes:
        """Send a request and return the JSON response body. A server that is not synced is asked again for a while.

        Raises:
            StatusError: the API refuses, or cannot be reached (503).
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + min(seconds, _NOT_SYNCED_TIMEOUT)
        while True:
            try:
                async with self._turns:
                    return await self._request(method, path, query, body, media_type, seconds)
            except errors.StatusError as error:
                wait = error.retry_after or 1
                if not error.not_synced or loop.time() + wait > deadline:
                    raise
            await asyncio.sleep(wait)

    async def upload(self, path: str, query: Mapping[str, str], body: AsyncIterable[bytes]) -> bytes:
        """PUT a stream of any length, and return the JSON response body.

        Raises:
            StatusError: the API refuses, cannot be reached, or takes nothing for a long time (503).
        """
        loop = asyncio.get_running_loop()

        async def watched(stall: asyncio.Timeout) -> AsyncIterator[bytes]:
            async for chunk in body:
                yield chunk
                self._failover.heard_from(self.server)
                stall.reschedule(loop.time() + _STALL_TIMEOUT)

        try:
            async with asyncio.timeout(_STALL_TIMEOUT) as stall:
                return await self._request("PUT", path, query, watched(stall), "application/octet-stream", None)
        except TimeoutError:
            raise errors.unavailable(f"the API at {self.server} has stopped taking the upload") from None

    async def stream(
        self, path: str, query: Mapping[str, str], silence: float, body: bytes = b""
    ) -> AsyncGenerator[bytes, None]:
        """GET an answer of any length, piece by piece, or POST a `body` for it. It may pause for `silence` seconds.

        Raises:
            StatusError: the API refuses, cannot be reached, or the answer breaks off (503).
        """
        timeout = aiohttp.ClientTimeout(connect=_CONNECT_TIMEOUT, sock_read=silence)
        method, media_type = ("POST", "application/octet-stream") if body else ("GET", "application/json")
        async with contextlib.AsyncExitStack() as stack:

            async def begin(attempt: _failover.Attempt) -> tuple[str, aiohttp.ClientResponse]:
                exchange = self._exchange(attempt, method, path, query, body or None, media_type, timeout)
                return attempt.server, await stack.enter_async_context(exchange)

            server, answer = await self._on_any_master(begin, _effect_of(method, body))

            async def chunks() -> AsyncIterator[bytes]:
                while data := await self._failover.read(server, answer.content.readany()):
                    yield data

            is_packed = answer.headers.get("Content-Encoding") == packing.ENCODING
            try:
                async for data in packing.unpacked(chunks()) if is_packed else chunks():
                    yield data
            except packing.PackingError as error:
                raise errors.unavailable(f"the answer of the API at {server} cannot be read: {error}") from error

    @contextlib.asynccontextmanager
    async def socket(
        self, path: str, query: Sequence[tuple[str, str]], protocol: str, *others: str
    ) -> AsyncIterator[aiohttp.ClientWebSocketResponse]:
        """A WebSocket, whose server chooses among the subprotocols. It is closed when that master is lost.

        Raises:
            StatusError: the API refuses, or cannot be reached (503).
        """
        pool, timeout = (
            self._session.connector if self._session else None,
            aiohttp.ClientTimeout(connect=_CONNECT_TIMEOUT),
        )
        async with contextlib.AsyncExitStack() as stack:

            async def connect(attempt: _failover.Attempt) -> tuple[str, aiohttp.ClientWebSocketResponse]:
                session = _new_session(attempt, connector=pool, connector_owner=pool is None, timeout=timeout)
                await stack.enter_async_context(session)
                url = URL(attempt.server + path).with_query(query)
                with self._reaching(attempt, url) as route:
                    try:
                        socket = await session.ws_connect(
                            url, protocols=[protocol, *others], headers=self._authorization(), **route
                        )
                    except aiohttp.WSServerHandshakeError as error:
                        raise await self._refusal(attempt.server, path, dict(query), error.status) from error
                return attempt.server, await stack.enter_async_context(socket)

            server, socket = await self._on_any_master(connect, _failover.Effect.WRITE)

            async def close_when_lost() -> None:
                await self._failover.until_lost(server)
                await socket.close()

            closing = asyncio.create_task(close_when_lost())
            try:
                yield socket
            finally:
                closing.cancel()
                await asyncio.gather(closing, return_exceptions=True)

    async def _refusal(self, server: str, path: str, query: Mapping[str, str], status: int) -> errors.StatusError:
        """Why a master has refused a WebSocket. aiohttp drops that body, which a plain request gets too."""
        timeout = aiohttp.ClientTimeout(total=_REQUEST_TIMEOUT, connect=_CONNECT_TIMEOUT)
        try:
            async with self._exchange(
                _failover.Attempt(server), "POST", path, query, None, "application/json", timeout
            ):
                pass
        except errors.StatusError as refusal:
            if refusal.code == status != 400:
                return refusal
        return errors.from_document({"message": f"the API answers {path} with {status}"}, status)

    async def _log_in(self) -> Credential | None:
        """Take on the current credential of the kubeconfig's plugin, if it has one."""
        if (plugin := self._access.plugin) is None:
            return None
        try:
            new = await asyncio.to_thread(plugin.credential)
            access = replace(self._access, token=new.token, certificate=new.certificate, key=new.key)
            if access.certificate != self._access.certificate:
                self._context = context_of(access)
        except (PluginError, KubeconfigError) as error:
            raise errors.unauthorized(f"the kubeconfig's exec plugin gives no new credential: {error}") from error
        self._access = access
        return new

    async def _request(
        self,
        method: str,
        path: str,
        query: Mapping[str, str],
        body: bytes | AsyncIterable[bytes] | None,
        media_type: str,
        seconds: float | None,
    ) -> bytes:
        timeout = aiohttp.ClientTimeout(total=seconds, connect=_CONNECT_TIMEOUT)

        async def send(attempt: _failover.Attempt) -> bytes:
            async with self._exchange(attempt, method, path, query, body, media_type, timeout) as answer:
                return _checked(answer.status, await answer.read())

        return await self._on_any_master(send, _effect_of(method, body))

    async def _on_any_master(
        self, send: Callable[[_failover.Attempt], Coroutine[Any, Any, _T]], effect: _failover.Effect
    ) -> _T:
        """The result of the first master that can give one. A plugin's credential that is refused is replaced, once."""
        is_last = effect is _failover.Effect.UPLOAD
        while True:
            credential = await self._log_in()
            try:
                return await self._failover.run(send, effect)
            except _failover.NoMasterError as error:
                summary = _summary(error.failures)
                raise summary from summary.__cause__
            except errors.StatusError as error:
                if error.code != 401 or credential is None or self._access.plugin is None:
                    raise
                self._access.plugin.forget(credential)
                if is_last:
                    raise
            is_last = True

    async def _probe(self, server: str) -> tuple[bool, Mapping[str, str]]:
        """Whether a master is ready, and its answer's headers. It gets no token, since it may be another cluster's."""
        attempt, url = _failover.Attempt(server), URL(server + _PROBE)
        async with _new_session(attempt, timeout=aiohttp.ClientTimeout(total=_CONNECT_TIMEOUT)) as session:
            with self._reaching(attempt, url) as route:
                async with session.get(url, headers=_ASK_CLUSTER, allow_redirects=False, **route) as answer:
                    await answer.read()
                    return answer.status < 500, answer.headers

    @contextlib.asynccontextmanager
    async def _exchange(
        self,
        attempt: _failover.Attempt,
        method: str,
        path: str,
        query: Mapping[str, str],
        body: bytes | AsyncIterable[bytes] | None,
        media_type: str,
        timeout: aiohttp.ClientTimeout,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        headers = {"Accept": "application/json", "Accept-Encoding": _ENCODINGS, "Content-Type": media_type}
        headers |= self._authorization() | ({} if self._failover.known.is_fresh else _ASK_CLUSTER)
        url = URL(attempt.server + path).with_query(query)
        shared = self._session_for(body) if media_type == "application/octet-stream" else self._session
        session = shared or _new_session()
        try:
            with self._reaching(attempt, url) as route:
                async with session.request(
                    method, url, data=body, headers=headers, timeout=timeout, trace_request_ctx=attempt, **route
                ) as answer:
                    # A write that has succeeded must not be reported as refused.
                    if not self._failover.known.is_checked and (method == "GET" or answer.status >= 300):
                        await self._refuse_old_master(attempt.server, answer.headers)
                    self._failover.learn(answer.headers)
                    if self._access.on_warning is not None:
                        for header in answer.headers.getall("Warning", ()):
                            self._access.on_warning(header.partition('"')[2].removesuffix('"'))
                    if answer.status >= 300:
                        _checked(answer.status, await answer.read())
                    yield answer
        finally:
            if session is not shared:
                await session.close()

    async def _refuse_old_master(self, server: str, headers: Mapping[str, str]) -> None:
        """Raise StatusError if a master is too old for this client. Another Kubernetes passes."""
        known = self._failover.known
        known.is_checked, version = True, headers.get(wellknown.HEADER_VERSION, "")
        # Legacy (0.6.0): its masters name their restore, and not their version.
        if not version and wellknown.HEADER_RESTORE not in headers:
            with contextlib.suppress(errors.StatusError, LookupError, TypeError, ValueError):
                answer = await self._request("GET", "/version", {}, None, "application/json", _CONNECT_TIMEOUT)
                version = from_git_version(json.loads(answer)["gitVersion"])
        if is_too_old(version):
            known.is_checked = False
            raise errors.bad_request(
                f"the master at {server} runs Kybern {version}, and this client needs {PREVIOUS_RELEASE} or later; "
                "`kybern cluster upgrade` says how to get there"
            )

    def _authorization(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self._access.token}"} if self._access.token else {}

    @contextlib.contextmanager
    def _reaching(self, attempt: _failover.Attempt, url: URL) -> Iterator[dict[str, Any]]:
        """Gives aiohttp's options for the way to a master, and turns the errors of that way into a StatusError."""
        proxy = None if self._access.direct else proxy_for(url, os.environ)
        name = self._failover.server_name(attempt.server)
        try:
            yield {"proxy": proxy, "ssl": self._context, "server_hostname": name or None}
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            route = f" through the proxy {URL(proxy).host} (HTTPS_PROXY; NO_PROXY exempts it)" if proxy else ""
            # A server that refuses a client's certificate only closes the connection.
            own = _about_dates(self._access.certificate) if attempt.is_sent else ""
            message = f"the API at {attempt.server} cannot be reached{route}: {_error_text(error)}{own}"
            # A request that has used up its time would take as long on the next master.
            is_late = attempt.is_sent and isinstance(error, TimeoutError)
            raise (errors.unavailable if is_late else _failover.NoAnswerError)(message) from error

    def _session_for(self, body: object) -> aiohttp.ClientSession | None:
        """Large data keeps to its own connections. A pool uses all in turn, and TCP starts slowly after a rest."""
        if self._session is None or not isinstance(body, bytes) or len(body) < _MIN_BULK_BYTES:
            return self._session
        self._bulk_session = self._bulk_session or _new_session()
        return self._bulk_session


def _new_session(only: _failover.Attempt | None = None, **options: Any) -> aiohttp.ClientSession:
    """A session that notes when an attempt gets its connection: the `only` one, or each request's own."""

    async def connected(_session: aiohttp.ClientSession, context: SimpleNamespace, _details: object) -> None:
        (only or context.trace_request_ctx).is_sent = True

    tracing = aiohttp.TraceConfig()
    tracing.on_connection_create_end.append(connected)
    tracing.on_connection_reuseconn.append(connected)
    return aiohttp.ClientSession(trace_configs=[tracing], middlewares=[_write_once], **options)


async def _write_once(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Keep aiohttp from repeating a PUT, a DELETE or the handshake of an exec whose connection has broken."""
    try:
        return await send(request)
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        is_read = request.method == "GET" and "Upgrade" not in request.headers
        if is_read or isinstance(error, aiohttp.ClientConnectorError):
            raise
        raise aiohttp.ClientConnectionError(str(error)) from error


def _effect_of(method: str, body: object) -> _failover.Effect:
    if isinstance(body, AsyncIterable):
        return _failover.Effect.UPLOAD
    return _failover.Effect.READ if method == "GET" else _failover.Effect.WRITE


def _summary(failures: list[errors.StatusError]) -> errors.StatusError:
    """One error for all servers. A server that is not synced is worth asking again, so its error wins."""
    message = "; ".join(failure.message for failure in failures)
    causes = (failure.__cause__ for failure in failures)
    if untrusted := [each for each in causes if isinstance(each, aiohttp.ClientConnectorCertificateError)]:
        by_date = all(getattr(each.certificate_error, "verify_code", 0) in _WRONG_DATES for each in untrusted)
        message = f"{message}. {_IF_DATES_ARE_WRONG if by_date else _IF_CAS_WERE_REPLACED}"
    elif len(failures) == 1:
        return failures[0]
    return next((failure for failure in failures if failure.not_synced), errors.unavailable(message))


def _about_dates(pem: bytes) -> str:
    """What an error should add about a kubeconfig's certificate; empty if there is none, or it is valid today."""
    from cryptography import x509  # noqa: PLC0415 - slow, and only a failure needs it

    with contextlib.suppress(ValueError):
        certificate, now = x509.load_pem_x509_certificate(pem), datetime.now(UTC)
        if (end := certificate.not_valid_after_utc) <= now:
            advice = "Run `kybern cluster up`, or ask an administrator for a new kubeconfig"
            return f"; the kubeconfig's certificate expired on {end:%Y-%m-%d}. {advice}"
        if now < (start := certificate.not_valid_before_utc):
            return f"; the kubeconfig's certificate is valid only from {start:%Y-%m-%d %H:%M} UTC on. Check the clocks"
    return ""


def _error_text(error: Exception) -> str:
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        reason = getattr(error.certificate_error, "verify_message", error.certificate_error)
        return f"the kubeconfig does not trust its certificate ({reason})"
    if isinstance(error, aiohttp.ClientConnectorError) and error.os_error.errno:
        return os.strerror(error.os_error.errno).lower()
    if isinstance(error, aiohttp.ClientPayloadError):
        return "its answer broke off"
    return str(error) or "no answer in time"


def _checked(status: int, body: bytes) -> bytes:
    try:
        document = json.loads(body)
    except ValueError:
        document = {"message": " ".join(body.decode(errors="replace").split())[:300]}
        status = max(status, 500)
    if status == 401 and isinstance(document, dict) and document.get("message") == "Unauthorized":
        raise errors.unauthorized("Unauthorized: the kubeconfig's credential is unknown, has expired or was removed")
    if status >= 300:
        raise errors.from_document(document if isinstance(document, dict) else {}, status)
    return body
