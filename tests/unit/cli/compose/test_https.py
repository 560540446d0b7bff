"""Hosts from `x-kybern`, Traefik's labels and `VIRTUAL_HOST`: a restriction holds, or nothing is served."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.https_choices import HttpsChoices, Site
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.errors import ComposeError
from cli.compose.notes import Weight
from kybern.api.records.compose import docker_network
from kybern.api.records.ingress.ingress_annotations import COMPRESS, NGINX, RESPONSE_HEADERS, headers_in
from tests.unit.cli.compose.converted import converted, of_kind, service

USER = "ann:{SHA}" + "a" * 27 + "="
HOST = "routers.a.rule=Host(`a.test`)"
ADMIN = "routers.b.rule=Host(`a.test`) && PathPrefix(`/admin`)"
PASSWORD = f"middlewares.m.basicauth.users={USER}"
TRAEFIK = {"image": "traefik:v3", "ports": ["80:80"], "volumes": ["/var/run/docker.sock:/var/run/docker.sock"]}


def labels(*texts: str) -> dict[str, Any]:
    return {"labels": [f"traefik.http.{text}" for text in texts]}


def project(folder: Path, app: dict[str, Any], **others: dict[str, Any]) -> ConvertedProject:
    return converted(folder, json.dumps({"services": {"app": {"image": "a", "expose": [3000], **app}, **others}}))


def routes(result: ConvertedProject) -> list[str]:
    """Return each route's host, path and port, and the annotations that not every Ingress has."""
    lines = []
    for ingress in (document for document in result.shared if document["kind"] == "Ingress"):
        [rule] = ingress["spec"]["rules"]
        [path] = rule["http"]["paths"]
        options = {key.removeprefix(NGINX) for key in ingress["metadata"]["annotations"]}
        options -= {"ssl-redirect", "proxy-read-timeout", "auth-secret", "use-regex"}
        port = path["backend"]["service"]["port"]["number"]
        lines.append(" ".join((f"{rule['host']}{path['path']} {port}", *sorted(options))))
    return lines


def blockers(result: ConvertedProject) -> str:
    return "\n".join(note.text for note in result.notes if note.weight is Weight.BLOCKS)


@pytest.mark.parametrize(
    ("app", "expected"),
    [
        ({"x-kybern": {"https": "A.test"}}, ["a.test/ 3000"]),
        ({"x-kybern": {"https": [{"host": "a.test", "port": 443, "path": "/b"}]}}, ["a.test/b 443 backend-protocol"]),
        (labels(HOST, "services.s.loadBalancer.server.port=81"), ["a.test/ 81"]),
        (labels("routers.a.rule=(Host(`a.test`) || Host(`b.test`)) && Path(`/c`)"), ["a.test/c 3000", "b.test/c 3000"]),
        (labels(HOST, "routers.a.entrypoints=websecure"), ["a.test/ 3000 force-ssl-redirect"]),
        (
            labels(HOST, ADMIN, PASSWORD, "routers.b.middlewares=m@docker"),
            ["a.test/admin 3000 auth-type", "a.test/ 3000"],
        ),
        (
            labels(HOST, "routers.b.rule=Host(`a.test`)", PASSWORD, "routers.b.middlewares=m"),
            ["a.test/ 3000 auth-type"],
        ),
        (
            labels(
                HOST,
                "routers.a.middlewares=c",
                "middlewares.c.chain.middlewares=m",
                "middlewares.m.ipAllowList.sourceRange=192.0.2.0/24",
            ),
            ["a.test/ 3000 allowlist-source-range"],
        ),
        (
            labels(ADMIN, "routers.b.middlewares=m", "middlewares.m.stripprefix.prefixes=/admin"),
            ["a.test/admin/?(.*) 3000 rewrite-target"],
        ),
        ({"labels": [f"traefik.http.{HOST}", "traefik.enable=false"]}, []),
        ({"environment": {"VIRTUAL_HOST": "a.test,*.b.test", "VIRTUAL_PORT": 81}}, ["a.test/ 81", "*.b.test/ 81"]),
        (
            {"environment": {"VIRTUAL_HOST": "a.test", "NETWORK_ACCESS": "internal"}},
            ["a.test/ 3000 allowlist-source-range"],
        ),
    ],
)
def test_routes_become_ingresses(tmp_path: Path, app: dict[str, Any], expected: list[str]) -> None:
    result = project(tmp_path, app)
    assert routes(result) == expected
    assert blockers(result) == ""
    [backend] = (d for d in result.shared if (d["kind"], d["metadata"]["name"]) == ("Service", "app"))
    assert {int(line.split()[1]) for line in expected} <= {port["port"] for port in backend["spec"]["ports"]}
    assert USER not in str(result.manifests())


