"""Connects to a pod behind an extension server's Service, on behalf of the requesting user.

The server checks our client certificate against what the ConfigMap `extension-apiserver-authentication` says, and then
believes the headers (Kubernetes calls this an authenticating front proxy).
"""

from __future__ import annotations

import base64
import binascii
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import quote

import aiohttp
from aiohttp import web
from yarl import URL

from kybern.api.errors import Reason, StatusError, unavailable
from kybern.api.resources import SERVICES
from kybern.config.models import Tls
from kybern.daemon import StartupError
from kybern.tls import Stamp, stamp, trusting
from master.auth.users import APISERVER
from master.interface import Backend, Handlers, Target, User
from master.rest.connection import Sessions
from master.rest.proxies import Exchange, Guise, OneConnection, Proxies

_MOST_ANSWER = 16 * 1024 * 1024
# Only we may set identity headers; impersonation has already been resolved.
_REPLACED = ("x-remote-", "impersonate-")
# The characters allowed in a header name; others are percent-encoded.
_TOKEN = "!#$&'*+-.^_`|~"  # noqa: S105 - a set of characters
_MOST_CONTEXTS = 64

Spec = Mapping[str, Any]


class Way:
    """Connections to extension servers; `tls` is the master's certificate as a client."""

    def __init__(self, handlers: Handlers, proxies: Proxies, sessions: Sessions, tls: Tls) -> None:
        self._handlers = handlers
        self._proxies = proxies
        self._sessions = sessions
        self._tls = tls
        self._contexts: dict[tuple[str, bool, Stamp], ssl.SSLContext] = {}

    async def ask(self, spec: Spec, user: User, path: str, method: str = "GET") -> bytes:
        """Send a request without a body and return the response body.

        Raises:
            StatusError: for an error response. Connection errors propagate.
        """
        host = _host(spec)
        url = URL(f"https://{host}{path}", encoded=True)
        headers = [("Accept", "application/json"), *told(user)]
        context = self._context(spec)
        async with (
            self._connected(spec) as (_, wire),
            aiohttp.ClientSession(
                connector=OneConnection(wire, context, host), cookie_jar=aiohttp.DummyCookieJar()
            ) as session,
            session.request(method, url, headers=headers, allow_redirects=False) as answer,
        ):
            body = bytearray()
            async for piece in answer.content.iter_any():
                body += piece
                if len(body) > _MOST_ANSWER:
                    raise unavailable(f"its response is larger than {_MOST_ANSWER >> 20} MiB")
            if answer.status not in (200, 202, 204):
                raise unavailable(f"it answers {answer.status}: {bytes(body[:200]).decode(errors='replace')}")
            return bytes(body)

    async def pass_on(self, spec: Spec, user: User, request: web.BaseRequest) -> web.StreamResponse:
        """Let the server answer a request, for as long as that takes.

        Raises:
            StatusError: 503 when it cannot be reached.
        """
        guise = Guise(self._context(spec), _host(spec), tuple(told(user)), _REPLACED)
        response: web.StreamResponse | None = None
        async with self._sessions.hold(request), self._connected(spec) as (backend, wire):
            exchange = Exchange(request, backend, request.rel_url.raw_path, guise)
            if "upgrade" in request.headers.get("Connection", "").lower():
                response = await exchange.upgrade(wire)
            else:
                response = await exchange.run(wire)
        if response is None:
            raise ConnectionResetError("the client disconnected or the server is stopping")
        return response

    @asynccontextmanager
    async def _connected(self, spec: Spec) -> AsyncIterator[tuple[Backend, Any]]:
        service = spec["service"]
        name = f"https:{service['name']}:{service.get('port') or 443}"
        target = Target(SERVICES, service["namespace"], name, "proxy")
        backend = await self._handlers.reach(APISERVER, target, verb="get")
        async with self._proxies.connected(target, backend) as wire:
            yield backend, wire

    def _context(self, spec: Spec) -> ssl.SSLContext:
        bundle, blind = str(spec.get("caBundle") or ""), bool(spec.get("insecureSkipTLSVerify"))
        key = bundle, blind, stamp(self._tls)
        context = self._contexts.get(key)
        if context is None:
            try:
                context = trusting(base64.b64decode(bundle).decode("ascii") if bundle else "", blind=blind)
                context.load_cert_chain(self._tls.cert, self._tls.key)
            except (binascii.Error, UnicodeDecodeError, ssl.SSLError) as error:
                raise StatusError(503, Reason.SERVICE_UNAVAILABLE, f"its caBundle cannot be used: {error}") from None
            except (OSError, StartupError) as error:
                raise unavailable(f"this server's certificate cannot be read: {error}") from None
            if len(self._contexts) >= _MOST_CONTEXTS:
                self._contexts.clear()
            self._contexts[key] = context
        return context


def _host(spec: Spec) -> str:
    return f"{spec['service']['name']}.{spec['service']['namespace']}.svc"


def told(user: User) -> list[tuple[str, str]]:
    """The headers that identify the user."""
    headers = [("X-Remote-User", user.name), *(("X-Remote-Group", group) for group in user.groups)]
    if user.uid:
        headers.append(("X-Remote-Uid", user.uid))
    headers += [(f"X-Remote-Extra-{quote(key, safe=_TOKEN)}", v) for key, values in user.extra for v in values]
    return headers
