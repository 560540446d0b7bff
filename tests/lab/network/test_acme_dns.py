"""DNS-01 by RFC 2136, with BIND, pebble and a real HAProxy in a network namespace that has only loopback."""

from __future__ import annotations

import asyncio
import json
import socket
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import pytest
from cryptography import x509

from kybern.api import resources
from kybern.api.types import acme
from kybern.config.models import Acme, AcmeDns
from kybern.host import dns_library
from kybern.problems import problems
from kybern.struct import replace
from master.controllers.network.acme import controller
from master.controllers.network.acme.controller import RECORDS
from master.controllers.network.acme.dns01 import provider, solver
from master.controllers.network.acme.dns01.lookups import Lookups
from master.controllers.network.acme.dns01.messages import Record
from master.controllers.network.acme.schedule import AcmeError
from tests.bind import Bind, bind_in
from tests.integration.node.ingress_proxy import Proxy, until
from tests.lab.network.acme import isolated, leading, new_serial, proxy, reported, table
from tests.pebble import Pebble, pebble_in

__all__ = ["isolated", "proxy"]

pytestmark = pytest.mark.lab

LOCAL, VALUE = "127.0.0.1", "v" * 43
ZONES = {
    "shop.example": "_acme-challenge.alias CNAME target\n_acme-challenge.away CNAME x.other.example.",
    "deep.shop.example": "* CNAME shop.example.",
    "other.example": "_acme-challenge CNAME other.deep.shop.example.\n_acme-challenge.near CNAME near.shop.example.",
}
DNS = AcmeDns("ddns", ["shop.example", "deep.shop.example"], ["other.example"], resolvers=[LOCAL])


@pytest.fixture
def bind(isolated: None, tmp_path: Path) -> Iterator[Bind]:
    with bind_in(tmp_path / "bind", (), LOCAL, ZONES) as running:
        yield running


@pytest.fixture
def pebble(bind: Bind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pebble]:
    """No host has an address, so it cannot reach any."""
    monkeypatch.setattr(solver, "SETTLING_TIME", 0.0)
    with pebble_in(tmp_path, (), LOCAL, LOCAL, refused_nonces=0, dns_server=f"{LOCAL}:53") as running:
        yield running


def with_dns(pebble: Pebble, **changes: object) -> Acme:
    return replace(pebble.settings, dns=replace(DNS, **changes))


def give(proxy: Proxy, options: Mapping[str, str]) -> None:
    data = {key: b64encode(f"{value}\n".encode()).decode() for key, value in options.items()}
    metadata = {"namespace": "kube-system", "name": DNS.credentials_secret}
    proxy.client.put(resources.SECRETS, {"metadata": metadata, "data": data})


def names_in(proxy: Proxy, host: str) -> set[str]:
    key = acme.secret_of(host)
    secret = proxy.client.read(resources.SECRETS, key.name, key.namespace)
    assert secret is not None
    names = x509.load_pem_x509_certificate(b64decode(secret["data"]["tls.crt"])).extensions
    return set(names.get_extension_for_class(x509.SubjectAlternativeName).value.get_values_for_type(x509.DNSName))


def noted(proxy: Proxy) -> list[object]:
    stored = proxy.client.read(resources.CONFIG_MAPS, RECORDS.name, RECORDS.namespace)
    return [] if stored is None else list(json.loads(stored["data"][acme.ENTRY]).get("records", []))


async def comes(holds: Callable[[], object]) -> None:
    async def check() -> bool:
        await asyncio.sleep(0.1)
        return bool(holds())

    await until(check)


def finding(reason: str) -> str:
    return next((each.cause for each in problems().current() if each.reason == reason), "")


async def test_a_wildcard_is_issued_with_its_apex_and_renewed(proxy: Proxy, bind: Bind, pebble: Pebble) -> None:
    give(proxy, bind.credentials)
    proxy.certificate("a", "own", "own.shop.example", use_rsa=True)
    tls = [{"hosts": ["*.shop.example"], "secretName": "absent"}, {"hosts": ["own.shop.example"], "secretName": "own"}]
    proxy.ingress("a/shop", "shop.example/", "www.shop.example/", "own.shop.example/", tls=tls)
    proxy.ingress("b/alias", "alias.shop.example/")
    async with proxy.agent():
        with problems().scope():
            async with leading(proxy, with_dns(pebble)):
                first = await new_serial(proxy, pebble, "any.shop.example")
                assert [await new_serial(proxy, pebble, h) for h in ("shop.example", "www.shop.example")] == [first] * 2
                await new_serial(proxy, pebble, "alias.shop.example", first)
                await comes(lambda: not noted(proxy))
            assert names_in(proxy, "*.shop.example") == {"*.shop.example", "shop.example"}
            assert (pebble.orders(), list(table(proxy).wildcards)) == (2, ["*.shop.example"])
            assert await proxy.shown("own.shop.example") == "a"
            await proxy.client.delete(resources.INGRESSES, "alias", "b")
            # Two thirds of the lifetime are over.
            async with leading(proxy, with_dns(pebble), hours=17):
                await new_serial(proxy, pebble, "any.shop.example", first)
                await new_serial(proxy, pebble, "shop.example", first)
                await comes(lambda: not noted(proxy))
    # Pebble reuses one authorization in a hundred even when told to reuse none. The alias has its record elsewhere.
    added = bind.log.read_text().count("adding an RR at '_acme-challenge.shop.example' TXT")
    assert added >= pebble.log.read_text().count("authorizations in the db") - 1 >= 2
    assert bind.ask("_acme-challenge.shop.example") == bind.ask("target.shop.example") == []


