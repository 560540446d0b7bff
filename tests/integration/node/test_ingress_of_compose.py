"""A real HAProxy serves what a Compose file says under `x-kybern.https`."""

import json
from base64 import b64decode, b64encode

from kybern.api import resources
from kybern.api.records.ingress.ingress_annotations import MAX_PAGE_BYTES
from node.proxy.ingress.config.annotations.error_pages import DEFAULT_PAGE
from tests.integration.node.ingress_scene import scene_in
from tests.unit.cli.compose.converted import converted, of_kind

SYNTAX = "%[src]'\"\\#{}"
PAGE = f"<p>Zurück ${{HOME}} {SYNTAX}\nbackend x\n".encode().ljust(MAX_PAGE_BYTES, b".")


async def serve(scene, folder, *sites, **files):
    for name, contents in files.items():
        (folder / name).write_bytes(contents)
    named = {name: {"file": name} for name in files}
    web = {"image": "a", "expose": [1], "x-kybern": {"https": sites}}
    project = converted(folder, json.dumps({"services": {"web": web}, "secrets": named, "configs": named}), name="a")
    for resource in (resources.SECRETS, resources.INGRESSES):
        for document in of_kind(project, resource.kind).values():
            scene.proxy.client.put(resource, document)
    await scene.proxy.settle()


async def page_of(scene, host):
    async with scene.session.get(f"http://127.0.0.1:{scene.proxy.ports[0]}/", headers={"Host": host}) as answer:
        return answer.status, answer.headers.get("Retry-After"), answer.content_type, await answer.read()


async def test_each_key_has_its_effect_and_text_stays_text(tmp_path):
    async with scene_in(tmp_path / "proxy") as scene, scene.proxy.agent():
        scene.proxy.certificate("bought", "pair", "tls.test")
        pair = {name: b64decode(text) for name, text in scene.proxy.client.all(resources.SECRETS)[0]["data"].items()}
        await serve(
            scene,
            tmp_path,
            {"host": "a.test", "redirect_from": "www.a.test"},
            {"host": "a.test", "path": "/admin", "password": "users", "strip_path": True},
            {"host": "a.test", "path": "/old", "redirect_to": f"https://b.test/{SYNTAX}"},
            {"host": "office.test", "allow": "192.0.2.0/24", "maintenance": True},
            {"host": "slow.test", "rate_limit": "1/1h"},
            {"host": "tls.test", "certificate": "tls.crt", "key": "tls.key"},
            {"host": "closed.test", "maintenance": True, "error_page": "page"},
            {"host": "ours.test", "maintenance": True, "maintenance_except": "127.0.0.1"},
            users=f"ada:ü:${SYNTAX}".encode(),
            page=PAGE,
            **pair,
        )
        urls = ("a.test/", "a.test/admin", "office.test/", "slow.test/", "slow.test/", "ours.test/")
        assert await scene.uris(*urls) == ["/", 401, 403, "/", 429, "/"]
        login = "Basic " + b64encode(f"ada:ü:${SYNTAX}".encode()).decode()
        assert (await scene.ask("a.test/admin/x", Authorization=login)).seen["uri"] == "/x"
        answer = await scene.ask("www.a.test/cart?item=7")
        assert (answer.status, answer.headers["Location"]) == (308, "https://a.test/cart?item=7")
        assert (await scene.ask("a.test/old")).headers["Location"] == f"https://b.test/{SYNTAX}"
        assert await scene.proxy.shown("tls.test") == "bought"
        assert await page_of(scene, "closed.test") == (503, "30", "text/html", PAGE)