@pytest.mark.parametrize(
    ("app", "reason"),
    [
        (labels(HOST, ADMIN, "routers.b.middlewares=auth@file"), "auth@file"),
        (labels(HOST, "routers.a.middlewares=m", "middlewares.m.forwardauth.address=http://sso"), "no service of"),
        (labels(HOST, "routers.a.middlewares=m", "middlewares.m.forwardauth.address=https://s.test"), "not verify"),
        (labels(HOST, "routers.a.middlewares=m", "middlewares.m.forwardauth.trustForwardHeader=true"), "be a URL"),
        (labels(HOST, "routers.a.middlewares=m", "middlewares.m.ratelimit.sourceCriterion.requestHost=true"), "source"),
        (labels(HOST, "routers.a.middlewares=m", "middlewares.m.ratelimit.average=many"), "whole number"),
        (labels(HOST, "routers.a.middlewares=m", "middlewares.m.basicauth.realm=x"), "NAME:HASH"),
        (labels(HOST, "routers.a.middlewares=m", "middlewares.m.ipallowlist.sourcerange="), "CIDR"),
        (labels(HOST, "routers.a.middlewares=m", "middlewares.m.chain.middlewares=m"), "contains itself"),
        (labels(HOST, "routers.a.entrypoints=vpn"), "entry point vpn"),
        (labels(HOST, "routers.a.tls.options=mtls@file"), "tls.options"),
        (labels(HOST, ADMIN, "routers.b.service=noop@internal"), "noop@internal"),
        (labels(HOST, ADMIN, PASSWORD, "routers.a.middlewares=m", "routers.a.priority=99"), "lower priority"),
        (labels(f"{HOST} && ClientIP(`192.0.2.1`)"), "ClientIP"),
        (labels(f"{HOST} && !PathPrefix(`/admin`)"), "'!'"),
        (labels(f"{HOST} || PathPrefix(`/a`)"), "needs a Host()"),
        (labels(HOST, PASSWORD, "routers.a.middlewares=m") | {"x-kybern": {"https": "b.test"}}, "a way around"),
        ({"environment": {"VIRTUAL_HOST": "~^a"}}, "not a host name"),
        ({"x-kybern": {"https": "https://a.test"}}, "not a host name"),
        ({"x-kybern": {"https": "a.test"}, "expose": [1, 2]}, "needs a port"),
    ],
)
def test_route_that_cannot_be_served_as_written_blocks_all(tmp_path: Path, app: dict[str, Any], reason: str) -> None:
    result = project(tmp_path, app)
    assert reason in blockers(result)
    assert routes(result) == []


@pytest.mark.parametrize(
    ("proxy", "reason"),
    [
        ({"command": "--entrypoints.web.http.middlewares=auth"}, "middlewares"),
        ({"volumes": ["./traefik.yml:/traefik.yml:ro"]}, "clientauth"),
        ({"volumes": ["./absent.yml:/traefik.yml:ro"]}, "cannot be read"),
        ({"ports": ["127.0.0.1:80:80"]}, "on all addresses"),
        ({"image": "p", "volumes": ["/var/run/docker.sock:/tmp/docker.sock", "./h:/etc/nginx/htpasswd"]}, "htpasswd"),
    ],
)
def test_restriction_in_the_projects_own_proxy_blocks(tmp_path: Path, proxy: dict[str, Any], reason: str) -> None:
    (tmp_path / "traefik.yml").write_text("providers:\n  docker:\ntls: {options: {default: {clientAuth: {}}}}")
    result = project(tmp_path, labels(HOST), proxy=TRAEFIK | proxy)
    assert reason in blockers(result)
    assert routes(result) == []


