"""What the proxy refuses of clients and of tenants, with real requests through HAProxy."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from kybern.api import resources
from kybern.config.models import Cluster
from tests.integration.node.ingress_proxy import until
from tests.integration.node.ingress_scene import Scene, add_route, scene_in
from tests.unit.node.proxy.objects import service_document

OFFICE = {"whitelist_source_range": "192.0.2.0/24"}


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncIterator[Scene]:
    async with scene_in(tmp_path / "proxy") as running:
        yield running


async def statuses(scene: Scene, expected: dict[str, int]) -> dict[str, int]:
    return {url: (await scene.ask(url)).status for url in expected}


async def test_host_header_and_target_can_be_read_in_one_way_only(scene: Scene) -> None:
    scene.ingress("a/all", "/")
    scene.ingress("a/part", "part.test/public")
    scene.ingress("marker/long", "long.test/")
    proxy = scene.proxy

    async def accepted(*head: str) -> bool:
        return (await proxy.send(*head)).startswith("{")

    async with proxy.agent():
        await proxy.settle()
        good = ("a.test", "A.test.:80", "my_host", "[::1]:80", "192.0.2.1")
        assert [host for host in good if not await accepted("GET / HTTP/1.1", f"Host: {host}")] == []
        rests = (":x@b.test", ":80?", ":80#", ":.b.test", "..", " b", ",b", "\\b", "%2e", "a" * 300)
        assert [rest for rest in rests if await proxy.get("/", host=f"a.test{rest}") != "400"] == []
        assert [await accepted(f"GET / HTTP/1.{minor}") for minor in (0, 1)] == [True, False]
        assert await proxy.get("a.test/", "Host: b.test") == "400"
        targets = ("/public/a..b/..c?/../", "http://part.test/public")
        assert [target for target in targets if not await accepted(f"GET {target} HTTP/1.1", "Host: part.test")] == []
        assert await proxy.answers(*(f"long.test/{'x' * n}?{'y' * 9000}" for n in (8191, 8192))) == ["marker", "400"]
        upwards = ("..", "../x", "%2e%2E/x", "..%2fx", "..;/x", "..\\x", "x%00")
        bad = (*(f"/public/{rest}" for rest in upwards), "public", "http://x?@part.test/public", "/public#x")
        assert [t for t in bad if await proxy.send(f"GET {t} HTTP/1.1", "Host: part.test") != "400"] == []
        assert await proxy.send("TRACE / HTTP/1.1", "Host: a.test") == "405"
        assert await proxy.send("CONNECT a.test:80 HTTP/1.1", "Host: a.test:80") == "400"


async def test_headers_that_backends_trust_are_never_the_clients(scene: Scene) -> None:
    async def talk(request: web.BaseRequest) -> Any:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await socket.send_str("hello")
        await socket.close()
        return socket

    scene.service("c/web", await scene.serve("socket", talk))
    scene.ingress("c/socket", "127.0.0.1/")
    scene.ingress("a/shop", "shop.test/")
    forwarded = [f"X-Forwarded-{name}" for name in ("For", "Host", "Port", "Proto", "Scheme")]
    others = ["X-Real-IP", "X-Scheme", "X-Original-Forwarded-For", "Forwarded", "Proxy", "ssl-client-verify"]
    forged = dict.fromkeys([*forwarded, *others, "X_Real_IP", "X.Real.IP", "Connection", "X-Own"], "forged")
    async with scene.proxy.agent():
        await scene.proxy.settle()
        seen = (await scene.ask("shop.test/", tls=False, data=None, **forged)).seen
        assert [name for name, value in seen.items() if "forged" in value] == ["x-own"]
        assert [seen[f"x-forwarded-{name}"] for name in ("for", "host", "proto")] == ["127.0.0.1", "shop.test", "http"]
        async with scene.session.ws_connect(f"http://127.0.0.1:{scene.proxy.ports[0]}/") as socket:
            assert await socket.receive_str() == "hello"


async def test_guard_covers_what_it_covers_in_ingress_nginx(scene: Scene) -> None:
    scene.ingress("b/older", "shared.test/login-b", "*.shared.test/")
    hosts = ("plain", "regex", "shared", "tls")
    scene.ingress("a/open", *(f"{host}.test/" for host in hosts), "plain.test/login-help", "=plain.test/login.css")
    scene.ingress("a/same", "plain.test/twice", "regex.test/app/public")
    scene.ingress("a/expression", "regex.test/shop/(.*)", use_regex="true")
    places = ("{}.test/login", "^{}.test/admin", "={}.test/exact", "{}.test/v./x", "{}.test/my%20docs")
    scene.ingress("a/guards", *(p.format(host) for p in places for host in hosts[:3]), "plain.test/twice/", **OFFICE)
    scene.ingress("a/files", r"regex.test/.*\.(env|bak|git)$", "regex.test/one|/two", use_regex="true", **OFFICE)
    scene.ingress("a/wild", "*.test/secret", **OFFICE)
    scene.ingress("a/certificates", "tls.test/api", auth_tls_secret="a/ca")
    expected = {
        **dict.fromkeys(("plain.test/login.php", "plain.test/loginx/y", "plain.test/admin;x"), 403),
        **dict.fromkeys(("plain.test/login-help", "plain.test/login.css", "plain.test/LOGIN"), 200),
        **dict.fromkeys(("plain.test/administrator", "plain.test/exact/", "plain.test/secret"), 200),
        **dict.fromkeys(("plain.test/%6cogin.php", "plain.test/%65xact", "plain.test/my%20doc%73"), 400),
        "plain.test/twice/x": 403,
        # One Ingress with expressions makes expressions of all paths of its host.
        **dict.fromkeys(("regex.test/LOGIN.php", "regex.test/Administrator", "regex.test/exact/x"), 403),
        **dict.fromkeys(("regex.test/v1/x", "regex.test/shop/x.env", "regex.test/app/public/x.bak"), 403),
        **dict.fromkeys(("regex.test/x/two", "shared.test/login.php"), 403),
        **dict.fromkeys(("regex.test/shop/x", "regex.test/app/public/a%20b", "shared.test/login-b"), 200),
        # Client certificates are asked for a whole host.
        "tls.test/": 403,
    }
    async with scene.proxy.agent():
        await scene.proxy.settle()
        assert await statuses(scene, expected) == expected
        await scene.proxy.event("open", "UnsupportedAnnotation")


async def test_guard_that_loses_to_another_namespace_does_not_leave_its_path_open(scene: Scene) -> None:
    scene.ingress("a/blog", "one.test/blog")
    scene.ingress("b/other", "one.test/", "two.test/admin")
    scene.ingress("a/root", "two.test/")
    scene.ingress("a/guards", "one.test/blog/admin", "one.test/", "two.test/admin", **OFFICE)
    expected = {"one.test/blog/admin": 403, "two.test/admin.php": 403, "two.test/%61dmin": 400}
    owners = {"one.test/blog": "a", "one.test/": "b", "two.test/": "a", "two.test/admin": "b"}
    async with scene.proxy.agent():
        await scene.proxy.settle()
        assert await statuses(scene, expected) == expected
        assert {url: (await scene.ask(url)).seen["name"] for url in owners} == owners


async def test_work_on_a_request_is_bounded_and_what_is_undecided_is_refused(scene: Scene) -> None:
    scanning = "(?:(?=[^!]*+$)(?=[^!]*+$)(?=[^!]*+$).)*"
    scene.ingress("a/slow", *(f"slow.test/{scanning}z{n}y" for n in range(40)), "slow.test/", use_regex="true")
    scene.ingress("a/many", *(f"many.test/app{n}/(.*)/(.*)/edit$" for n in range(100)), rewrite_target="/$2")
    # Right, but a check of it would take more than a second.
    password = "x" * 250
    scene.passwords("slow", auth="user:$5$rounds=500000$abcd$CsK18D7UiJVlWa1WCMYTJmhYvyfFeWxRI5RKocpwmR5")
    scene.ingress("a/login", "login.test/", auth_type="basic", auth_secret="slow")
    async with scene.proxy.agent():
        await scene.proxy.settle()
        assert await scene.uris("slow.test/ay", f"slow.test/{'a' * 1000}y") == ["/ay", 400]
        assert await scene.uris(f"many.test/app77/{'a/' * 40}b/edit") == ["/b"]
        login = "Basic " + b64encode(f"user:{password}".encode()).decode()
        assert (await scene.ask("login.test/", Authorization=login)).status == 401


async def test_matches_of_routes_cost_other_hosts_nothing_and_are_not_evaded(scene: Scene) -> None:
    proxy, table = scene.proxy, dict[str, Any]()
    matches = [{"queryParams": [{"name": "q", "value": str(number)}]} for number in range(5000)]
    add_route(proxy, table, "a/many", "", "many.test/", matches=matches)
    add_route(proxy, table, "a/open", "", "shop.test/")
    add_route(proxy, table, "a/closed", "", "shop.test/admin", backendRefs=[])
    change = {"type": "ResponseHeaderModifier", "responseHeaderModifier": {"remove": ["Content-Length"]}}
    add_route(proxy, table, "a/framing", "", "shop.test/framing", filters=[change])
    add_route(proxy, table, "b/odd", "", "odd.test/", matches=[{"headers": [{"name": "X_Odd", "value": '"\\]]é'}]}])
    for namespace in "ab":
        port = proxy.backend_ports[namespace]
        document = service_document("web", "127.0.0.1", namespace=namespace, ports=[{"name": "own", "port": port}])
        proxy.client.put(resources.SERVICES, document)
    async with proxy.agent():
        await proxy.settle()
        assert len((proxy.folder / "haproxy.cfg").read_text().splitlines()) < 200
        assert await proxy.answers("many.test/?q=499%39", f"many.test/?{'q=x&' * 7000}q=1") == ["a", "404"]
        closed = ("admin", "/admin", "%61dmin", "./admin", "framing")
        assert await proxy.answers(*(f"shop.test/{path}" for path in (*closed, "a%20b"))) == [*["500"] * 5, "a"]
        assert [await proxy.get("odd.test/", *sent) for sent in (['X_Odd: "\\]]é'], [])] == ["b", "404"]
        await proxy.event("framing", "ProxyRefused")


def put_policy(scene: Scene, namespace: str, **spec: Any) -> None:
    metadata = {"namespace": namespace, "name": "policy"}
    scene.proxy.client.put(resources.NETWORK_POLICIES, {"metadata": metadata, "spec": {"podSelector": {}, **spec}})


async def test_auth_url_and_foreign_endpoints_keep_to_network_policies_cve_2021_25740(scene: Scene) -> None:
    asked = []

    async def judge(request: web.BaseRequest) -> web.Response:
        asked.append(request.path)
        return web.Response()

    async def answered(**expected: int) -> None:
        async def holds() -> bool:
            return all([(await scene.ask(f"{host}.test/")).status == expected[host] for host in [*expected] * 5])

        await until(holds)

    proxy, address = scene.proxy, "127.1.0.5"
    proxy.live.set(Cluster(pod_cidr="127.1.0.0/16"))
    port = await scene.serve("judge", judge, address=address)
    pod = {"metadata": {"namespace": "sso", "name": "web"}, "status": {"podIP": address}}
    proxy.client.put(resources.PODS, pod)
    proxy.client.put(resources.NAMESPACES, {"metadata": {"name": "a", "labels": {"team": "a"}}})
    for namespace in ("sso", "c"):
        # The cluster address leads to the pod too.
        ports = [{"name": "http", "port": port}]
        proxy.client.put(resources.SERVICES, service_document("web", address, namespace=namespace, ports=ports))
        scene.endpoint(f"{namespace}/web", port, address=address)
        scene.ingress(f"{namespace}/{namespace}", f"{namespace}.test/{namespace}", f"{namespace}.test/")
    for namespace in "ab":
        url = f"http://web.sso.svc:{port}/{namespace}"
        scene.ingress(f"{namespace}/{namespace}", f"{namespace}.test/", auth_url=url)
    async with proxy.agent():
        await proxy.settle()
        await answered(a=200, b=200, c=200, sso=200)
        put_policy(scene, "sso", ingress=[{"from": [{"namespaceSelector": {"matchLabels": {"team": "a"}}}]}])
        await answered(a=200, b=403, c=503, sso=200)
        await proxy.event("b", "AuthenticationUnusable")
        await proxy.event("c", "UnsupportedBackend")
        put_policy(scene, "a", policyTypes=["Egress"])
        await answered(a=403)
        asked.clear()
        await answered(a=403, b=403, c=503)
        assert asked == []
        for namespace in ("a", "sso"):
            await proxy.client.delete(resources.NETWORK_POLICIES, "policy", namespace)
        await answered(a=200, b=200, c=200)


async def test_refusal_of_the_authentication_server_stands_with_custom_errors_cve_2026_24513(scene: Scene) -> None:
    async def judge(_: web.BaseRequest) -> web.Response:
        return web.Response(status=401)

    scene.service("sso/web", await scene.serve("judge", judge))
    errors = {"custom_http_errors": "401,403", "default_backend": "web"}
    scene.ingress("a/app", "app.test/", auth_url="http://web.sso.svc:1/", **errors)
    async with scene.proxy.agent():
        await scene.proxy.settle()
        assert await scene.uris("app.test/") == [401]


async def test_request_for_authentication_comes_to_the_proxy_as_a_pods(scene: Scene) -> None:
    sources = []

    async def judge(request: web.BaseRequest) -> web.Response:
        sources.append(request.headers["X-Real-IP"])
        return web.Response()

    scene.service("c/web", await scene.serve("judge", judge))
    scene.ingress("c/local", "local.test/", whitelist_source_range="127.0.0.1")
    scene.ingress("c/pods", "pods.test/", whitelist_source_range=Cluster().pod_cidr)
    for name in ("local", "pods"):
        snippet = f"proxy_set_header Host {name}.test;"
        scene.ingress(f"a/{name}", f"to-{name}.test/", auth_url="http://$host/", auth_snippet=snippet)
    scene.ingress(
        "a/length", "length.test/", auth_url="http://$host/", auth_snippet="proxy_set_header Content-Length 9;"
    )
    expected = {"to-local.test/": 403, "to-pods.test/": 200, "length.test/": 403, "local.test/": 200}
    async with scene.proxy.agent():
        await scene.proxy.settle()
        assert await statuses(scene, expected) == expected
        assert sources == [Cluster().pod_cidr.partition("/")[0], "127.0.0.1"]
