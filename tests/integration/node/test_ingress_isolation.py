"""What one namespace's Ingresses and routes can do to another's, with real requests through HAProxy."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.types.ingresses import RESERVED_HOSTS
from node.proxy.ingress.config import gateways
from node.proxy.ingress.haproxy.process import Haproxy
from tests.integration.node.ingress_proxy import Proxy, proxy_in, until
from tests.integration.node.ingress_scene import add_route
from tests.waiting import eventually_async

NGINX = "nginx.ingress.kubernetes.io"


@pytest.fixture
async def proxy(tmp_path: Path) -> AsyncIterator[Proxy]:
    async with proxy_in(tmp_path) as running:
        yield running


async def test_newer_ingress_takes_no_requests_from_another_namespace(proxy: Proxy) -> None:
    proxy.ingress("a/old", "shop.test/", "*.wild.test/api", "shared.test/a", "lone.test/api")
    proxy.ingress("a/fallback", "app.test/api", default=True)
    proxy.ingress("b/longer", "shop.test/login", "=shop.test/", "SHOP.test./x", "x.wild.test/", "app.test/login")
    proxy.ingress("b/wide", "/", "*.test/", default=True)
    proxy.ingress("b/sharing", "shared.test/b", "y.wild.test/b")
    proxy.ingress("b/long", f"b.test/{'x' * 16376}shop.test/")
    async with proxy.agent():
        await proxy.settle()
        kept = (
            "shop.test/login",
            "shop.test/",
            "Shop.Test.:80/x",
            "x.wild.test/api",
            "y.wild.test/api",
            "app.test/login",
        )
        assert await proxy.answers(*kept, "shared.test/a") == ["a"] * 7
        assert await proxy.answers("shared.test/b", "y.wild.test/b", "other.test/", "else.where/") == ["b"] * 4
        assert await proxy.answers("lone.test/login", "z.wild.test/login") == ["404"] * 2
        assert await proxy.get("/", host="shared.test/a") == "400"
        await proxy.event("longer", "RuleConflict")
        await proxy.event("long", "UnsupportedPath")
        await proxy.client.delete(resources.INGRESSES, "old", "a")
        await proxy.client.delete(resources.INGRESSES, "fallback", "a")
        await proxy.event("longer", "Served")


async def test_reserved_host_is_served_only_by_its_namespaces(proxy: Proxy) -> None:
    proxy.ingress("b/early", "shop.test/", "x.corp.test/", "/", "both.test/")
    proxy.ingress("a/late", "shop.test/api", "both.test/api")
    for name, hosts in (("a", "Shop.test, *.corp.test both.test"), ("b", "both.test")):
        proxy.client.put(resources.NAMESPACES, {"metadata": {"name": name, "annotations": {RESERVED_HOSTS: hosts}}})
    async with proxy.agent():
        await proxy.settle()
        assert await proxy.answers("shop.test/api", "both.test/api", "both.test/") == ["a", "a", "b"]
        assert await proxy.answers("shop.test/", "x.corp.test/", "deep.er.corp.test/") == ["404"] * 3
        await proxy.event("early", "HostReserved")


async def test_ingresses_and_gateways_do_not_take_over_each_other(proxy: Proxy) -> None:
    table: dict[str, Any] = {}
    add_route(proxy, table, "a/api", "", "route.test/api")
    proxy.ingress("a/old", "ingress.test/")
    proxy.ingress("b/over", "route.test/", "*.test/")
    add_route(proxy, table, "b/under", "", "ingress.test/api")
    add_route(proxy, table, "b/listener", "route.test", "route.test/b")
    add_route(proxy, table, "b/longer", "route.test", "route.test/api/v1")
    async with proxy.agent():
        await proxy.settle()
        assert await proxy.answers("route.test/api/v1", "ingress.test/api", "route.test/b") == ["a", "a", "b"]
        for name in ("over", "under", "longer"):
            await proxy.event(name, "RuleConflict")


async def test_newer_certificate_is_not_shown_for_another_namespace(proxy: Proxy) -> None:
    proxy.certificate("a", "cert", "shop.test", use_rsa=True)
    proxy.certificate("b", "cert", "shop.test", "plain.test", "b.test", "*.test")
    proxy.ingress("b/names", "b.test/", tls=[{"secretName": "cert"}])
    proxy.ingress("a/shop", "shop.test/", tls=[{"secretName": "cert", "hosts": ["shop.test"]}])
    hosts = ["shop.test", "*.test", *(f"c{number}.example" for number in range(2100))]
    proxy.ingress("b/hosts", "b.test/x", tls=[{"secretName": "cert", "hosts": hosts}])
    async with proxy.agent():
        await proxy.settle()
        shown = [await proxy.shown(host) for host in ("shop.test", "b.test", "c2099.example", "any.test")]
        assert shown == ["a", "b", "b", "b"]
        await proxy.event("hosts", "CertificateConflict")
        broken = {"metadata": {"namespace": "a", "name": "cert"}, "data": {"tls.crt": "eA==", "tls.key": "eA=="}}
        proxy.client.put(resources.SECRETS, broken)
        await proxy.event("shop", "CertificateUnusable")
        await proxy.settle()
        assert await proxy.shown("shop.test") == "a"


async def test_access_control_annotations_hold_or_fail_closed(proxy: Proxy) -> None:
    proxy.ingress("a/open", "shop.test/")
    proxy.ingress("a/login", "shop.test/admin", "shop.test/re(/|$)(.*)", annotations={f"{NGINX}/auth-url": "http://x"})
    for name, annotation, ranges in (
        ("office", "whitelist", "192.0.2.0/24"),
        ("local", "allowlist", "192.0.2.0/24, 127.0.0.1"),
        ("denied", "denylist", "127.0.0.0/8"),
    ):
        proxy.ingress(f"a/{name}", f"shop.test/{name}", annotations={f"{NGINX}/{annotation}-source-range": ranges})
    proxy.ingress("a/slow", "slow.test/*", annotations={f"{NGINX}/proxy-read-timeout": "3600"})
    async with proxy.agent():
        await proxy.settle()
        assert await proxy.answers(*(f"shop.test/{p}" for p in ("admin/x", "re/x", "office", "denied"))) == ["403"] * 4
        disguised = ("/admin", "%61dmin", "x/../admin", "x/%2e%2e/office", "%zz/../admin")
        assert await proxy.answers(*(f"shop.test/{path}" for path in disguised)) == ["400"] * 5
        assert await proxy.answers("shop.test/local/a%2Fb", "shop.test/a//b%20c", "slow.test/x") == ["a"] * 3
        await proxy.event("login", "UnsupportedAnnotation")
        echoed = await proxy.get("shop.test/echo", "X-Forwarded-For: 192.0.2.7", *[f"X-Large: {'x' * 7000}"] * 4)
        assert "x-forwarded-for: 127.0.0.1" in echoed
        assert "192.0.2.7" not in echoed


async def test_object_that_haproxy_refuses_is_left_out(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    # Stands for a limit of HAProxy that the compiler does not know.
    monkeypatch.setattr(gateways, "_timeout", lambda timeouts: ["no-such-keyword"] if timeouts.request else [])
    table: dict[str, Any] = {}
    proxy.ingress("b/wide", "*.test/")
    add_route(proxy, table, "b/bad", "", "bad.test/", timeouts={"request": "1s"})
    add_route(proxy, table, "a/good", "", "good.example/")
    async with proxy.agent():
        await proxy.settle()
        assert await proxy.answers("good.example/", "bad.test/") == ["a", "500"]
        await proxy.event("bad", "ProxyRefused")


async def test_last_good_configuration_is_served_after_a_reboot_without_masters(proxy: Proxy) -> None:
    proxy.certificate("a", "cert", "shop.test")
    plain = {"nginx.ingress.kubernetes.io/ssl-redirect": "false"}
    proxy.ingress("a/shop", "shop.test/", annotations=plain, tls=[{"secretName": "cert"}])
    async with proxy.agent():
        await proxy.settle()
    await Haproxy(proxy.folder).stop()

    async def served() -> bool:
        return await proxy.get("shop.test/") == "a"

    async with proxy.agent(connected=False):
        await until(served)
        assert await proxy.shown("shop.test") == "a"
        assert "0" not in await asyncio.to_thread(worker_uids, proxy.folder)


def worker_uids(folder: Path) -> list[str]:
    master = int((folder / "haproxy.pid").read_text())
    statuses = []
    for path in Path("/proc").glob("[0-9]*/status"):
        try:
            statuses.append(dict(line.split(":\t", 1) for line in path.read_text().splitlines() if ":\t" in line))
        except OSError:
            continue
    [worker] = [status for status in statuses if status["PPid"] == str(master)]
    return worker["Uid"].split()


async def test_proxy_reports_a_port_in_use_and_recovers(proxy: Proxy) -> None:
    # As the host's own HAProxy holds it: ours could bind beside it, and get half of the connections.
    with socket.create_server(("", proxy.ports[0]), reuse_port=True) as other:
        async with proxy.agent() as server:

            async def reported() -> bool:
                return f"port {proxy.ports[0]}: it is in use" in server.problem

            await until(reported)
            other.close()
            await proxy.settle()
            # HAProxy answers before the agent has seen it start.
            await eventually_async(lambda: server.problem == "", lambda: server.problem)


async def test_largest_match_fits_haproxys_lines(proxy: Proxy) -> None:
    headers = [{"name": f"x-{number}", "value": f"{number} #'\"" + "v" * 1000} for number in range(16)]
    parameters = [{"name": f"q{number}", "value": "1"} for number in range(16)]
    match = {"method": "GET", "headers": headers, "queryParams": parameters}
    add_route(proxy, {}, "a/large", "shop.test", "shop.test/", matches=[match])
    url = "shop.test/?" + "&".join(f"{pair['name']}=1" for pair in parameters)
    sent = [f"{pair['name']}: {pair['value']}" for pair in headers]
    async with proxy.agent():
        await proxy.settle()
        assert [await proxy.get(url, *lines) for lines in (sent, sent[1:], sent[:-1])] == ["a", "404", "404"]