def test_ingress_proxy_replaces_traefik_but_no_other_proxy(tmp_path: Path) -> None:
    result = project(tmp_path, labels(HOST) | {"depends_on": ["proxy"]}, proxy=TRAEFIK)
    assert routes(result) == ["a.test/ 3000"]
    assert set(result.left_out) == {"proxy"}
    assert blockers(result) == ""
    opt_in = {"command": "--providers.docker.exposedByDefault=false"}
    assert routes(project(tmp_path, labels(HOST), proxy=TRAEFIK | opt_in)) == []
    result = project(tmp_path, labels(HOST), proxy={"image": "caddy", "ports": ["80:80"]})
    assert routes(result) == []
    assert set(result.left_out) == set()
    assert blockers(result) == ""


def test_misspelt_key_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(ComposeError, match="did you mean https"):
        project(tmp_path, {"x-kybern": {"http": "a.test"}})


def test_host_gateway_is_left_to_the_node(tmp_path: Path) -> None:
    template = service(tmp_path, "extra_hosts: ['host.docker.internal:host-gateway']")[0]["spec"]["template"]
    assert template["metadata"]["annotations"][docker_network.HOST_GATEWAY_NAMES] == "host.docker.internal"


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["average=100"], "100/1s"),
        (["average=6", "period=1m30s", "burst=2"], "6/90s"),
        (["average=100", "burst=250"], "250/2500ms"),
        (["average=0", "burst=5"], None),
    ],
)
def test_ratelimit_keeps_its_average(tmp_path: Path, options: list[str], expected: str | None) -> None:
    app = labels(HOST, "routers.a.middlewares=m", *(f"middlewares.m.ratelimit.{option}" for option in options))
    [ingress] = (document for document in project(tmp_path, app).shared if document["kind"] == "Ingress")
    assert ingress["metadata"]["annotations"].get("kybern.io/rate-limit") == expected


def test_forwardauth_asks_the_projects_service(tmp_path: Path) -> None:
    options = ("address=http://sso:9091/verify?rd=x", "authResponseHeaders=Remote-User, Remote-Name")
    app = labels(HOST, "routers.a.middlewares=m", *(f"middlewares.m.forwardauth.{option}" for option in options))
    result = project(tmp_path, app, log_in={"image": "a", "container_name": "sso"})
    by_name = {(document["kind"], document["metadata"]["name"]): document for document in result.shared}
    annotations = by_name["Ingress", "a.test"]["metadata"]["annotations"]
    assert annotations[f"{NGINX}auth-url"] == f"http://log-in.{result.namespace}.svc:9091/verify?rd=x"
    assert annotations[f"{NGINX}auth-response-headers"] == "Remote-User,Remote-Name"
    assert annotations["kybern.io/auth-redirects"] == "true"
    assert 9091 in [port["port"] for port in by_name["Service", "log-in"]["spec"]["ports"]]


def test_response_headers_of_traefik_become_those_of_the_site(tmp_path: Path) -> None:
    first = ("stsSeconds=60", "stsPreload=true", "frameDeny=true", "contentTypeNosniff=false", "referrerPolicy=origin")
    second = ("referrerPolicy=no-referrer", "customResponseHeaders.Server=", "customResponseHeaders.X-Team=a")
    options = [*(f"middlewares.m.headers.{each}" for each in first), *(f"middlewares.n.headers.{e}" for e in second)]
    result = project(tmp_path, labels(HOST, "routers.a.middlewares=m,n,z", "middlewares.z.compress=true", *options))
    annotations = of_kind(result, "Ingress")["a.test"]["metadata"]["annotations"]
    assert headers_in(annotations[RESPONSE_HEADERS]) == {
        "strict-transport-security": "max-age=60; preload",
        "x-frame-options": "DENY",
        "referrer-policy": "origin",
        "server": "",
        "x-team": "a",
    }
    assert annotations[COMPRESS] == "true"
    assert not result.notes


def test_a_further_host_gets_the_restrictions_of_the_labels(tmp_path: Path) -> None:
    def with_host(*texts: str) -> ConvertedProject:
        text = json.dumps({"services": {"app": {"image": "a", "expose": [3000], **labels(*texts)}}})
        return converted(tmp_path, text, ConvertOptions(https=HttpsChoices(sites=(Site("app", "copy.test"),))))

    served = routes(with_host(HOST, ADMIN, PASSWORD, "routers.b.middlewares=m"))
    assert [line for line in served if "copy" in line] == ["copy.test/admin 3000 auth-type", "copy.test/ 3000"]
    assert "a way around" in blockers(with_host(HOST, ADMIN, "routers.b.middlewares=auth@file"))
