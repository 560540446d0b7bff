"""The proxy behind load balancers, with a real HAProxy. Balancers, nodes and clients have addresses of loopback."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import ssl
import struct
from collections.abc import AsyncIterator
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.types.acme import CHALLENGE_PATH
from kybern.api.types.ingresses import HEALTH_PATH
from kybern.config.models import Cluster, ClusterIngress
from kybern.config.settings import overlay
from master.controllers.network.acme import self_check
from tests.integration.node.ingress_proxy import until
from tests.integration.node.ingress_scene import Scene, scene_in

NETWORK, BALANCER, NODE, STRANGER = "127.0.7.0/24", "127.0.7.2", "127.0.7.9", "127.0.8.1"
OFFICE = "198.51.100.7"


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncIterator[Scene]:
    async with scene_in(tmp_path) as made:
        addresses = [{"type": "InternalIP", "address": NODE}]
        made.proxy.client.put(resources.NODES, {"metadata": {"name": "n1"}, "status": {"addresses": addresses}})
        made.ingress("a/shop", "shop.test/")
        made.ingress("a/office", "office.test/", whitelist_source_range=f"{OFFICE},2001:db8::/32")
        yield made


def configure(scene: Scene, **settings: Any) -> None:
    scene.proxy.live.set(Cluster(ingress=ClusterIngress(**settings)))


def v1(client: str, port: int = 80) -> bytes:
    family, server = ("TCP6", "2001:db8::80") if ":" in client else ("TCP4", "203.0.113.80")
    return f"PROXY {family} {client} {server} 4711 {port}\r\n".encode()


def v2(client: str = "", port: int = 80) -> bytes:
    """Without a client, the command LOCAL of a health check."""
    body = ip_address(client).packed * 2 + struct.pack("!HH", 4711, port) if client else b""
    kind = (0x21, 0x21 if ":" in client else 0x11) if client else (0x20, 0)
    return b"\r\n\r\n\0\r\nQUIT\n" + struct.pack("!BBH", *kind, len(body)) + body


async def exchange(scene: Scene, source: str, *requests: str, opening: bytes = b"", tls: bool = False) -> list[str]:
    """Send `HOST/PATH|HEADER|...` on one connection. An answer is what the backend saw, a location, or a status."""
    reader, writer = await asyncio.open_connection("127.0.0.1", scene.proxy.ports[tls], local_addr=(source, 0))
    answers = []
    try:
        writer.write(opening)
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            await writer.start_tls(context)
        for request in requests:
            url, *headers = request.split("|")
            host, _, path = url.partition("/")
            writer.write("\r\n".join([f"GET /{path} HTTP/1.1", f"Host: {host}", *headers, "", ""]).encode())
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            fields = {name.lower(): value for name, value in re.findall(r"\n([\w-]+): (.*)\r", head)}
            body = await reader.readexactly(int(fields.get("content-length", 0)))
            if "json" in fields.get("content-type", ""):
                seen = json.loads(body)
                assert seen["x-real-ip"] == seen["x-forwarded-for"]
                answers.append(f"{seen['x-real-ip']} {seen['x-forwarded-proto']}")
            else:
                answers.append(fields.get("location", head[9:12]))
    except (ConnectionError, asyncio.IncompleteReadError):
        answers.append("closed")
    finally:
        writer.transport.abort()
    return answers


async def answer(scene: Scene, source: str, request: str, opening: bytes = b"", *, tls: bool = False) -> str:
    return (await exchange(scene, source, request, opening=opening, tls=tls))[0]


async def test_proxy_protocol_is_demanded_of_listed_balancers_and_believed_of_nobody_else(scene: Scene) -> None:
    configure(scene, proxy_protocol_from=[NETWORK], forwarded_headers_from=["192.0.2.0/24"])
    async with scene.proxy.agent():
        await scene.proxy.settle()
        for header in (v1, v2):
            for client in (OFFICE, "2001:db8::7"):
                assert await answer(scene, BALANCER, "office.test/", header(client)) == f"{client} http"
            assert await answer(scene, BALANCER, "office.test/", header(OFFICE, 443), tls=True) == f"{OFFICE} https"
            assert await answer(scene, BALANCER, "office.test/", header(OFFICE, 443)) == f"{OFFICE} https"
            forged = f"office.test/|X-Forwarded-For: {OFFICE}|X-Real-IP: {OFFICE}"
            assert await answer(scene, BALANCER, forged, header("203.0.113.1")) == "403"
            # A CDN in front of the balancer.
            assert await answer(scene, BALANCER, forged, header("192.0.2.77")) == f"{OFFICE} http"
            for source in (STRANGER, NODE):
                assert await answer(scene, source, "office.test/", header(OFFICE)) in ("400", "closed")
        assert await answer(scene, BALANCER, "shop.test/") == "closed"
        assert [await answer(scene, s, "shop.test/") for s in (NODE, STRANGER)] == [f"{NODE} http", f"{STRANGER} http"]
        for opening in (v2(), b"PROXY UNKNOWN\r\n"):
            assert await answer(scene, BALANCER, f"office.test{HEALTH_PATH}", opening) == "200"


async def test_forwarding_headers_are_read_from_the_right_and_only_of_listed_balancers(scene: Scene) -> None:
    configure(scene, forwarded_headers_from=[NETWORK, "2001:db8:cd::/48"])
    chains = {
        OFFICE: OFFICE,
        f"203.0.113.1, {OFFICE}": OFFICE,
        f"{OFFICE}, 203.0.113.1": "203.0.113.1",
        f"203.0.113.1, {OFFICE},2001:db8:cd::1, 127.0.7.3": OFFICE,
        f"203.0.113.1, {OFFICE}|X-Forwarded-For: 127.0.7.3": OFFICE,
        f"{OFFICE}, {NODE}": NODE,
        f"{OFFICE}, unknown": BALANCER,
        f"{OFFICE}:4711": OFFICE,
        "[2001:db8::7]:4711": "2001:db8::7",
        "2001:db8::7:80": "2001:db8::7:80",
    }
    async with scene.proxy.agent():
        await scene.proxy.settle()
        requests = [f"shop.test/|X-Forwarded-For: {chain}" for chain in chains]
        clients = [*chains.values(), BALANCER]
        assert await exchange(scene, BALANCER, *requests, "shop.test/") == [f"{client} http" for client in clients]
        claim = f"|X-Forwarded-For: {OFFICE}|X-Forwarded-Proto: https"
        assert await answer(scene, BALANCER, f"office.test/{claim}") == f"{OFFICE} https"
        for source in (STRANGER, NODE):
            assert await exchange(scene, source, f"shop.test/{claim}", f"office.test/{claim}") == [
                f"{source} http",
                "403",
            ]
        assert await answer(scene, BALANCER, 'shop.test/|X-Forwarded-For: ", 203.0.113.1') == "400"


async def test_redirect_to_https_spares_challenges_and_does_not_loop_behind_a_balancer(scene: Scene) -> None:
    scene.ingress("a/plain", "plain.test/", ssl_redirect="false")
    scene.ingress("a/forced", "forced.test/", force_ssl_redirect="true")
    async with scene.proxy.agent():
        await scene.proxy.settle()
        assert await answer(scene, STRANGER, "shop.test/") == f"{STRANGER} http"
        configure(scene, redirect_to_https=True, forwarded_headers_from=[BALANCER])

        async def redirected() -> bool:
            return await answer(scene, STRANGER, "shop.test/a?b") == "https://shop.test/a?b"

        await until(redirected)
        await scene.proxy.settle()
        spared = ("plain.test/", f"shop.test{CHALLENGE_PATH}token", f"shop.test{HEALTH_PATH}")
        assert await exchange(scene, STRANGER, *spared) == [f"{STRANGER} http", f"{STRANGER} http", "200"]
        for host in ("shop.test", "forced.test"):
            secure, plain = (f"{host}/|X-Forwarded-Proto: {scheme}" for scheme in ("HTTPS", "http"))
            assert await answer(scene, BALANCER, secure) == f"{BALANCER} https"
            assert await answer(scene, BALANCER, plain, tls=True) == f"https://{host}/"
            assert await answer(scene, STRANGER, secure) == f"https://{host}/"
            assert await answer(scene, STRANGER, plain, tls=True) == f"{STRANGER} https"


async def test_a_site_with_a_certificate_redirects_before_it_asks_for_a_password(scene: Scene) -> None:
    for name in ("secure", "exempt"):
        scene.proxy.certificate("a", name, f"{name}.test")
    scene.passwords("users", auth="ada:{SHA}qvTGHdzF6KLavt4PO0gs2a6pQ00=")
    scene.ingress("a/secure", "secure.test/", tls=[{"secretName": "secure"}], auth_type="basic", auth_secret="users")
    scene.ingress("a/second", "secure.test/open", f"secure.test{CHALLENGE_PATH}token")
    scene.ingress("a/login", "secure.test/login", auth_url="http://$host/open")
    scene.ingress("a/exempt", "exempt.test/", tls=[{"secretName": "exempt"}], ssl_redirect="false")
    scene.ingress("a/waiting", "waiting.test/", tls=[{"hosts": ["waiting.test"], "secretName": "absent"}])
    http, https = scene.proxy.ports
    async with scene.proxy.agent():
        await scene.proxy.settle()
        redirected = ("secure.test/a?b", "secure.test/open", "secure.test/login")
        assert await exchange(scene, STRANGER, *redirected) == [f"https://{url}" for url in redirected]
        assert await answer(scene, STRANGER, f"secure.test:{http}/") == f"https://secure.test:{https}/"
        assert await exchange(scene, STRANGER, *redirected, tls=True) == ["401", *[f"{STRANGER} https"] * 2]
        # The last is from a balancer that ends TLS. It is not listed, so the application does not get its word.
        served: tuple[str, ...] = ("shop.test/", "exempt.test/", "waiting.test/", f"secure.test{CHALLENGE_PATH}token")
        served += ("secure.test/open|X-Forwarded-Proto: https",)
        assert await exchange(scene, STRANGER, *served) == [f"{STRANGER} http"] * len(served)
        assert await answer(scene, STRANGER, "secure.test/|X-Forwarded-Proto: http") == "https://secure.test/"


async def test_a_wildcard_certificate_redirects_no_site_of_another_namespace_unasked(scene: Scene) -> None:
    scene.proxy.certificate("b", "wide", "*.shared.test")
    scene.ingress("b/own", "own.shared.test/", tls=[{"secretName": "wide"}])
    scene.proxy.certificate("b", "all", "*.all.test")
    scene.ingress("b/all", "*.all.test/", tls=[{"secretName": "all"}])
    scene.ingress("a/plain", "plain.shared.test/")
    scene.ingress("a/named", "named.shared.test/", tls=[{"hosts": ["named.shared.test"]}])
    scene.ingress("a/asking", "asking.shared.test/", ssl_redirect="true")
    async with scene.proxy.agent():
        await scene.proxy.settle()
        redirected = ("own.shared.test/", "any.all.test/", "named.shared.test/", "asking.shared.test/")
        assert await exchange(scene, STRANGER, *redirected) == [f"https://{url}" for url in redirected]
        assert await answer(scene, STRANGER, "plain.shared.test/") == f"{STRANGER} http"


async def test_gateways_choose_the_listener_by_the_scheme_of_the_client(scene: Scene) -> None:
    configure(scene, redirect_to_https=True, forwarded_headers_from=[BALANCER], proxy_protocol_from=["127.0.7.3"])
    served = [{"backendRefs": [{"namespace": "a", "name": "web", "port": 1}]}]
    upgrade = [{"filters": [{"type": "RequestRedirect", "requestRedirect": {"scheme": "https"}}]}]
    plain = {"a/up": ["own.test", "loop.test"], "a/both": ["both.test"], "a/one": ["plain.test"]}
    secure = {"a/both": ["both.test", "own.test"]}
    listeners = [
        {"port": port, "gateway": ["a", "g"], "secure": routes is secure, "routes": routes}
        for port, routes in zip(scene.proxy.ports, (plain, secure), strict=True)
    ]
    scene.proxy.table({"listeners": listeners, "routes": {"a/up": upgrade, "a/both": served, "a/one": served}})
    hosts = ("own.test/", "both.test/", "plain.test/", "loop.test/")
    async with scene.proxy.agent():
        await scene.proxy.settle()
        redirected = [f"https://{host}" for host in hosts]
        assert await exchange(scene, BALANCER, *hosts) == [*redirected[:2], f"{BALANCER} http", redirected[3]]
        ended = await exchange(scene, BALANCER, *(f"{host}|X-Forwarded-Proto: https" for host in hosts))
        assert ended == [*[f"{BALANCER} https"] * 3, "404"]
        assert await answer(scene, "127.0.7.3", "plain.test/", v2(OFFICE, 80)) == f"{OFFICE} http"
        assert await answer(scene, "127.0.7.3", "both.test/", v2(OFFICE, 443), tls=True) == f"{OFFICE} https"


async def test_auth_url_and_acme_self_check_work_with_a_balancer_on_the_node(scene: Scene) -> None:
    configure(scene, proxy_protocol_from=["127.0.0.1"], redirect_to_https=True)
    scene.ingress("a/guarded", "guarded.test/", auth_url="http://$host/auth")
    scene.ingress("a/auth", "guarded.test/auth")
    data = {"table.json": json.dumps({"hosts": {"shop.test": {}}, "thumbprint": "print"})}
    metadata = {"namespace": "kube-system", "name": "kybern-acme"}
    scene.proxy.client.put(resources.CONFIG_MAPS, {"metadata": metadata, "data": data})

    async def admitted() -> bool:
        with contextlib.suppress(ConnectionError):
            return await answer(scene, "127.0.0.1", "guarded.test/", v2(OFFICE), tls=True) == f"{OFFICE} https"
        return False

    async with scene.proxy.agent():
        await until(admitted)
        await until(lambda: self_check.wait_for_proxies([("127.0.0.1", scene.proxy.ports[0])], "shop.test", "print"))


@pytest.mark.parametrize(
    ("field", "value", "rule"),
    [
        ("proxy_protocol_from", ["lb.example.org"], "is not an IP address"),
        ("proxy_protocol_from", ["10.0.0.7/24"], "is not an IP address"),
        ("proxy_protocol_from", ["fe80::1%a\nb"], "is not an IP address"),
        ("proxy_protocol_from", ["10.0.0.1"] * 1001, "at most 1000"),
        ("forwarded_headers_from", ["::/0"], "every client could choose"),
    ],
)
def test_addresses_of_balancers_are_checked(field: str, value: list[str], rule: str) -> None:
    with pytest.raises(ValueError, match=f"ingress.{field}.*{rule}"):
        overlay(Cluster(), {"ingress": {field: value}})
