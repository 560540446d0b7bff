"""The annotations of ingress-nginx, and changing endpoints, with real requests through HAProxy."""

from __future__ import annotations

import hashlib
from base64 import b64encode
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web

from kybern.api.records.ingress.ingress_annotations import NGINX
from tests.integration.node.ingress_proxy import until
from tests.integration.node.ingress_scene import Scene, scene_in, server_context
from tests.ports import free_port

# Of the password "open sesame, or I will knock", by `openssl passwd` and crypt(3).
PASSWORD = "open sesame, or I will knock"
HASHES = {
    "apr": "$apr1$7xh3XJ0Q$UNqp0lE201UFyMfGZXE6.1",
    "bcrypt": "$2y$05$abcdefghijklmnopqrstuuYPPviQ9C8Ei42aF9.QSbbestpzy.mqu",
    "sha512": "$6$abcd$q8YYfI.yRvkZh0Qpq2NSmlUj91i9m8YnO20OyQe35vWwECKaTTOu7mycKO.c5C0wCLP5WPFt0Gudy2GshEeaj.",
    "sha1": "{SHA}" + b64encode(hashlib.sha1(PASSWORD.encode()).digest()).decode(),
}


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncIterator[Scene]:
    async with scene_in(tmp_path / "proxy") as running:
        yield running


def login(user: str, password: str = PASSWORD) -> str:
    return "Basic " + b64encode(f"{user}:{password}".encode()).decode()


async def test_rewrites_and_regular_expressions(scene: Scene) -> None:
    scene.ingress("a/strip", "shop.test/app(/|$)(.*)", rewrite_target="/$2", x_forwarded_prefix="/app")
    scene.ingress("a/longer", "shop.test/app/a/very/long/plain/path", "shop.test/")
    scene.ingress("a/query", "shop.test/item/([0-9]+)$", rewrite_target="/show%20it?id=$1")
    scene.ingress("a/drop", "shop.test/drop(/.*)", rewrite_target="$1?")
    scene.ingress("a/fixed", "shop.test/old", rewrite_target="/new")
    scene.ingress("a/inner", "shop.test/pub(.*)", rewrite_target="/public/$1")
    scene.ingress("a/away", "shop.test/away/(.*)", rewrite_target="https://b.test/x/$1")
    scene.ingress("a/quote", "shop.test/q(')", "shop.test/r)|(", r"shop.test/(s)\1", use_regex="true")
    scene.ingress("b/files", "files.test/", rewrite_target=f"{scene.proxy.folder}/no.map")
    scene.ingress("b/broken", "broken.test/x{2,1}", use_regex="true")
    async with scene.proxy.agent():
        await scene.proxy.settle()
        for asked, sent in {
            "app": "/",
            "APP/x/y?z=1": "/x/y?z=1",
            "apple": "/apple",
            "app/a/very/long/plain/path/x": "/app/a/very/long/plain/path/x",
            "item/7?a=b": "/show%20it?id=7&a=b",
            "item/7": "/show%20it?id=7",
            "item/x": "/item/x",
            "drop/x?a=b": "/x",
            "old/x?a": "/new?a",
            "pub../secret": 400,
            "pub/%2e%2e/%2e%2e/secret": 400,
        }.items():
            assert await scene.uris(f"shop.test/{asked}") == [sent]
        assert await scene.by_http2("shop.test/item/7?a=b") == "/show%20it?id=7&a=b"
        assert (await scene.ask("shop.test/app/")).seen["x-forwarded-prefix"] == "/app"
        assert (await scene.ask("shop.test/away/y?z")).headers["Location"] == "https://b.test/x/y?z"
        await scene.proxy.event("quote", "UnsupportedPath")
        await scene.proxy.event("broken", "ProxyRefused")


async def test_an_expression_takes_no_requests_from_another_namespace_or_a_guard(scene: Scene) -> None:
    office = {"whitelist_source_range": "192.0.2.0/24", "use_regex": "true"}
    scene.ingress("a/old", "shop.test/cart", "shop.test/api(/|$)(.*)", use_regex="true")
    scene.ingress("b/wide", "shop.test/(.*)(long-enough)?", "shop.test/CART(/|$)(.*)", use_regex="true")
    scene.ingress("a/open", "own.test/(.*)(.*)", use_regex="true")
    scene.ingress("a/guarded", "own.test/adm", "own.test/v[0-9]/admin", "slow.test/(a+)+/admin", **office)
    scene.ingress("a/plain", "own.test/ops", whitelist_source_range="192.0.2.0/24")
    scene.ingress("a/rest", "slow.test/")
    async with scene.proxy.agent():
        await scene.proxy.settle()
        names = [(await scene.ask(f"shop.test/{path}")).seen["name"] for path in ("cart/x", "api/x", "x", "CART")]
        assert names == ["a", "a", "b", "b"]
        guarded = ("adm", "ADM/x", "v1/admin", "ops", "%61dm", "v1//admin", "x")
        assert await scene.uris(*(f"own.test/{path}" for path in guarded)) == [403] * 4 + [400] * 2 + ["/x"]
        assert await scene.uris(f"slow.test/{'a' * 60}/admi/n", "slow.test/aa/x") == [400, "/aa/x"]


