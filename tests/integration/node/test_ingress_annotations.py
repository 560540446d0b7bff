"""The annotations of ingress-nginx, and changing endpoints, with real requests through HAProxy."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
from aiohttp import web
from multidict import CIMultiDictProxy
from yarl import URL

from kybern import pki
from kybern.api import resources
from kybern.api.helpers.ingress_annotations import NGINX
from tests.integration.node.ingress_proxy import Proxy, proxy_in, until
from tests.ports import free_port
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

Handler = Callable[[web.BaseRequest], Awaitable[web.Response]]
# Of the password "open sesame, or I will knock", by `openssl passwd` and crypt(3).
PASSWORD = "open sesame, or I will knock"
HASHES = {
    "apr": "$apr1$7xh3XJ0Q$UNqp0lE201UFyMfGZXE6.1",
    "bcrypt": "$2y$05$abcdefghijklmnopqrstuuYPPviQ9C8Ei42aF9.QSbbestpzy.mqu",
    "sha512": "$6$abcd$q8YYfI.yRvkZh0Qpq2NSmlUj91i9m8YnO20OyQe35vWwECKaTTOu7mycKO.c5C0wCLP5WPFt0Gudy2GshEeaj.",
    "sha1": "{SHA}" + b64encode(hashlib.sha1(PASSWORD.encode()).digest()).decode(),
}


class Answer(NamedTuple):
    status: int
    headers: CIMultiDictProxy[str]
    # What the backend saw: its name, the request's target as `uri`, and its headers in lower case.
    seen: dict[str, str]


class Scene:
    def __init__(self, proxy: Proxy, stack: contextlib.AsyncExitStack, session: aiohttp.ClientSession) -> None:
        self.proxy = proxy
        self._stack = stack
        self._session = session

    async def serve(self, name: str, handler: Handler | None = None, tls: ssl.SSLContext | None = None) -> int:
        async def echo(request: web.BaseRequest) -> web.Response:
            await request.read()
            headers = {key.lower(): value for key, value in request.headers.items()}
            return web.json_response(headers | {"name": name, "uri": request.raw_path})

        runner, port = web.ServerRunner(web.Server(handler or echo)), free_port()
        await runner.setup()
        self._stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", port, ssl_context=tls).start()
        return port

    def service(self, key: str, *ports: int) -> None:
        """Its cluster address leads nowhere; each port is an endpoint."""
        namespace, name = key.split("/")
        document = service_document(name, "127.0.0.1", namespace=namespace, ports=[{"name": "http", "port": 1}])
        self.proxy.client.put(resources.SERVICES, document)
        for port in ports:
            self.endpoint(key, port)

    def endpoint(self, key: str, port: int, *, ready: bool = True) -> None:
        namespace, name = key.split("/")
        place = endpoint("127.0.0.1") | {"conditions": {"ready": ready}}
        document = slice_document([place], service=name, ports=[{"name": "http", "port": port}])
        document["metadata"] |= {"namespace": namespace, "name": f"{name}-{port}"}
        self.proxy.client.put(resources.ENDPOINT_SLICES, document)

    def ingress(self, key: str, *rules: str, tls: Any = (), **annotations: str) -> None:
        named = {NGINX + name.replace("_", "-"): value for name, value in annotations.items()}
        self.proxy.ingress(key, *rules, annotations=named, tls=list(tls))

    def passwords(self, name: str, **data: str) -> None:
        encoded = {key: b64encode(value.encode()).decode() for key, value in data.items()}
        self.proxy.client.put(resources.SECRETS, {"metadata": {"namespace": "a", "name": name}, "data": encoded})

    async def ask(
        self, url: str, method: str = "GET", *, tls: bool = False, data: bytes | None = None, **headers: str
    ) -> Answer:
        host, _, path = url.partition("/")
        target = URL(f"{'https' if tls else 'http'}://127.0.0.1:{self.proxy.ports[tls]}/{path}", encoded=True)
        sent = {"Host": host} | {name.replace("__", "-"): value for name, value in headers.items()}
        async with self._session.request(method, target, headers=sent, data=data, allow_redirects=False) as response:
            seen = await response.json() if response.content_type == "application/json" else {}
            return Answer(response.status, response.headers, seen)

    async def by_http2(self, url: str, *headers: str) -> str:
        """What the backend is asked for when a browser asks: HTTP/2 has absolute URLs."""
        host, _, path = url.partition("/")
        options = ["-sk", "--http2", "--noproxy", "*", *(f"-H{header}" for header in (f"Host: {host}", *headers))]
        target = f"https://127.0.0.1:{self.proxy.ports[1]}/{path}"
        curl = await asyncio.create_subprocess_exec("curl", *options, target, stdout=asyncio.subprocess.PIPE)
        return str(json.loads((await curl.communicate())[0])["uri"])

    async def uris(self, *urls: str) -> list[str | int]:
        """What the backend is asked for, or the status."""
        return [answer.seen.get("uri", answer.status) for answer in [await self.ask(url) for url in urls]]

    def complaints(self, name: str) -> str:
        return " ".join(
            e["message"] for e in self.proxy.client.all(resources.EVENTS) if e["involvedObject"]["name"] == name
        )


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncIterator[Scene]:
    async with contextlib.AsyncExitStack() as stack:
        proxy = await stack.enter_async_context(proxy_in(tmp_path / "proxy"))
        connector = aiohttp.TCPConnector(ssl=False, force_close=True)
        session = aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.DummyCookieJar())
        result = Scene(proxy, stack, await stack.enter_async_context(session))
        for namespace in "ab":
            result.service(f"{namespace}/web", await result.serve(namespace))
        yield result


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
    pair, context = pki.new_ca("backend", pki.utc_now()), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (tmp_path / "backend.pem").write_bytes(pair.cert_pem + pair.key_pem)
    context.load_cert_chain(tmp_path / "backend.pem")
    scene.service("c/web", await scene.serve("tls", tls=context))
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
    scene.ingress("a/small", "small.test/", proxy_body_size="1k", limit_rps="5", proxy_connect_timeout="soon")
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
        assert f"ignored: {NGINX}limit-rps" in scene.complaints("small")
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
