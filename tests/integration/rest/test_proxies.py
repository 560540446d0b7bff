"""Requests that go on to pods and other hosts: a web server of the test's own stands behind the API."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
from aiohttp import web

from master.interface import Backend, PodLocation
from master.rest.streaming.proxy import rewrite_links, rewrite_location
from tests.integration.rest.agent import FakeAgent
from tests.integration.rest.double import DoubleHandlers
from tests.integration.rest.serving import Served
from tests.ports import free_port

BASE = "/api/v1/namespaces/default/services/web/proxy"


async def _answer(request: web.BaseRequest) -> web.StreamResponse:
    """Says what it was asked; `/page` is a page, `/away` a redirect, `/talk` a WebSocket that repeats."""
    match request.path:
        case "/page":
            return web.Response(text='<a href="/next">', content_type="text/html")
        case "/away":
            return web.Response(status=302, headers={"Location": "/page"})
        case "/talk":
            socket = web.WebSocketResponse()
            await socket.prepare(request)
            async for message in socket:
                await socket.send_str(message.data.upper())
            return socket
        case _:
            headers = {k: v for k, v in request.headers.items() if k.startswith(("X-", "Auth"))}
            body = (await request.read()).decode()
            echoed = {"method": request.method, "path": request.rel_url.raw_path_qs, "headers": headers, "body": body}
            return web.json_response(echoed, status=418, headers={"X-Own": "1"})


@pytest.fixture
async def site(handlers: DoubleHandlers, agent: FakeAgent) -> AsyncIterator[int]:
    """The web server behind a pod; its port."""
    port = free_port()
    runner = web.ServerRunner(web.Server(_answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    handlers.backend = Backend(port, location=PodLocation("n1", handlers.agent_address, "u", ""), pod="p")
    yield port
    await runner.cleanup()


async def test_proxy_forwards_request_and_response(site: int, handlers: DoubleHandlers, served: Served) -> None:
    async with served.session(None) as session:
        headers = {"Authorization": "Bearer good", "X-Mine": "2"}
        async with session.post(f"{BASE}/a%2Fb//c?q=%20x", data=b"text", headers=headers) as response:
            assert (response.status, response.headers["X-Own"]) == (418, "1")
            echoed = await response.json()
    assert (echoed["method"], echoed["path"], echoed["body"]) == ("POST", "/a%2Fb//c?q=%20x", "text")
    assert echoed["headers"]["X-Mine"] == "2"
    assert echoed["headers"]["X-Forwarded-Uri"] == f"{BASE}/a%2Fb//c"
    # The token is for the API server.
    assert "Authorization" not in echoed["headers"]
    assert handlers.calls[-1][2] == "create"


async def test_pages_and_redirects_lead_back_through_the_proxy(site: int, served: Served) -> None:
    async with served.session() as session:
        async with session.get(BASE, allow_redirects=False) as response:
            assert (response.status, response.headers["Location"]) == (301, f"{BASE}/")
        async with session.get(f"{BASE}/away") as response:
            assert str(response.url.path) == f"{BASE}/page"
            assert await response.text() == f'<a href="{BASE}/next">'


async def test_a_websocket_behind_the_proxy(site: int, served: Served) -> None:
    async with served.session() as session, session.ws_connect(f"{BASE}/talk") as socket:
        await socket.send_str("hello")
        assert await socket.receive_str(timeout=10) == "HELLO"


async def test_unreachable_backend(site: int, handlers: DoubleHandlers, served: Served) -> None:
    location = PodLocation("n1", handlers.agent_address, "u", "")
    async with served.session() as session:
        for backend in (Backend(81, location=location, pod="p"), Backend(free_port(), host="127.0.0.1")):
            handlers.backend = backend
            async with session.get(f"{BASE}/") as response:
                status = await response.json()
                assert (response.status, status["reason"]) == (503, "ServiceUnavailable")
                assert "refused" in status["message"].lower()


async def test_endless_response_ends_on_client_disconnect(handlers: DoubleHandlers, served: Served) -> None:
    left = asyncio.Event()

    async def endless(request: web.BaseRequest) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        try:
            while True:
                await response.write(b"tick\n")
                await asyncio.sleep(0.01)
        except ConnectionError:
            left.set()
            raise

    runner = web.ServerRunner(web.Server(endless))
    await runner.setup()
    port = free_port()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    handlers.backend = Backend(port, host="127.0.0.1")
    async with served.session() as session:
        response = await session.get(f"{BASE}/")
        assert await response.content.readline() == b"tick\n"
        response.close()
        async with asyncio.timeout(10):
            await left.wait()
    await runner.cleanup()


async def test_node_proxy_serves_kubelet_pages(handlers: DoubleHandlers, agent: FakeAgent, served: Served) -> None:
    handlers.backend = Backend(10250, location=PodLocation("n1", handlers.agent_address, "", ""))
    async with served.session() as session:
        async with session.get("/api/v1/nodes/n1/proxy/healthz") as response:
            assert await response.text() == "ok"
        async with session.get("/api/v1/nodes/n1/proxy/stats/summary") as response:
            assert (await response.json())["node"]["nodeName"] == "n1"
        async with session.get("/api/v1/nodes/n1/proxy/run") as response:
            assert response.status == 404


def test_root_links_are_rewritten_to_the_proxy_path() -> None:
    page = (
        b"""<A HREF='/a'><img src="/b.png"><form action=/c><a href="//else/where"><a href="d"><a href="https://e/">"""
    )
    assert rewrite_links(page, "/base") == (
        b"""<A HREF='/base/a'><img src="/base/b.png"><form action=/base/c><a href="//else/where"><a href="d">"""
        b"""<a href="https://e/">"""
    )


def test_redirects() -> None:
    origin = "http://pod:80"
    assert rewrite_location("/x", "/base", origin) == "/base/x"
    assert rewrite_location("http://pod:80/x", "/base", origin) == "/base/x"
    for other in ("https://elsewhere/x", "//elsewhere/x", "x"):
        assert rewrite_location(other, "/base", origin) == other


@pytest.mark.parametrize("plural", ["pods", "services"])
async def test_proxy_passes_every_method_on(site: int, served: Served, plural: str) -> None:
    async with served.session() as session:
        for path in ("", "/some/path"):
            for method in ("DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT"):
                async with session.request(method, BASE.replace("services", plural) + path) as response:
                    assert response.status == 418, method
                    if method != "HEAD":
                        echoed = await response.json()
                        assert (echoed["method"], echoed["path"]) == (method, path or "/")
