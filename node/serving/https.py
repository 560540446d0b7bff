"""The HTTP server of the agent's read-only pages."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from kybern.api.errors import StatusError
from node.runtime.interface import ContainerRuntimeError
from node.serving.auth import DelegatingAuth
from node.serving.stats import KubeletEndpoints
from node.serving.trust import TrustedCas

_IDLE_TIMEOUT = 90


def page_server(pages: KubeletEndpoints, auth: DelegatingAuth, trusted: TrustedCas) -> web.Server:
    """The factory of protocols for connections whose TLS the listener does."""
    return web.Server(partial(_handle, pages, auth, trusted), access_log=None, keepalive_timeout=_IDLE_TIMEOUT)


async def _handle(
    pages: KubeletEndpoints, auth: DelegatingAuth, trusted: TrustedCas, request: web.BaseRequest
) -> web.Response:
    path = request.path.strip("/")
    tls = request.get_extra_info("ssl_object")
    certificate = tls and tls.getpeercert(True)
    if not trusted.accepts(certificate):
        certificate = None
    try:
        await auth.check(certificate, request.headers.get("Authorization", ""), path)
        if request.method not in ("GET", "HEAD"):
            return web.Response(status=405, text="These pages are read-only.\n", headers={"Allow": "GET, HEAD"})
        page = await pages.get(path)
    except StatusError as error:
        refusal = web.Response(status=error.code, text=f"{error}\n")
        refusal.force_close()
        return refusal
    except ContainerRuntimeError as failure:
        return web.Response(status=503, text=f"{failure}\n")
    if page is None:
        return web.Response(status=404, text="The node has no such page.\n")
    return web.Response(body=page.data, headers={"Content-Type": page.content_type})
