"""dns-lexicon in its process, against a mock of a provider's API; and masters without the library."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from base64 import b64encode

import pytest
from aiohttp import web

from kybern.config.models import Acme, AcmeDns, Cluster
from kybern.host import dns_library
from kybern.problems import problems
from master.controllers.network.acme.dns01 import library, provider
from master.controllers.network.acme.dns01.messages import Record
from tests.integration.node.ingress_proxy import until
from tests.ports import free_port

TOKEN = "the-secret-token"


@pytest.mark.parametrize(
    ("key", "text", "requests"), [("auth-token", "answers with HTTP 403", 1), ("token", "it takes auth_token", 0)]
)
async def test_a_refusal_quotes_no_credentials_and_is_not_repeated(
    monkeypatch: pytest.MonkeyPatch, key: str, text: str, requests: int
) -> None:
    monkeypatch.setenv("no_proxy", "*")
    seen = []

    async def refuse(request: web.BaseRequest) -> web.Response:
        seen.append(request.headers["X-API-Key"])
        return web.Response(status=403, reason=TOKEN, text=TOKEN)

    runner, port = web.ServerRunner(web.Server(refuse)), free_port()
    options = {key: TOKEN, "pdns_server": f"http://127.0.0.1:{port}/{TOKEN}"}
    secret = {name: b64encode(value.encode()).decode() for name, value in options.items()}
    asked = provider.Provider(AcmeDns("powerdns", ["a.example"]), secret)
    records = [Record("a.example", "_acme-challenge.a.example", letter * 43) for letter in "ab"]
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", port).start()
        outcomes = [*await asked.change("create", records), *await asked.change("create", records)]
    finally:
        await runner.cleanup()
    assert [(text in o.error, TOKEN in o.error, o.general, o.unchanged) for o in outcomes] == [
        (True, False, True, True)
    ] * 4
    assert seen == [TOKEN] * requests


def test_masters_do_not_load_the_library_and_it_downloads_no_public_suffix_list() -> None:
    program = """
import sys, master.controllers.network.acme.controller, master.controllers.network.acme.dns01.library
assert not {"lexicon", "dns", "tldextract"} & sys.modules.keys()
import tldextract
assert not tldextract.TLDExtract().suffix_list_urls
"""
    subprocess.run([sys.executable, "-c", program], env=provider._NO_DOWNLOAD, check=True)


async def test_a_master_without_the_packages_of_its_provider_names_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    absent = {"boto3"}
    monkeypatch.setattr(dns_library, "is_installed", lambda name: name not in absent)
    monkeypatch.setattr(library, "CHECK_INTERVAL", 0.05)

    def shown() -> list[tuple[str, str]]:
        return [(f.cause, f.next.command) for f in problems().current() if f.reason == "DnsLibraryMissing"]

    async def agrees() -> bool:
        return bool(shown()) == bool(absent)

    cluster = Cluster(acme=Acme("a@example.org", dns=AcmeDns("route53", ["a.example"])))
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(library.report_while_missing(cluster))
        await until(agrees)
        ((cause, command),) = shown()
        assert ("lacks boto3" in cause, command) == (True, "sudo kybern install --dns-provider route53")
        absent.clear()
        await until(agrees)
        task.cancel()
