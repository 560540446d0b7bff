"""Negotiates protocol upgrades and subprotocols."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Sequence

from aiohttp import web

from kybern.api.errors import StatusError, bad_request, unauthorized

WEBSOCKET = "websocket"
SPDY = "spdy/3.1"
_SPDY_HEADER = "X-Stream-Protocol-Version"
PROTOCOLS = "Sec-WebSocket-Protocol"
# Browsers cannot set headers of a WebSocket, so they offer their token as a subprotocol beside the one they speak.
_TOKEN_PROTOCOL = "base64url.bearer.authorization.k8s.io."  # noqa: S105 - the name of a protocol
# Messages of Kubernetes' clients have 32 KiB; the bound is for the rest of the world.
_MAX_MESSAGE_BYTES = 4 * 1024 * 1024
# How long a client may take to answer the end of a WebSocket.
_CLOSE_TIMEOUT = 2.0


def is_websocket(request: web.BaseRequest) -> bool:
    """Whether the client asks for a WebSocket."""
    return _upgrade_header(request) == WEBSOCKET


def requested_upgrade(request: web.BaseRequest) -> str:
    """WEBSOCKET or SPDY.

    Raises:
        StatusError: 400 when the client asks for neither.
    """
    upgrade = _upgrade_header(request)
    if upgrade not in (WEBSOCKET, SPDY):
        raise bad_request("Upgrade request required")
    return upgrade


def _upgrade_header(request: web.BaseRequest) -> str:
    if "upgrade" not in request.headers.get("Connection", "").lower():
        return ""
    return request.headers.get("Upgrade", "").strip().lower()


def subprotocol(request: web.BaseRequest, upgrade: str, supported: Sequence[str]) -> str:
    """The first of the client's subprotocols that is spoken here; empty when it offers none and that is spoken too.

    Raises:
        StatusError: 403 when there is none, as Kubernetes has it.
    """
    client_protocols = offered(request, upgrade) or [""]
    for protocol in client_protocols:
        if protocol in supported:
            return protocol
    message = (
        f"unable to upgrade: the client offers {client_protocols}, the server speaks {[p for p in supported if p]}"
    )
    raise StatusError(403, "Forbidden", message)


def any_subprotocol(request: web.BaseRequest) -> str:
    """The first subprotocol that a WebSocket's client offers, for messages that are the same in all of them."""
    return next(iter(offered(request, WEBSOCKET)), "")


def offered(request: web.BaseRequest, upgrade: str) -> list[str]:
    """The subprotocols that a client offers, without a browser's token."""
    name = PROTOCOLS if upgrade == WEBSOCKET else _SPDY_HEADER
    return [p for p in _protocols(request, name) if not p.startswith(_TOKEN_PROTOCOL)]


def _protocols(request: web.BaseRequest, name: str) -> list[str]:
    return [p.strip() for header in request.headers.getall(name, []) for p in header.split(",") if p.strip()]


def websocket_token(request: web.BaseRequest) -> str:
    """The bearer token among the subprotocols of a WebSocket; empty when there is none.

    Raises:
        StatusError: 401 when it cannot be read, or is the only subprotocol: the answer must name one that is no secret.
    """
    if not is_websocket(request):
        return ""
    protocols = _protocols(request, PROTOCOLS)
    tokens = [p.removeprefix(_TOKEN_PROTOCOL) for p in protocols if p.startswith(_TOKEN_PROTOCOL)]
    if not tokens:
        return ""
    text = tokens[0]
    try:
        token = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4)).decode()
    except (binascii.Error, ValueError):
        token = ""
    if not token or len(tokens) > 1 or len(protocols) == 1:
        raise unauthorized()
    return token


async def open_websocket(request: web.BaseRequest, protocol: str) -> web.WebSocketResponse:
    """Accept a WebSocket, with a subprotocol unless it is empty.

    There are no pings: a client that pauses (a pager) does not answer them, and is there all the same. A client whose
    host is gone is found by TCP (`connection`).

    Raises:
        StatusError: 400 when the request is not one for a WebSocket.
    """
    socket = new_websocket(protocol)
    await prepare(socket, request)
    return socket


def new_websocket(protocol: str) -> web.WebSocketResponse:
    """A WebSocket that is not open yet."""
    protocols = (protocol,) if protocol else ()
    return web.WebSocketResponse(
        timeout=_CLOSE_TIMEOUT, protocols=protocols, compress=False, max_msg_size=_MAX_MESSAGE_BYTES
    )


async def prepare(socket: web.WebSocketResponse, request: web.BaseRequest) -> None:
    """Open a WebSocket.

    Raises:
        StatusError: 400 when the request is not one for a WebSocket.
    """
    try:
        await socket.prepare(request)
    except web.HTTPBadRequest as error:
        raise bad_request(f"the request for a WebSocket is not valid: {error.text}") from None


def spdy_headers(protocol: str) -> dict[str, str]:
    """Additional response headers for an upgrade to SPDY."""
    return {_SPDY_HEADER: protocol}
