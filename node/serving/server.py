"""The agent's port: its gRPC service for masters, and a kubelet's read-only pages over HTTPS for monitoring."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import ssl
from collections.abc import AsyncIterator
from functools import partial
from typing import NamedTuple

from aiohttp import web

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.config.models import Tls
from kybern.rpc.revocations import RevokedCertificates
from kybern.rpc.server import ABSTRACT_SOCKET_PREFIX, HANDSHAKE_TIMEOUT
from kybern.tasks import spawn
from kybern.tls import server_context
from node.images.service import BlobService
from node.runtime.interface import ContainerRuntimeError, Runtime
from node.serving.auth import DelegatingAuth
from node.serving.multiplexer import Multiplexer
from node.serving.service import NodeAgentServer, NodeAgentService
from node.serving.stats import KubeletEndpoints, Page
from node.serving.trust import TrustedCas
from node.serving.tunnels import TunnelOpener

_IDLE_TIMEOUT = 90


class Served(NamedTuple):
    """The agent's service, and the second way to it."""

    service: NodeAgentService
    tunnels: TunnelOpener


@contextlib.asynccontextmanager
async def serving(
    address: str,
    tls: Tls,
    runtime: Runtime,
    client: Client,
    clock: Clock,
    node: str,
    *,
    freebind: bool = False,
    blobs: BlobService | None = None,
    revoked: RevokedCertificates | None = None,
) -> AsyncIterator[Served]:
    """Serve for as long as the block lasts. With `freebind`, the host need not have the address yet.

    Raises:
        StartupError: when the address or the certificate cannot be used.
    """
    revoked = revoked or RevokedCertificates()
    # Abstract sockets leave no files behind, and nobody can take a random name first.
    grpc, https = (f"kybern-node-{secrets.token_hex(16)}" for _ in range(2))
    context = server_context(tls, verify=ssl.CERT_OPTIONAL, minimum=ssl.TLSVersion.TLSv1_2, protocols=["http/1.1"])
    agent = NodeAgentServer(
        ABSTRACT_SOCKET_PREFIX + grpc, tls, runtime, clock=clock, name=node, blobs=blobs, guard=revoked.admit
    )
    agent.service.pages.add("pods", partial(_pods, client, node))
    port = Multiplexer(address, f"\0{grpc}", f"\0{https}", freebind=freebind)
    auth = DelegatingAuth(client, node, clock, revoked)
    trusted = TrustedCas(tls.ca, on_write=auth.forget, on_removal=port.disconnect)
    handler = partial(_handle, agent.service.pages, auth, trusted)
    pages = web.Server(handler, access_log=None, keepalive_timeout=_IDLE_TIMEOUT)
    tunnels = TunnelOpener(tls, f"\0{grpc}")
    async with contextlib.AsyncExitStack() as stack:
        # They stop last, so that open calls can finish.
        stack.push_async_callback(port.stop)
        stack.push_async_callback(tunnels.stop)
        await agent.start()
        stack.push_async_callback(agent.stop)
        listener = await asyncio.get_running_loop().create_unix_server(
            pages, f"\0{https}", backlog=1024, ssl=context, ssl_handshake_timeout=HANDSHAKE_TIMEOUT
        )
        stack.push_async_callback(pages.shutdown, 1.0)
        stack.callback(pages.pre_shutdown)
        stack.callback(listener.close)
        await port.start()
        following = spawn(trusted.run(), name="trusted-cas")
        stack.push_async_callback(asyncio.wait, [following])
        stack.callback(following.cancel)
        yield Served(agent.service, tunnels)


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


async def _pods(client: Client, node: str) -> Page:
    # From the API, because the agent keeps only the fields that it acts on.
    pod_list = await client.list(resources.PODS, fields=f"spec.nodeName={node}")
    document = b'{"kind":"PodList","apiVersion":"v1","metadata":{},"items":[%s]}' % b",".join(pod_list.items)
    return Page("application/json", document)
