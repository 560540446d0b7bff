"""The ACME controller with pebble and a real HAProxy, in a network namespace that has only loopback."""

from __future__ import annotations

from base64 import urlsafe_b64decode
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import RawTestServer

from kybern.api import resources
from kybern.api.types import acme
from kybern.api.types.ingresses import RESERVED_HOSTS
from kybern.clock import rfc3339
from kybern.config.models import Acme, Cluster
from kybern.struct import replace
from master.controllers.network.acme import budget, keys, protocol
from master.controllers.network.acme.schedule import DEFAULT_RETRY_AFTER, AcmeError
from tests.integration.node.ingress_proxy import Proxy
from tests.lab.network.acme import isolated, leading, new_serial, proxy, reported, table, verified
from tests.pebble import Pebble, pebble_in
from tests.ports import free_port

__all__ = ["isolated", "proxy"]

pytestmark = pytest.mark.lab

HOUR = timedelta(hours=1)


@pytest.fixture
def refused_nonces() -> int:
    return 5


@pytest.fixture
def pebble(proxy: Proxy, tmp_path: Path, refused_nonces: int) -> Iterator[Pebble]:
    address, port = "127.0.0.1", proxy.ports[0]
    with pebble_in(tmp_path, (), address, address, http_port=port, refused_nonces=refused_nonces) as running:
        yield running


async def test_hosts_get_certificates_which_are_renewed_and_users_secrets_stay(proxy: Proxy, pebble: Pebble) -> None:
    closed = {"nginx.ingress.kubernetes.io/whitelist-source-range": "192.0.2.0/24"}
    proxy.certificate("a", "own", "own.example")
    own = proxy.client.all(resources.SECRETS)
    proxy.ingress("a/plain", "plain.example/", annotations=closed)
    proxy.ingress("a/named", "named.example/", tls=[{"hosts": ["named.example"], "secretName": "absent"}])
    proxy.ingress("a/own", "own.example/", tls=[{"hosts": ["own.example"], "secretName": "own"}])
    proxy.ingress("a/solver", f"named.example{acme.CHALLENGE_PATH}theirs")
    proxy.ingress("b/blocked", "blocked.example/")
    proxy.table(
        {"listeners": [{"port": proxy.ports[1], "hostname": "gate.example", "secure": True, "gateway": ["b", "g"]}]}
    )
    hosts = ("plain.example", "named.example", "gate.example")
    async with proxy.agent():
        async with leading(proxy, pebble.settings):
            serials = [await new_serial(proxy, pebble, host) for host in hosts]
            await reported(proxy, "blocked", "rejectedIdentifier")
        assert await proxy.shown("own.example") == "a"
        challenges = [
            f"{host}.example{acme.CHALLENGE_PATH}{token}" for host, token in (("own", "x"), ("named", "theirs"))
        ]
        assert await proxy.answers(*challenges, "plain.example/") == ["a", "a", "403"]
        # Two thirds of the lifetime are over. The address is another, the account the same.
        async with leading(proxy, replace(pebble.settings, email="other@example.org"), hours=17):
            await new_serial(proxy, pebble, hosts[0], serials[0])
    assert [s for s in proxy.client.all(resources.SECRETS) if s["metadata"]["namespace"] != "kube-system"] == own
    assert set(table(proxy).hosts) == {*hosts, "blocked.example"}


# It counts orders, and one is placed again if two nonces in a row are refused while its authorization is fetched.
@pytest.mark.parametrize("refused_nonces", [0])
async def test_failures_are_reported_and_their_backoff_survives_the_leader(proxy: Proxy, pebble: Pebble) -> None:
    proxy.ingress("a/shop", "shop.example/")
    pebble.resolve("192.0.2.1")
    async with proxy.agent():
        async with leading(proxy, replace(pebble.settings, ca="")) as live:
            await reported(proxy, "shop", "not trusted (see acme.ca)")
            live.set(Cluster(acme=pebble.settings, drill=True))
            await reported(proxy, "shop", "is a drill")
            assert pebble.orders() == 0
            live.set(Cluster(acme=pebble.settings))
            await reported(proxy, "shop", "must lead to port 80")
        pebble.resolve("127.0.0.1")
        proxy.ingress("a/next", "next.example/")
        async with leading(proxy, pebble.settings, hours=-1):
            await new_serial(proxy, pebble, "next.example")
        assert (pebble.orders(), table(proxy).orders["shop.example"].failures) == (2, 1)
        async with leading(proxy, pebble.settings, minutes=3):
            await new_serial(proxy, pebble, "shop.example")
            await proxy.event("shop", "Served")


