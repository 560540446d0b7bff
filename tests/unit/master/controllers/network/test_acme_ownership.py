"""Certificates are ordered only for a namespace's own hosts, and masters and proxies agree on which those are."""

from __future__ import annotations

import random
from collections.abc import Sequence
from ipaddress import IPv4Address

import pytest

from kybern.api.records.ingress.claims import Claims
from kybern.api.records.ingress.host_ownership import Budget, Ownership, Problems
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.types.acme import AcmeTable, HostState, secret_of
from kybern.api.types.gateways import RoutingTable
from kybern.api.types.ingresses import Ingress
from kybern.key import Key
from master.controllers.network.acme.hosts import needed_hosts
from node.proxy.ingress.config import acme
from node.proxy.ingress.config.access_log import AccessLogs
from node.proxy.ingress.config.annotations.limits import LimitTables
from node.proxy.ingress.config.compiler import compile_ingresses
from node.proxy.ingress.config.gateways import Gateways
from node.proxy.ingress.config.ingresses import Ingresses
from tests.unit.master.controllers.network.tls_hosts import OFF, gateway, ingress

RESERVED = {"*.shop.org": frozenset({"a"})}


def ordered(objects: Sequence[Ingress | RoutingTable]) -> dict[str, list[str]]:
    table = next((each for each in objects if isinstance(each, RoutingTable)), RoutingTable())
    ingresses = [each for each in objects if isinstance(each, Ingress)]
    return needed_hosts(
        ingresses, table, lambda key: key.name == "own", reservations=RESERVED, cert_manager=False, public=True
    ).hosts


@pytest.mark.parametrize(
    "objects",
    [
        [ingress("b", 1, "x.shop.org/")],
        [ingress("b", 1, tls="x.y.shop.org")],
        [ingress("b", 1, tls="x.shop.org", secret="absent")],
        [gateway("b", 1, "x.shop.org")],
        [gateway("b", 1, "", "x.shop.org")],
        [ingress("a", 1, "a.org/", marks=OFF), ingress("b", 2, "a.org/x")],
        [ingress("a", 1, "a.org/", marks=OFF), ingress("b", 2, tls="a.org")],
        [ingress("a", 1, "a.org/", marks=OFF), gateway("b", 2, "a.org")],
        [ingress("a", 1, "*.a.org/"), ingress("b", 2, "x.a.org/", tls="y.a.org")],
        [ingress("a", 1, "*.a.org/"), gateway("b", 2, "*.org", "x.a.org")],
        [gateway("a", 1, "*.a.org", "*.a.org"), ingress("b", 2, "x.y.a.org/", tls="z.y.a.org")],
        [ingress("a", 1, "a.org/a", tls="a.org", secret="own"), ingress("b", 2, "a.org/b")],
    ],
)
def test_no_order_for_the_host_of_another_namespace(objects: list[Ingress | RoutingTable]) -> None:
    assert ordered(objects) == {}


@pytest.mark.parametrize(
    ("objects", "hosts"),
    [
        ([ingress("b", 1, "x.shop.org/"), ingress("a", 2, "x.shop.org/")], {"x.shop.org": ["a"]}),
        ([ingress("a", 1, "*.a.org/", tls="x.a.org")], {"x.a.org": ["a"]}),
        ([gateway("a", 1, "x.shop.org")], {"x.shop.org": ["a"]}),
        ([gateway("b", 1, "*.b.org", "x.b.org")], {"x.b.org": ["b"]}),
        ([ingress("a", 1, "a.org/a"), ingress("b", 2, "a.org/b")], {"a.org": ["a", "b"]}),
        ([ingress("b", 1, tls="a.org", secret="absent", marks=OFF), ingress("a", 2, "a.org/")], {"a.org": ["a"]}),
        ([ingress("a", 1, "a.org/a"), ingress("b", 2, "a.org/b", tls="a.org", secret="own")], {"a.org": ["a"]}),
    ],
)
def test_own_hosts_are_ordered(objects: list[Ingress | RoutingTable], hosts: dict[str, list[str]]) -> None:
    assert ordered(objects) == hosts


def test_masters_and_proxies_find_the_same_tenants() -> None:
    hosts = ("a.org", "x.a.org", "y.x.a.org", "*.a.org", "", "x.shop.org")
    paths = ("", "a", "a/b", "b", "a/*", "b(/|$)(.*)", "a/[0-9]+")
    annotations = [{}, {f"{NGINX}use-regex": "true"}, {f"{NGINX}rewrite-target": "/"}, {f"{NGINX}canary": "true"}]
    for _ in range(200):
        ingresses = [
            ingress(
                random.choice("abc"),
                second,
                f"{random.choice(hosts)}/{random.choice(paths)}",
                marks=random.choice(annotations),
            )
            for second in range(1, 7)
        ]
        table = gateway(random.choice("abc"), random.randrange(8), "", random.choice(hosts), random.choice(["/", "/a"]))
        problems = Problems()
        own = Ingresses(
            ingresses,
            "/f",
            Budget(problems),
            (),
            problems,
            LimitTables("/f", IPv4Address(0)),
            logs=AccessLogs(problems),
            classes={},
        )
        of_proxy = [*own.claims, *Gateways(table, Budget(problems), (), problems, AccessLogs(problems)).claims]
        of_master = Claims(ingresses, table, cert_manager=False).rules
        assert Ownership(of_master, RESERVED, problems).tenants == Ownership(of_proxy, RESERVED, problems).tenants


@pytest.mark.parametrize(("second", "refused"), [(1, False), (3, True)])
def test_a_newer_tenant_of_a_host_does_not_replace_its_issued_certificate(second: int, refused: bool) -> None:
    ingresses = [ingress("a", 2, "a.org/a"), ingress("b", second, "a.org/b", tls="a.org", secret="own")]
    secrets = {secret_of("a.org"): "issued", Key("b", "own"): "brought"}
    table = AcmeTable({"a.org": HostState(issued=True)})
    files = compile_ingresses(ingresses, lambda _: None, secrets, folder="/f", ports=(80, 443), automatic=table)
    assert list(files.certificates.values()) == ["issued" if refused else "brought"]


def test_a_host_that_is_only_named_gets_an_event_too() -> None:
    ingresses, problems = [ingress("b", 1, tls="x.shop.org"), ingress("b", 2, tls="b.org")], Problems()
    table = AcmeTable({"b.org": HostState(due=True, waits_until=60)}, directory="https://ca.example/")
    ownership = Ownership([], RESERVED, problems)
    acme.report_named(table, ingresses, RoutingTable(), ownership=ownership, certified=(), problems=problems)
    refused, waiting = problems.by_source.values()
    assert "x.shop.org: the host belongs to another namespace" in refused["CertificateConflict"]
    assert "budget of orders" in waiting["CertificateNotIssued"]
    assert waiting["CertificateNotIssued"].endswith("at 1970-01-01 00:01:00 UTC")