async def test_redirects_body_size_cors_and_https_backends(scene: Scene, tmp_path: Path) -> None:
    scene.service("c/web", await scene.serve("tls", tls=server_context(tmp_path)))
    scene.ingress("c/tls", "tls.test/", backend_protocol="https", upstream_vhost="inner.test")
    scene.proxy.certificate("a", "cert", "secure.test")
    scene.ingress("a/secure", "secure.test/", "plain.test/", ssl_redirect="true", tls=[{"secretName": "cert"}])
    scene.ingress("a/forced", "forced.test/", force_ssl_redirect="true")
    scene.ingress(
        "a/moved",
        "moved.test/",
        permanent_redirect="https://b.test/%[src]#'$request_uri",
        permanent_redirect_code="308",
    )
    scene.ingress("a/root", "root.test/ui", app_root="/ui")
    scene.ingress("a/small", "small.test/", proxy_body_size="1k", limit_rate="5", proxy_connect_timeout="soon")
    scene.ingress("a/cors", "cors.test/", enable_cors="true", cors_allow_origin="https://*.a.test, http://b.test:81")
    async with scene.proxy.agent():
        await scene.proxy.settle()
        seen = (await scene.ask("tls.test/")).seen
        assert (seen["name"], seen["host"]) == ("tls", "inner.test")
        for url, status, location in (
            ("secure.test/x?y", 308, "https://secure.test/x?y"),
            ("plain.test/", 200, None),
            ("forced.test:80/", 308, "https://forced.test/"),
            ("moved.test/x?y", 308, "https://b.test/%[src]#'/x?y"),
            ("root.test/", 302, "/ui"),
        ):
            answer = await scene.ask(url)
            assert (answer.status, answer.headers.get("Location")) == (status, location)
        assert (await scene.ask("secure.test/", tls=True)).status == 200
        assert [(await scene.ask("small.test/", "POST", data=bytes(n))).status for n in (1024, 1025)] == [200, 413]
        for method, origin, status, allowed in (
            ("OPTIONS", "https://x.a.test", 204, True),
            ("GET", "http://b.test:81", 200, True),
            ("OPTIONS", "https://x.a.test.evil", 200, False),
            ("GET", "xhttp://b.test:81", 200, False),
        ):
            answer = await scene.ask("cors.test/", method, Origin=origin)
            headers = [answer.headers.get(f"Access-Control-Allow-{name}") for name in ("Origin", "Credentials")]
            assert (answer.status, headers) == (status, [origin, "true"] if allowed else [None, None])
        await scene.proxy.event("small", "InvalidAnnotation")
        assert "connect-timeout is ignored, as it must be seconds" in scene.complaints("small")
        assert f"ignored: {NGINX}limit-rate" in scene.complaints("small")
        assert not any(map(scene.complaints, ("tls", "secure", "moved", "cors")))


async def test_basic_authentication(scene: Scene) -> None:
    scene.passwords("file", auth="# users\n" + "".join(f"{name}:{hashed}\n" for name, hashed in HASHES.items()))
    scene.passwords("map", apr=HASHES["apr"])
    scene.passwords("bare", auth="user:in the clear")
    scene.ingress("a/file", "file.test/", auth_type="basic", auth_secret="a/file", auth_realm="Staff's %[src]")
    scene.ingress("a/map", "map.test/", auth_type="basic", auth_secret="map", auth_secret_type="auth-map")
    for name in ("bare", "absent"):
        scene.ingress(f"a/{name}", f"{name}.test/", auth_type="basic", auth_secret=name)
    scene.ingress("b/foreign", "foreign.test/", auth_type="basic", auth_secret="a/file")

    async def status(host: str, user: str, password: str = PASSWORD) -> int:
        return (await scene.ask(f"{host}.test/", Authorization=login(user, password))).status

    async with scene.proxy.agent():
        await scene.proxy.settle()
        refusal = await scene.ask("file.test/")
        assert (refusal.status, refusal.headers["WWW-Authenticate"]) == (401, 'Basic realm="Staff\'s %[src]"')
        for user in HASHES:
            assert [await status("file", user, word) for word in (PASSWORD, PASSWORD, "wrong", "")] == [
                200,
                200,
                401,
                401,
            ]
        assert "authorization" not in (await scene.ask("map.test/", Authorization=login("apr"))).seen
        assert [await status("map", user) for user in ("apr", "sha1")] == [200, 401]
        assert [await status(host, "apr") for host in ("bare", "absent", "foreign")] == [403] * 3
        await scene.proxy.event("bare", "AuthenticationUnusable")
        assert "in the clear" not in scene.complaints("bare")
        scene.passwords("map", sha1=HASHES["sha1"])

        async def changed() -> bool:
            return [await status("map", user) for user in ("apr", "sha1")] == [401, 200]

        await until(changed)


