"""Who gets a wildcard certificate by DNS-01, and which hosts it stands in for."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec
import pytest

from kybern.api.types.acme import AcmeTable, HostState, secret_of
from kybern.api.types.gateways import RoutingTable
from kybern.api.types.ingresses import Ingress
from kybern.config.models import Acme, AcmeDns, Cluster
from kybern.config.settings import overlay
from master.controllers.network.acme.hosts import Needed, needed_hosts
from node.proxy.ingress.config.compiler import compile_ingresses
from tests.unit.master.controllers.network.tls_hosts import OFF, gateway, ingress

DNS, WILD = AcmeDns("ddns", ["a.org"]), "*.a.org"


def needed(*objects: Ingress | RoutingTable, reserved: Mapping[str, str] = {}, issued: Collection[str] = ()) -> Needed:
    return needed_hosts(
        [each for each in objects if isinstance(each, Ingress)],
        next((each for each in objects if isinstance(each, RoutingTable)), RoutingTable()),
        lambda key: key.name == "own" or key in map(secret_of, issued),
        reservations={host: frozenset({namespace}) for host, namespace in reserved.items()},
        cert_manager=False,
        public=True,
        dns=DNS,
        certifies=lambda wildcard, name: wildcard == name in issued,
    )


@pytest.mark.parametrize(
    ("others", "reserved"),
    [
        ([ingress("b", 1, "x.a.org/")], {}),
        ([ingress("b", 1, "x.y.a.org/", marks=OFF)], {}),
        ([ingress("b", 1, "*.y.a.org/", marks=OFF)], {}),
        ([ingress("b", 1, "*.a.org/", marks=OFF)], {}),
        ([ingress("b", 1, "x.a.org/b"), ingress("a", 2, "x.a.org/a")], {}),
        ([ingress("b", 1, tls="x.a.org", secret="own")], {}),
        ([], {"x.a.org": "b"}),
        ([], {"*.org": "b"}),
    ],
)
def test_no_wildcard_above_the_hosts_of_another_namespace(others: list[Ingress], reserved: dict[str, str]) -> None:
    for wish in (ingress("a", 5, tls=WILD), ingress("a", 5, f"{WILD}/"), gateway("a", 5, WILD)):
        assert WILD in needed(wish).hosts
        assert WILD not in needed(*others, wish, reserved=reserved).hosts


def test_wildcards_only_in_the_zones_and_by_reservation_above_others() -> None:
    assert needed(ingress("a", 1, "*.b.org/", "*.xa.org/", "*.org/", "*.*.a.org/")).hosts == {}
    result = needed(ingress("b", 1, "x.a.org/"), ingress("a", 2, tls=WILD), reserved={WILD: "a", "x.a.org": "b"})
    assert (result.hosts, result.covered) == ({WILD: ["a"], "x.a.org": ["b"]}, {})


def test_a_wildcard_stands_in_only_for_the_hosts_of_its_namespace() -> None:
    result = needed(ingress("a", 1, "a.org/", "x.a.org/", "x.y.a.org/", tls=WILD), ingress("b", 2, "b.a.org/"))
    assert (set(result.hosts), result.covered) == ({WILD, "x.y.a.org", "b.a.org"}, {"a.org": WILD, "x.a.org": WILD})
    assert result.names[WILD] == (WILD, "a.org")
    assert needed(ingress("b", 1, "a.org/"), ingress("a", 2, tls=WILD)).names[WILD] == (WILD,)
    assert needed(gateway("a", 1, WILD, "x.a.org")).covered == {"x.a.org": WILD}


def test_a_host_keeps_its_certificate_until_the_wildcard_has_its_name() -> None:
    wish, own = ingress("a", 1, "a.org/", "x.a.org/", tls=WILD), ("a.org", "x.a.org")
    assert needed(wish, issued=own).covered == {}
    assert needed(wish, issued=(*own, WILD)).covered == {"x.a.org": WILD}
    assert secret_of(WILD) not in (secret_of("wildcard.a.org"), secret_of("a.org"))


def test_wildcards_that_are_not_ordered_get_an_event() -> None:
    ingresses = [ingress("b", 1, "x.a.org/"), ingress("a", 2, tls=WILD), ingress("a", 3, "*.b.org/")]
    cluster = Cluster(acme=Acme("a@example.org", dns=DNS))
    files = compile_ingresses(ingresses, lambda _: None, {}, folder="/f", ports=(80, 443), cluster=cluster)
    told = {source.key.name: messages for source, messages in files.problems.items()}
    assert "another namespace has hosts under it" in told["i2"]["CertificateConflict"]
    assert "not in acme.dns.zones" in told["i3"]["CertificateNotIssued"]


@pytest.mark.parametrize("email", ["", "a@example.org"])
def test_a_wildcard_without_dns_01_gets_an_event_while_acme_is_on(email: str) -> None:
    ingresses, cluster = [ingress("a", 1, "*.b.org/", "b.org/")], Cluster(acme=Acme(email))
    files = compile_ingresses(ingresses, lambda _: None, {}, folder="/f", ports=(80, 443), cluster=cluster)
    (told,) = files.problems.values()
    assert ("needs DNS-01" in told.get("CertificateNotIssued", "")) == bool(email)


def test_wildcards_are_stored_apart_from_hosts() -> None:
    table = AcmeTable(wildcards={WILD: HostState(issued=True)}, covered={"x.a.org": WILD})
    assert "hosts" not in msgspec.to_builtins(table)
    assert table.secrets() == dict.fromkeys((WILD, "x.a.org"), secret_of(WILD))


@pytest.mark.parametrize(
    ("dns", "rule"),
    [
        ({"provider": "ddns"}, "acme.dns.provider and acme.dns.zones must be set together"),
        ({"provider": "rfc2136", "zones": ["a.org"]}, "calls it ddns"),
        ({"provider": "auto", "zones": ["a.org"]}, "name the provider itself"),
        ({"provider": "../x", "zones": ["a.org"]}, "not the name of a provider"),
        ({"provider": "ddns", "zones": [WILD]}, "acme.dns.zones.*without a wildcard"),
        ({"resolvers": ["dns.example"]}, "acme.dns.resolvers.*not an IP address"),
        ({"credentials_secret": "a/b"}, "not the name of a Secret"),
    ],
)
def test_dns_settings_are_checked(dns: dict[str, Any], rule: str) -> None:
    with pytest.raises(ValueError, match=rule):
        overlay(Cluster(), {"acme": {"dns": dns}})
