"""Ingresses as what HAProxy reads."""

from __future__ import annotations

import re
from typing import Any

import msgspec

from kybern.api.types import decode
from kybern.api.types.ingresses import Ingress, IngressClass, is_ours
from kybern.key import Key
from node.proxy.ingress.config.compiler import Files, compile_ingresses
from tests.unit.node.proxy.ingress.backends import path, service


def ingress(name: str, *rules: tuple[str, list[dict[str, Any]]], created: int = 1, **spec: Any) -> Ingress:
    document = {
        "metadata": {"namespace": "default", "name": name, "creationTimestamp": f"2026-01-0{created}T00:00:00Z"},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}} for host, paths in rules], **spec},
    }
    return decode(msgspec.json.encode(document), Ingress)


def compiled(*ingresses: Ingress, **secrets: str) -> Files:
    held = {Key("default", name): pem for name, pem in secrets.items()}
    return compile_ingresses(ingresses, service, held, folder="/f", ports=(80, 443))


def test_hosts_and_paths_are_entries_of_maps_and_the_older_ingress_wins() -> None:
    files = compiled(
        ingress("new", ("Shop.example", [path("/", "api")]), created=2),
        ingress("old", ("shop.example", [path("/"), path("/exact/", kind="Exact"), path("/api/", "api", name="http")])),
        ingress("all", ("", [path("/health", "api")])),
    )
    backends = re.findall(
        r"backend (\S+)\n  # site Ingress default (\w+) .*\n.*\n  server service (\S+)", files.texts["haproxy.cfg"]
    )
    named = {(site, address): name for name, site, address in backends}
    assert len(named) == 3
    web, api, health = named["old", "10.96.0.20:80"], named["old", "10.96.0.21:80"], named["all", "10.96.0.21:80"]
    assert files.texts["exact.map"] == f"shop.example/exact/ {web}\n"
    assert files.texts["prefix.map"].splitlines() == [
        f"_/health/ {health}",
        f"shop.example/ {web}",
        f"shop.example/api/ {api}",
    ]


def test_text_of_users_never_becomes_configuration() -> None:
    evil = "/x service-1\nbackend evil"
    files = compiled(ingress("evil", ("a.example", [path(evil), path("/{ %[src] }")]), ("a b", [path("/")])))
    assert "evil" not in "".join(files.texts.values())
    assert "%[src] }" not in files.texts["haproxy.cfg"]


def test_unresolvable_backend_is_unavailable() -> None:
    paths = [path("/a", "gone"), path("/b", "headless", name="none"), path("/c", number=81)]
    files = compiled(ingress("broken", ("a.example", paths)))
    (name,) = {line.split()[1] for line in files.texts["prefix.map"].splitlines()}
    body = files.texts["haproxy.cfg"].partition(f"backend {name}\n")[2]
    assert re.match(r"  # site Ingress default broken uid=\n.*\n  http-request deny deny_status 503", body)


def test_certificates_are_listed_with_their_hosts() -> None:
    tls = [{"hosts": ["A.example", "*.b.example"], "secretName": "cert"}, {"secretName": "missing"}]
    files = compiled(ingress("tls", tls=tls), cert="PEM")
    [(name, text)] = files.certificates.items()
    assert text == "PEM"
    assert files.texts["certificates.list"] == f"/f/default.pem\n/f/{name} a.example *.b.example\n"


def test_ingress_class_ownership() -> None:
    def named(name: str, controller: str, default: str) -> IngressClass:
        marks = {"ingressclass.kubernetes.io/is-default-class": default}
        document = {"metadata": {"name": name, "annotations": marks}, "spec": {"controller": controller}}
        return decode(msgspec.json.encode(document), IngressClass)

    classes = {"kybern": named("kybern", "kybern.io/ingress", "true"), "nginx": named("nginx", "k8s.io/x", "false")}
    assert is_ours(ingress("none"), classes)
    assert is_ours(ingress("ours", ingressClassName="kybern"), classes)
    assert not is_ours(ingress("theirs", ingressClassName="nginx"), classes)
    assert not is_ours(ingress("unknown", ingressClassName="traefik"), classes)
