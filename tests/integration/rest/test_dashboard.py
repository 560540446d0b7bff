"""The dashboard's files over HTTP: they are for everybody, and nothing else is."""

from __future__ import annotations

from yarl import URL

from tests.integration.rest.serving import Served


async def test_only_dashboard_files_are_served_anonymously(served: Served) -> None:
    async with served.session(None) as session:
        async with session.get("/ui/") as answer:
            assert (answer.status, answer.content_type) == (200, "text/html")
            policy = answer.headers["Content-Security-Policy"].split("; ")
            assert {"default-src 'none'", "script-src 'self'", "style-src 'self'"} <= set(policy)
            text = await answer.text()
            assert "<script type=" in text
            assert "<script>" not in text
            assert "<js/main.js>; rel=modulepreload" in answer.headers["Link"]
            assert "<js/parts/grid.js>" in answer.headers["Link"]
            assert "yaml.js" not in answer.headers["Link"]
        async with session.get("/ui", allow_redirects=False) as answer:
            assert (answer.status, answer.headers["Location"]) == (308, "/ui/")
        for path in ("/ui/none.js", "/ui/vendor/update.sh", "/ui/js", "/ui/%2e%2e/rest/pages.py", "/uid"):
            async with session.get(URL(served.url + path, encoded=True)) as answer:
                assert answer.status == (401 if path == "/uid" else 404), path
        async with session.post("/ui/") as answer:
            assert answer.status == 405


async def test_browser_cache_revalidates_unchanged_files(served: Served) -> None:
    async with served.session(None) as session:
        async with session.get("/ui/js/main.js") as answer:
            assert (answer.headers["Content-Encoding"], answer.content_type) == ("gzip", "text/javascript")
            etag = answer.headers["ETag"]
        async with session.get("/ui/js/main.js", headers={"If-None-Match": etag}) as answer:
            assert (answer.status, await answer.read()) == (304, b"")
