"""The agent's port: its gRPC service for masters, and a kubelet's read-only pages over HTTPS for monitoring."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import ssl
from collections.abc import AsyncIterator
from functools import partial

from aiohttp import web

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.config.models import Tls
from kybern.rpc.server import ABSTRACT, HANDSHAKE_SECONDS
from kybern.tls import server_context
from node.runtime.interface import Runtime, RuntimeFailure
from node.runtime.kubelet_pages import Page, Pages
from node.runtime.service import NodeAgentServer, NodeAgentService
from node.serving.access import Access
from node.serving.multiplexer import Multiplexer

_IDLE_SECONDS = 90


@contextlib.asynccontextmanager
async def serving(
    address: str, tls: Tls, runtime: Runtime, client: Client, clock: Clock, node: str
) -> AsyncIterator[NodeAgentService]:
    """Serve for as long as the block lasts.

    Raises:
        StartupError: when the address or the certificate cannot be used.
    """
    # Abstract sockets leave no files behind, and nobody can take a random name first.
    grpc, https = (f"kybern-node-{secrets.token_hex(16)}" for _ in range(2))
    context = server_context(tls, verify=ssl.CERT_OPTIONAL, minimum=ssl.TLSVersion.TLSv1_2, protocols=["http/1.1"])
    agent = NodeAgentServer(ABSTRACT + grpc, tls, runtime, clock=clock, name=node)
    agent.service.pages.add("pods", partial(_pods, client, node))
    answer = partial(_answer, agent.service.pages, Access(client, node, clock))
    pages = web.Server(answer, access_log=None, keepalive_timeout=_IDLE_SECONDS)
    port = Multiplexer(address, f"\0{grpc}", f"\0{https}")
    async with contextlib.AsyncExitStack() as stack:
        # It stops last, so that open calls can finish.
        stack.push_async_callback(port.stop)
        await agent.start()
        stack.push_async_callback(agent.stop)
        listener = await asyncio.get_running_loop().create_unix_server(
            pages, f"\0{https}", backlog=1024, ssl=context, ssl_handshake_timeout=HANDSHAKE_SECONDS
        )
        stack.push_async_callback(pages.shutdown, 1.0)
        stack.callback(pages.pre_shutdown)
        stack.callback(listener.close)
        await port.start()
        yield agent.service


async def _answer(pages: Pages, access: Access, request: web.BaseRequest) -> web.Response:
    path = request.path.strip("/")
    tls = request.get_extra_info("ssl_object")
    try:
        await access.check(tls and tls.getpeercert(True), request.headers.get("Authorization", ""), path)
        if request.method not in ("GET", "HEAD"):
            return web.Response(status=405, text="These pages are read-only.\n", headers={"Allow": "GET, HEAD"})
        page = await pages.get(path)
    except StatusError as error:
        refusal = web.Response(status=error.code, text=f"{error}\n")
        refusal.force_close()
        return refusal
    except RuntimeFailure as failure:
        return web.Response(status=503, text=f"{failure}\n")
    if page is None:
        return web.Response(status=404, text="The node has no such page.\n")
    return web.Response(body=page.data, headers={"Content-Type": page.content_type})


async def _pods(client: Client, node: str) -> Page:
    # From the API, because the agent keeps only the fields that it acts on.
    found = await client.list(resources.PODS, fields=f"spec.nodeName={node}")
    document = b'{"kind":"PodList","apiVersion":"v1","metadata":{},"items":[%s]}' % b",".join(found.items)
    return Page("application/json", document)
