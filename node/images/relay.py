"""Hands one image to the runtime, as a registry on loopback that exists for one pull.

Docker and containerd pull from 127.0.0.1 without configuration or TLS, and skopeo pulls for CRI-O. They skip the layers
that they have and verify the others. The repository's name is random, so other programs cannot read the image.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from contextlib import aclosing
from dataclasses import replace
from typing import Any

from aiohttp import web

from kybern.images.manifests import digest_of, is_digest
from node.images.failures import PullError, pull_error
from node.images.names import RELAYED
from node.runtime.interface import ContainerRuntimeError, Image, ImageReceiver, Runtime
from node.runtime.layers.contents import Source

# Runtimes try TLS first, which is no news.
_quiet = logging.getLogger(f"{__name__}.http")
_quiet.disabled = True


async def pull(runtime: Runtime, source: Source, name: str) -> Image:
    """Have the runtime pull an image from a source, and keep it as `name`.

    Raises:
        ContainerRuntimeError: when the source or the runtime fails.
    """
    if not isinstance(runtime, ImageReceiver):
        raise pull_error("pushed images, mirrors and private CAs need Docker, containerd or CRI-O")
    tag = name.rpartition(":")[2]
    relay = _Relay(source, tag, await source.manifest(""))
    server = web.Server(relay.handle, access_log=None, logger=_quiet, handler_cancellation=True)
    try:
        listener = await asyncio.get_running_loop().create_server(server, "127.0.0.1", 0)
    except OSError as error:
        raise pull_error(f"cannot listen on 127.0.0.1: {error}") from error
    repository = f"127.0.0.1:{listener.sockets[0].getsockname()[1]}/{relay.repository}"
    pulling = asyncio.create_task(runtime.receive_image(f"{repository}:{tag}", name))
    try:
        # The runtime would retry for a minute, and then say less than the source does.
        ends: list[asyncio.Future[Any]] = [pulling, relay.failure]
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if relay.failure.done():
            raise relay.failure.result()
        image = pulling.result()
    except PullError:
        raise
    except ContainerRuntimeError as failure:
        text = str(failure).replace(repository, "relay")
        raise ContainerRuntimeError(text, reason=failure.reason, unavailable=failure.unavailable) from failure
    finally:
        pulling.cancel()
        listener.close()
        server.pre_shutdown()
        await asyncio.gather(pulling, server.shutdown(0.1), return_exceptions=True)
    return replace(image, tags=(name,), digests=())


class _Relay:
    """The read-only part of the OCI's distribution API, for one image."""

    def __init__(self, source: Source, tag: str, top: tuple[str, bytes]) -> None:
        self._source = source
        self._manifests = {tag: top, digest_of(top[1]): top}
        self.repository = RELAYED + secrets.token_hex(16)
        self.failure: asyncio.Future[ContainerRuntimeError] = asyncio.get_running_loop().create_future()

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.path == "/v2/":
            return web.json_response({}, headers={"Docker-Distribution-Api-Version": "registry/2.0"})
        head, _, rest = request.path.partition(f"/{self.repository}/")
        kind, _, name = rest.partition("/") if head == "/v2" else ("", "", "")
        try:
            if kind == "manifests" and (name in self._manifests or is_digest(name)):
                media_type, body = self._manifests.get(name) or await self._source.manifest(name)
                headers = {"Content-Type": media_type, "Docker-Content-Digest": digest_of(body)}
                return web.Response(body=body, headers=headers)
            if kind == "blobs" and is_digest(name) and request.method == "GET":
                return await self._blob(request, name)
        except ContainerRuntimeError as failure:
            if not self.failure.done():
                self.failure.set_result(failure)
            raise ConnectionResetError from failure
        return web.Response(status=404)

    async def _blob(self, request: web.BaseRequest, digest: str) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
        await response.prepare(request)
        async with aclosing(self._source.blob(digest)) as chunks:
            async for chunk in chunks:
                await response.write(chunk)
        await response.write_eof()
        return response
