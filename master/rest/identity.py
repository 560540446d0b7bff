"""Identifies the user of a request by client certificate or bearer token, which browsers send as a subprotocol."""

from __future__ import annotations

from aiohttp import web

from kybern.api.errors import unauthorized
from master.apiserver.seen import Seen
from master.interface import ANONYMOUS, Authenticator, User
from master.rest.upgrades import websocket_token

_MOST_REMEMBERED = 4096
_ACTING = "impersonate-"


class Identifier:
    """Asks the authenticator, and remembers what certificates say: they do not change."""

    def __init__(self, authenticator: Authenticator) -> None:
        self._authenticator = authenticator
        self._known: dict[bytes, User] = {}

    async def user(self, request: web.BaseRequest, seen: Seen) -> User:
        """The effective user of a request, also recorded in `seen`; ANONYMOUS without credentials.

        Raises:
            StatusError: 401 for invalid credentials; 403 when the impersonation is not allowed.
        """
        user = seen.user = await self._shown(request)
        if any(name[: len(_ACTING)].lower() == _ACTING for name in request.headers):
            seen.user = await self._authenticator.impersonated(user, request.headers.items())
            seen.impersonator = user
        return seen.user

    def published(self, path: str) -> bytes | None:
        """The token issuer's discovery document or key set at `path`; None for any other path."""
        return self._authenticator.published(path)

    async def _shown(self, request: web.BaseRequest) -> User:
        transport = request.transport
        tls = transport.get_extra_info("ssl_object") if transport is not None else None
        der = tls.getpeercert(True) if tls is not None else None
        if der:
            return self._known.get(der) or self._remember(der)
        header = request.headers.get("Authorization")
        if not header:
            told = websocket_token(request)
            return await self._authenticator.token(told) if told else ANONYMOUS
        scheme, _, token = header.partition(" ")
        if scheme.lower() != "bearer" or not token.strip():
            raise unauthorized()
        return await self._authenticator.token(token.strip())

    def _remember(self, der: bytes) -> User:
        if len(self._known) >= _MOST_REMEMBERED:
            self._known.clear()
        user = self._known[der] = self._authenticator.certificate(der)
        return user
