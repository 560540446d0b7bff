"""Identifies the user of a request by client certificate or bearer token, which browsers send as a subprotocol."""

from __future__ import annotations

from contextlib import ExitStack

from aiohttp import web

from kybern.api.errors import unauthorized
from master.apiserver.request_info import RequestInfo
from master.auth.open_requests import RequestGuard
from master.interface import ANONYMOUS, Authenticator, User
from master.rest.forwarding import FORWARDED_USER
from master.rest.http.upgrades import websocket_token

_CACHE_SIZE = 4096
_IMPERSONATE_PREFIX = "impersonate-"


class RequestAuthenticator:
    """Asks the authenticator, and remembers what certificates say: they do not change."""

    def __init__(self, authenticator: Authenticator, guard: RequestGuard | None = None) -> None:
        self._guard = guard
        self._authenticator = authenticator
        self._users_by_certificate: dict[bytes, User] = {}

    async def user(self, request: web.BaseRequest, info: RequestInfo, lifetime: ExitStack) -> User:
        """The effective user of a request, also recorded in `info`; ANONYMOUS without credentials.

        Until `lifetime` is closed, the end of the credential or of a role it needs closes the request's connection.

        Raises:
            StatusError: 401 for invalid credentials; 403 when the impersonation is not allowed.
        """
        transport = request.transport
        tls = transport.get_extra_info("ssl_object") if transport is not None else None
        der = (tls.getpeercert(True) if tls is not None else None) or b""
        user = info.user = await self._authenticate(request, der)
        if self._guard is not None and transport is not None:
            lifetime.callback(await self._guard.admit(user, der, transport.abort))
        if any(name[: len(_IMPERSONATE_PREFIX)].lower() == _IMPERSONATE_PREFIX for name in request.headers):
            info.user = await self._authenticator.impersonated(user, request.headers.items())
            info.impersonator = user
        return info.user

    def published(self, path: str) -> bytes | None:
        """The token issuer's discovery document or key set at `path`; None for any other path."""
        return self._authenticator.published(path)

    async def _authenticate(self, request: web.BaseRequest, der: bytes) -> User:
        forwarded: User | None = request.get(FORWARDED_USER)
        if forwarded is not None:
            return forwarded
        if der:
            return self._users_by_certificate.get(der) or self._remember(der)
        header = request.headers.get("Authorization")
        if not header:
            protocol_token = websocket_token(request)
            return await self._authenticator.token(protocol_token) if protocol_token else ANONYMOUS
        scheme, _, token = header.partition(" ")
        if scheme.lower() != "bearer" or not token.strip():
            raise unauthorized()
        return await self._authenticator.token(token.strip())

    def _remember(self, der: bytes) -> User:
        if len(self._users_by_certificate) >= _CACHE_SIZE:
            self._users_by_certificate.clear()
        user = self._users_by_certificate[der] = self._authenticator.certificate(der)
        return user