async def test_every_answer_of_a_site_has_its_headers(tmp_path):
    async with scene_in(tmp_path / "proxy") as scene, scene.proxy.agent():
        value = SYNTAX.ljust(4000, ".")
        headers = {"X-Own": f"{value}\nb: c\n", "Server": "", "Cache-Control": "max-age=9999"}
        await serve(
            scene,
            tmp_path,
            {"host": "a.test", "redirect_from": "www.a.test", "headers": headers},
            {"host": "a.test", "path": "/admin", "password": "users", "headers": {"X-More": 1}},
            {"host": "a.test", "path": "/closed", "maintenance": True, "error_page": "page"},
            users=b"ada:secret",
            page=PAGE,
        )
        for url, status in {"a.test/": 200, "www.a.test/": 308, "a.test/admin": 401, "a.test/closed": 503}.items():
            answer = await scene.ask(url)
            assert (answer.status, answer.headers.getall("X-Own")) == (status, [f"{value} b: c"])
            assert "Server" not in answer.headers
            assert (answer.headers.get("Cache-Control") == "max-age=9999") == (status < 400)


async def test_a_longer_path_is_compressed_too_but_not_open_to_other_origins(tmp_path):
    async with scene_in(tmp_path / "proxy") as scene, scene.proxy.agent():
        site = {"host": "a.test", "cors": "https://b.test/", "compress": True}
        await serve(scene, tmp_path, site, {"host": "a.test", "path": "/admin"})
        answer = await scene.ask("a.test/", "OPTIONS", Origin="https://b.test")
        assert (answer.status, answer.headers["Access-Control-Allow-Origin"]) == (204, "https://b.test")
        for url, origin in (("a.test/", "https://c.test"), ("a.test/admin", "https://b.test")):
            answer = await scene.ask(url, Origin=origin, Accept__Encoding="gzip")
            assert (answer.headers["Content-Encoding"], answer.seen["origin"]) == ("gzip", origin)
            assert "Access-Control-Allow-Origin" not in answer.headers


async def test_listed_addresses_are_spared_only_the_password_beside_the_list(tmp_path):
    async with scene_in(tmp_path / "proxy") as scene, scene.proxy.agent():
        await serve(
            scene,
            tmp_path,
            {"host": "a.test", "password": "users", "password_except": "127.0.0.1"},
            {"host": "a.test", "path": "/api"},
            {"host": "a.test", "path": "/admin", "password": "users"},
            {"host": "b.test", "password": "users", "password_except": "192.0.2.1"},
            users=b"ada:secret",
        )
        assert await scene.uris("a.test/", "a.test/api", "a.test/admin", "b.test/") == ["/", "/api", 401, 401]
        assert (await scene.ask("b.test/", X__Forwarded__For="192.0.2.1")).status == 401
        assert (await scene.ask("a.test/", Authorization="Bearer x")).seen["authorization"] == "Bearer x"
        answer = await scene.ask("b.test/", Authorization="Basic " + b64encode(b"ada:secret").decode())
        assert (answer.status, answer.seen.get("authorization")) == (200, None)


async def test_a_stripped_path_is_no_way_around_a_password(tmp_path):
    async with scene_in(tmp_path / "proxy") as scene, scene.proxy.agent():
        api = {"host": "a.test", "path": "/api", "strip_path": True}
        await serve(scene, tmp_path, api, {"host": "a.test", "path": "/api/a", "password": "users"}, users=b"a:b")
        urls = ("a.test/api", "a.test/api/b", "a.test/api/a", "a.test/apia")
        assert await scene.uris(*urls) == ["/", "/b", 401, 404]


async def test_a_site_that_cannot_answer_shows_its_page(tmp_path):
    async with scene_in(tmp_path / "proxy") as scene, scene.proxy.agent():
        sites = ("a.test", {"host": "b.test", "error_page": "page"})
        await scene.proxy.client.delete(resources.SERVICES, "web", "a")
        await serve(scene, tmp_path, *sites, page=PAGE)
        assert await page_of(scene, "a.test") == (503, "30", "text/html", DEFAULT_PAGE.encode())
        assert await page_of(scene, "b.test") == (503, "30", "text/html", PAGE)