async def test_failures_of_the_provider_are_explained_and_the_next_leader_deletes_records(
    proxy: Proxy, bind: Bind, pebble: Pebble, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    proxy.ingress("a/shop", "*.shop.example/")
    monkeypatch.setattr(controller, "_RECHECK_INTERVAL", 0.5)
    wrong = b64encode(b"not the key of the server").decode()
    async with proxy.agent():
        with problems().scope(), socket.create_server((LOCAL, 0)) as silent:
            # With a resolver that does not answer, an order waits after it has created its record.
            async with leading(proxy, with_dns(pebble, resolvers=[f"{LOCAL}:1"])):
                await reported(proxy, "shop", "acme-dns-credentials, with the DNS provider's credentials, does not")
                with monkeypatch.context() as patch:
                    patch.setattr(dns_library, "LIBRARY", "absent-library")
                    give(proxy, bind.credentials)
                    await comes(lambda: "sudo kybern install --dns-provider ddns" in finding("AcmeDnsFails"))
                    assert pebble.orders() == 0
                await comes(lambda: bind.ask("_acme-challenge.shop.example"))
            with monkeypatch.context() as patch:
                patch.setattr(provider, "TIMEOUT", 1.0)
                give(proxy, bind.credentials | {"ddns_server": f"{LOCAL}:{silent.getsockname()[1]}"})
                async with leading(proxy, with_dns(pebble)):
                    await comes(lambda: "has not answered within 1 s" in finding("AcmeRecordsLeft"))
                    await comes(lambda: "has not answered within 1 s" in finding("AcmeDnsFails"))
                    assert table(proxy).provider.next_attempt > 0
            give(proxy, bind.credentials | {"auth_token": f"hmac-sha256:acme:{wrong}"})
            async with leading(proxy, with_dns(pebble)):
                await reported(proxy, "shop", "refuses the credentials")
                assert len(bind.ask("_acme-challenge.shop.example")) == len(noted(proxy)) == 1
                give(proxy, bind.credentials)
                await new_serial(proxy, pebble, "any.shop.example")
                await comes(lambda: not (noted(proxy) or finding("AcmeDnsFails") or finding("AcmeRecordsLeft")))
    assert bind.ask("_acme-challenge.shop.example") == []
    told = f"{caplog.text} {proxy.client.all(resources.EVENTS)} {proxy.client.all(resources.CONFIG_MAPS)}"
    assert wrong not in told
    assert bind.secret not in told


async def test_cname_delegation_leads_only_into_the_zones(bind: Bind) -> None:
    lookups = Lookups(replace(DNS, propagation_timeout=1))
    for domain, zone, name in (
        ("shop.example", "shop.example", "_acme-challenge.shop.example"),
        ("near.other.example", "shop.example", "near.shop.example"),
        # Its wildcard CNAME is no delegation.
        ("x.deep.shop.example", "deep.shop.example", "_acme-challenge.x.deep.shop.example"),
        ("other.example", "deep.shop.example", "other.deep.shop.example"),
    ):
        assert await lookups.record(domain, VALUE) == Record(zone, name, VALUE)
    for domain, why in (("away.shop.example", "leads to x.other.example"), ("www.other.example", "no CNAME is found")):
        with pytest.raises(AcmeError, match=why):
            await lookups.record(domain, VALUE)
    assert await lookups.wait_until_served([Record("shop.example", "near.shop.example", VALUE)]) != ""
    encoded = {key: b64encode(value.encode()).decode() for key, value in bind.credentials.items()}
    records = [Record("shop.example", "near.shop.example", VALUE), Record("absent.example", "x.absent.example", VALUE)]
    created, refused = await provider.Provider(DNS, encoded).change("create", records)
    assert (created.error, refused.error.rpartition(" ")[2], refused.unchanged) == ("", "NOTAUTH", True)
    assert await Lookups(DNS).wait_until_served(records[:1]) == ""
