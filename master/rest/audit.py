"""Describes an HTTP exchange to the audit log."""

from __future__ import annotations

import contextlib
from datetime import datetime

from aiohttp import web

from master.apiserver.audit import AuditExchange
from master.apiserver.request_info import RequestInfo

_MAX_FORWARDERS = 16


async def exchange_of(
    request: web.BaseRequest, info: RequestInfo, response: web.StreamResponse | None, received: datetime
) -> AuditExchange:
    """The exchange as it is logged. `response` is None if the client left before it was ready."""
    # Only the last address is verified; the client can claim any forwarders.
    forwarders = [address.strip() for h in request.headers.getall("X-Forwarded-For", ()) for address in h.split(",")]
    sources = [*filter(None, forwarders[:_MAX_FORWARDERS]), request.remote or ""]
    url, agent = request.rel_url, request.headers.get("User-Agent", "")
    exchange = AuditExchange(url.raw_path_qs, sources, agent, received, path=url.path)
    # An incomplete body was never processed.
    if not info.long_running and request.content.is_eof():
        with contextlib.suppress(web.HTTPRequestEntityTooLarge):
            exchange.request = await request.read()
    if response is not None:
        exchange.code = response.status
    if isinstance(response, web.Response) and isinstance(response.body, bytes):
        exchange.response = response.body
    return exchange
