"""Limits on calls to webhooks and extension API servers."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, cast

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from yarl import URL

from kybern.api.errors import StatusError
from kybern.api.resources import PODS
from kybern.clock import run_virtual
from kybern.document import Document
from master.apiserver.flowcontrol.fair_queuing import FairQueues
from master.apiserver.request_info import RequestInfo
from master.auth import users
from master.rest import webhook_client
from master.rest.aggregation.transport import _response_header_timeout
from master.slow_backends import MAX_SLOW_CALLS
from master.webhooks import Webhooks
from tests.background import background


def test_hanging_webhook_does_not_hold_flow_control_seats() -> None:
    async def post(config: Mapping[str, Any], body: Document, seconds: float) -> Document:
        await asyncio.sleep(seconds if "slow" in config["url"] else 0)
        return {}

    async def main() -> None:
        queues, hooks = FairQueues(), Webhooks()
        hooks.post = post

        async def request(account: str, host: str) -> None:
            async with queues.turn(RequestInfo("POST", users.of_account("team", account, ""), "create", PODS, "team")):
                await hooks.call({"url": f"https://{host}.example/"}, {}, 30)

        async def flood() -> None:
            await asyncio.gather(*(request(f"a{n}", "slow") for n in range(MAX_SLOW_CALLS)))

        async with background(flood()):
            await asyncio.sleep(5)
            async with asyncio.timeout(1):
                await request("other", "fast")
            with pytest.raises(StatusError, match=r"already waiting for the webhook slow\.example"):
                await request("other", "slow")
            await asyncio.sleep(60)
            await request("other", "slow")
        assert not any(level.used for level in queues.levels.values())

    run_virtual(main())


def test_extension_server_must_begin_its_answer_in_time() -> None:
    class Request:
        def __init__(self, sent: int) -> None:
            self.writer, self.output_size = self, sent

    async def answer(sent: int) -> None:
        async with _response_header_timeout(cast(web.BaseRequest, Request(sent)), 60):
            await asyncio.sleep(600)

    run_virtual(answer(1))
    with pytest.raises(StatusError, match="has not answered within 60 s"):
        run_virtual(answer(0))


async def test_webhook_response_is_read_whole_and_bounded() -> None:
    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        if request.path == "/large":
            return web.Response(body=b"{}" + b" " * (17 << 20))
        response = web.StreamResponse()
        await response.prepare(request)
        for piece in (b'{"a"', b":1}"):
            await response.write(piece)
            await asyncio.sleep(0.05)
        return response

    async with RawTestServer(handle) as server:
        url = URL(f"http://localhost:{server.port}")
        assert await webhook_client._post(
            aiohttp.TCPConnector(resolver=webhook_client._Resolver()), url / "chunked", {}
        ) == {"a": 1}
        with pytest.raises(StatusError, match="larger than 16 MiB"):
            await webhook_client._post(aiohttp.TCPConnector(), url / "large", {})