async def test_external_authentication(scene: Scene) -> None:
    asked: list[web.BaseRequest] = []

    async def judge(request: web.BaseRequest) -> web.Response:
        asked.append(request)
        headers = {"X-User": "ann", "X-Private": "1", "Set-Cookie": "fresh=1", "WWW-Authenticate": "Bearer"}
        return web.Response(status=int(request.headers.get("X-Verdict", 401)), headers=headers)

    port = await scene.serve("judge", judge)
    scene.service("sso/web", port)
    by_service = "http://web.sso.svc.cluster.local:1/check?for=$escaped_request_uri"
    snippet = "proxy_set_header X-Method $request_method;\n"
    scene.ingress(
        "a/app", "app.test/", auth_url=by_service, auth_response_headers="X-User, X-Role", auth_snippet=snippet
    )
    scene.ingress("sso/login", "own.test/oauth2")
    scene.ingress("a/own", "own.test/", auth_url="https://$host/oauth2/auth", auth_signin="https://$host/oauth2/start")
    scene.ingress("a/loop", "loop.test/", auth_url="http://$host/auth")
    scene.ingress("a/local", "local.test/", auth_url=f"http://127.0.0.1:{port}/")
    scene.ingress("a/gone", "gone.test/", auth_url="http://gone.sso.svc/")
    scene.ingress("a/wild", "*.wild.test/", auth_url="http://$host/auth")
    async with scene.proxy.agent():
        await scene.proxy.settle()
        claims = {"X__Verdict": "202", "X__User": "root", "X_User": "root", "X__Role": "admin"}
        answer = await scene.ask("app.test/a?b=c", "POST", tls=False, data=b"body", **claims)
        assert {k: v for k, v in answer.seen.items() if k[2:] in ("user", "role", "private")} == {"x-user": "ann"}
        assert (answer.headers["Set-Cookie"], answer.seen["content-length"]) == ("fresh=1", "4")
        [request] = asked
        assert (request.method, request.raw_path, request.body_exists) == ("GET", "/check?for=%2Fa%3Fb%3Dc", False)
        sent = [request.headers[f"X-{name}"] for name in ("Original-URL", "Original-Method", "Method")]
        assert sent == ["http://app.test/a?b=c", "POST", "POST"]
        for verdict, status in ((401, 401), (403, 403), (302, 500), (404, 500)):
            answer = await scene.ask("app.test/", X__Verdict=str(verdict))
            assert (answer.status, "WWW-Authenticate" in answer.headers) == (status, status == 401)
        assert (await scene.ask("own.test/x", X__Verdict="200")).seen["name"] == "a"
        assert await scene.by_http2("own.test/x?y", "X-Verdict: 200") == "/x?y"
        location = (await scene.ask("own.test/x?y")).headers["Location"]
        assert location == "https://own.test/oauth2/start?rd=http://own.test%2Fx%3Fy"
        hosts = ("loop.test", "local.test", "gone.test", "x.wild.test")
        assert [(await scene.ask(f"{host}/", X__Verdict="200")).status for host in hosts] == [500, 500, 403, 403]
        await scene.proxy.event("gone", "AuthenticationUnusable")


async def test_endpoints_change_without_a_reload_and_cookies_stay_with_their_pod(scene: Scene) -> None:
    ports = [await scene.serve(f"pod{number}") for number in range(7)]
    scene.service("c/web", ports[0], free_port())
    scene.ingress("c/plain", "plain.test/")
    scene.ingress(
        "c/sticky", "sticky.test/app", affinity="cookie", session_cookie_name="pod", session_cookie_max_age="60"
    )

    async def reach(*numbers: int) -> None:
        async def reached() -> bool:
            names = {(await scene.ask("plain.test/")).seen["name"] for _ in range(30)}
            return names == {f"pod{number}" for number in numbers}

        await until(reached)

    def loaded() -> list[Path]:
        return list(scene.proxy.folder.glob("*.sock"))

    async with scene.proxy.agent():
        await scene.proxy.settle()
        await reach(0)
        before = loaded()
        for port in ports[1:3]:
            scene.endpoint("c/web", port)
        scene.endpoint("c/web", ports[0], ready=False)
        await reach(1, 2)
        assert loaded() == before
        first = await scene.ask("sticky.test/app")
        cookie = first.headers["Set-Cookie"]
        assert cookie.endswith("; Max-Age=60; Path=/app")
        for port in (ports[0], *ports[3:]):
            scene.endpoint("c/web", port)
        await reach(*range(7))
        answers = [await scene.ask("sticky.test/app", Cookie=cookie.partition(";")[0]) for _ in range(10)]
        assert {answer.seen["name"] for answer in answers} == {first.seen["name"]}