@pytest.mark.parametrize("refused_nonces", [0])
async def test_a_namespace_orders_its_own_hosts_within_a_budget_that_outlives_ingress_and_leader(
    proxy: Proxy, pebble: Pebble, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budget, "MAX_CERTIFICATES_PER_DOMAIN", budget.Limit(1, 8 * 3600.0))

    def annotate(namespace: str, key: str, value: str) -> None:
        proxy.client.put(resources.NAMESPACES, {"metadata": {"name": namespace, "annotations": {key: value}}})

    annotate("b", RESERVED_HOSTS, "b.shop.example")
    proxy.ingress("a/first", "first.shop.example/", tls=[{"hosts": ["b.shop.example"]}])
    async with proxy.agent():
        async with leading(proxy, pebble.settings):
            await new_serial(proxy, pebble, "first.shop.example")
        assert list(table(proxy).hosts) == ["first.shop.example"]
        await proxy.client.delete(resources.INGRESSES, "first", "a")
        proxy.ingress("a/second", "second.shop.example/")
        proxy.ingress("b/own", "b.shop.example/")
        async with leading(proxy, pebble.settings):
            await new_serial(proxy, pebble, "b.shop.example")
            await reported(proxy, "second", "has used up its budget")
            assert pebble.orders() == 2
            annotate("a", acme.BUDGET_FACTOR, "2")
            await new_serial(proxy, pebble, "second.shop.example")


@pytest.mark.parametrize(
    ("status", "headers", "body", "text", "wait"),
    [
        (429, {"Retry-After": "7200"}, '{"type": "urn:ietf:params:acme:error:rateLimited"}', "rateLimited", 7200),
        (429, {}, "slow down", "HTTP 429", DEFAULT_RETRY_AFTER),
        (503, {"Retry-After": "600"}, "", "HTTP 503", 600),
        (200, {}, "[]", "not understood", 0),
    ],
)
async def test_retry_after_is_read_from_any_refusal(
    isolated: None, status: int, headers: dict[str, str], body: str, text: str, wait: float
) -> None:
    async def refuse(_: web.BaseRequest) -> web.Response:
        return web.Response(status=status, headers=headers, text=body)

    runner, port = web.ServerRunner(web.Server(refuse)), free_port()
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", port).start()
        with pytest.raises(AcmeError, match=text) as refusal:
            async with protocol.open_account(Acme("a@example.org", f"http://127.0.0.1:{port}/"), keys.new_key()):
                pass
    finally:
        await runner.cleanup()
    assert refusal.value.retry_after == pytest.approx(wait, abs=60)


async def test_a_certificate_is_renewed_early_if_the_ca_asks_for_that(proxy: Proxy, pebble: Pebble) -> None:
    """This pebble has no renewal information, so another server adds that to its directory."""
    hosts, windows = ("a.example", "revoked.example", "unknown.example"), dict[int, datetime]()
    async with ClientSession() as session, session.get(pebble.settings.directory, ssl=False) as answer:
        directory = await answer.json()

    async def serve(request: web.BaseRequest) -> web.Response:
        if request.path == "/":
            return web.json_response(directory | {"renewalInfo": f"{request.url}info"})
        serial = int.from_bytes(urlsafe_b64decode(request.path.rpartition(".")[2] + "=="))
        if (start := windows.get(serial)) is None:
            return web.json_response({"type": "urn:ietf:params:acme:error:malformed"}, status=404)
        return web.json_response({"suggestedWindow": {"start": rfc3339(start), "end": rfc3339(start + HOUR)}})

    for host in hosts:
        proxy.ingress(f"a/{host.partition('.')[0]}", f"{host}/")
    async with proxy.agent(), RawTestServer(serve) as server:
        settings = replace(pebble.settings, directory=str(server.make_url("/")))
        async with leading(proxy, settings):
            before = [await new_serial(proxy, pebble, host) for host in hosts]
        now = datetime.now(UTC)
        windows |= {int(before[0], 16): now + 13 * HOUR, int(before[1], 16): now - 2 * HOUR}
        async with leading(proxy, settings):
            await new_serial(proxy, pebble, hosts[1], before[1])
        assert [await verified(proxy, pebble, host) for host in hosts[::2]] == before[::2]
