"""Rate limits, and the redirects of authentication servers, with real requests through HAProxy."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from kybern.api import resources
from kybern.api.records.ingress.ingress_annotations import AUTH_REDIRECTS, NGINX, RATE_LIMIT
from kybern.api.types.ingresses import OWN_CONTROLLER, RATE_LIMITS
from kybern.config.models import Cluster, ClusterIngress
from tests.integration.node.ingress_scene import Scene, add_route, scene_in
from tests.waiting import eventually_async


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncIterator[Scene]:
    async with scene_in(tmp_path) as running:
        yield running


def annotate_class(scene: Scene, value: str) -> None:
    metadata = {"name": "kybern", "annotations": {RATE_LIMITS: value}}
    scene.proxy.client.put(resources.INGRESS_CLASSES, {"metadata": metadata, "spec": {"controller": OWN_CONTROLLER}})


async def statuses(scene: Scene, url: str, *clients: str) -> list[int]:
    return [(await scene.ask(url, X__Forwarded__For=client)).status for client in clients]


async def test_limits_of_ingress_nginx_act_without_an_annotation_of_the_class(scene: Scene) -> None:
    scene.ingress("a/old", "old.test/", "second.test/", limit_rpm="1", limit_burst_multiplier="3")
    scene.proxy.ingress("a/own", "own.test/", annotations={RATE_LIMIT: "2/1h"})
    scene.proxy.ingress("a/wrong", "wrong.test/", annotations={RATE_LIMIT: "2/25h"})
    made_up = [f"192.0.2.{number}" for number in range(4)]
    async with scene.proxy.agent():
        await scene.proxy.settle()
        assert await statuses(scene, "own.test/", *made_up) == [200, 200, 429, 429]
        assert await statuses(scene, "wrong.test/", *made_up) == [200] * 4
        await scene.proxy.event("wrong", "InvalidAnnotation")
        assert await statuses(scene, "old.test/", *made_up) == [200, 200, 200, 429]
        assert await scene.uris("second.test/", "old.test/.well-known/acme-challenge/t", "wrong.test/") == [
            429, "/.well-known/acme-challenge/t", "/",
        ]  # fmt: skip
        annotate_class(scene, "false")
        await scene.proxy.settle()
        assert await statuses(scene, "old.test/", *made_up) == [200] * 4


async def test_limits_go_by_the_client_behind_a_balancer(scene: Scene) -> None:
    scene.proxy.live.set(Cluster(ingress=ClusterIngress(forwarded_headers_from=["127.0.0.1"])))
    arrived, release = asyncio.Event(), asyncio.Event()

    async def slow(request: web.BaseRequest) -> web.Response:
        if request.path == "/slow":
            arrived.set()
            await release.wait()
        return web.Response()

    scene.service("c/web", await scene.serve("c", slow))
    scene.ingress("c/busy", "busy.test/", limit_connections="1")
    rates = {"limit_rps": "100", "limit_rpm": "1", "limit_burst_multiplier": "2"}
    scene.ingress("a/shop", "shop.test/", limit_whitelist="198.51.100.0/24", **rates)
    async with scene.proxy.agent():
        await scene.proxy.settle()
        assert await statuses(scene, "shop.test/", *["192.0.2.1"] * 3, "192.0.2.2") == [200, 200, 429, 200]
        six = ("2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8:1::1")
        assert await statuses(scene, "shop.test/", *six) == [200, 200, 429, 200]
        assert await statuses(scene, "shop.test/", *["198.51.100.7"] * 3) == [200] * 3
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(statuses(scene, "busy.test/slow", "192.0.2.1"))
            await arrived.wait()
            assert await statuses(scene, "busy.test/", "192.0.2.1", "192.0.2.2") == [429, 200]
            release.set()

        async def is_admitted() -> bool:
            return await statuses(scene, "busy.test/", "192.0.2.1") == [200]

        # HAProxy lowers its count of connections only after it has sent the answer.
        await eventually_async(is_admitted, "the client may connect again")


async def test_an_authentication_servers_redirect_reaches_the_client_on_request(scene: Scene) -> None:
    async def verify(request: web.BaseRequest) -> web.Response:
        if request.headers.get("Cookie") == "session=1":
            return web.Response()
        location = f"https://login.test/?rd={request.headers['X-Forwarded-Uri']}"
        return web.Response(status=302, headers={"Location": location, "Set-Cookie": "state=1"})

    scene.service("a/login", await scene.serve("login", verify))
    asks = {f"{NGINX}auth-url": "http://login.a.svc:1/verify"}
    scene.proxy.ingress("a/traefik", "traefik.test/", annotations=asks | {AUTH_REDIRECTS: "true"})
    scene.proxy.ingress("a/nginx", "nginx.test/", annotations=asks)
    async with scene.proxy.agent():
        await scene.proxy.settle()
        status, headers, _ = await scene.ask("traefik.test/cart")
        assert (status, headers["Location"], headers["Set-Cookie"]) == (302, "https://login.test/?rd=/cart", "state=1")
        assert (await scene.ask("traefik.test/cart", Cookie="session=1")).seen["uri"] == "/cart"
        assert (await scene.ask("nginx.test/cart")).status == 500


async def test_a_refused_client_is_told_when_to_come_back(scene: Scene) -> None:
    scene.proxy.ingress("a/own", "own.test/", annotations={RATE_LIMIT: "1/90500ms"})
    scene.ingress("a/both", "both.test/", limit_rps="100", limit_rpm="1", limit_burst_multiplier="1")
    async with scene.proxy.agent():
        await scene.proxy.settle()
        for url, seconds in (("own.test/", "91"), ("both.test/", "60")):
            assert (await scene.ask(url)).status == 200
            status, headers, _ = await scene.ask(url)
            assert (status, headers.get("Retry-After")) == (429, seconds)


async def test_a_route_has_a_limit_apart_from_the_ingress_of_its_name(scene: Scene) -> None:
    table: dict[str, Any] = {}
    web = [{"namespace": "a", "name": "web", "port": 1}]
    for name, value in (("shop", "2/1h"), ("free", ""), ("wrong", "ten")):
        add_route(scene.proxy, table, f"a/{name}", f"{name}.test", f"{name}.test/", backendRefs=web)
        table["origins"][f"a/{name}"]["rateLimit"] = value
    scene.proxy.table(table)
    scene.proxy.ingress("a/shop", "ingress.test/", annotations={RATE_LIMIT: "1/m"})
    async with scene.proxy.agent():
        await scene.proxy.settle()
        answers = {
            host: [(await scene.ask(f"{host}.test/")).status for _ in range(3)]
            for host in ("ingress", "shop", "free", "wrong")
        }
        assert answers == {"ingress": [200, 429, 429], "shop": [200, 200, 429], "free": [200] * 3, "wrong": [200] * 3}
        await scene.proxy.event("wrong", "InvalidAnnotation")


@pytest.mark.slow
async def test_the_changes_of_other_sites_reset_no_count(scene: Scene) -> None:
    scene.proxy.ingress("a/own", "own.test/", annotations={RATE_LIMIT: "2/1h"})
    async with scene.proxy.agent():
        await scene.proxy.settle()
        assert [(await scene.ask("own.test/")).status for _ in range(3)] == [200, 200, 429]
        # A first worker waits for a teacher for ten seconds, and teaches nothing until then.
        await asyncio.sleep(12)
        for name in ("one", "two", "three"):
            scene.proxy.ingress(f"b/{name}", f"{name}.test/", annotations={RATE_LIMIT: "5/1h"})
            await scene.proxy.settle()
            assert [(await scene.ask(f"{host}.test/")).status for host in (name, "own")] == [200, 429]
