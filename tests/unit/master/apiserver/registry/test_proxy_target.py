"""What a proxied name means."""

from __future__ import annotations

import pytest

from kybern.api.errors import StatusError
from master.apiserver.registry.proxy_target import (
    SchemeNamePort,
    parse,
    port_of_pod,
    port_of_service,
    proxyable,
)
from master.apiserver.registry.service_endpoints import ReadyEndpoint, ready

POD = {"spec": {"containers": [{"ports": [{"containerPort": 8080, "name": "web"}, {"containerPort": 9090}]}]}}
SERVICE = {"spec": {"ports": [{"name": "web", "port": 80}, {"name": "tls", "port": 443}]}}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a", SchemeNamePort("a", "", False)),
        ("a:80", SchemeNamePort("a", "80", False)),
        ("a:web", SchemeNamePort("a", "web", False)),
        ("https:a:", SchemeNamePort("a", "", True)),
        ("http:a:80", SchemeNamePort("a", "80", False)),
    ],
)
def test_names(text: str, expected: SchemeNamePort) -> None:
    assert parse(text) == expected


@pytest.mark.parametrize("text", ["", ":80", "ftp:a:80", "a:b:c:d", "a:0", "a:99999"])
def test_names_that_cannot_be_read(text: str) -> None:
    with pytest.raises(StatusError) as caught:
        parse(text)
    assert caught.value.code == 400


def test_ports_of_pods() -> None:
    assert [port_of_pod(POD, SchemeNamePort("a", p, False)) for p in ("", "web", "81")] == [8080, 8080, 81]
    assert [port_of_pod({}, SchemeNamePort("a", "", secure)) for secure in (False, True)] == [80, 443]
    with pytest.raises(StatusError, match="no port named"):
        port_of_pod(POD, SchemeNamePort("a", "x", False))


def test_ports_of_services() -> None:
    assert [port_of_service(SERVICE, SchemeNamePort("a", p, False)) for p in ("80", "tls")] == ["web", "tls"]
    assert port_of_service({"spec": {"ports": [{"port": 80}]}}, SchemeNamePort("a", "", False)) == ""
    assert port_of_service({"spec": {"ports": [{"name": "x", "port": 80}]}}, SchemeNamePort("a", "", False)) == "x"
    for port in ("", "81"):
        with pytest.raises(StatusError) as caught:
            port_of_service(SERVICE, SchemeNamePort("a", port, False))
        assert caught.value.code == 503


def test_endpoints() -> None:
    pod = {"ip": "10.1.0.2", "targetRef": {"kind": "Pod", "name": "p"}}
    subset = {"addresses": [pod], "notReadyAddresses": [{"ip": "10.1.0.3"}], "ports": [{"name": "web", "port": 8080}]}
    assert ready({"subsets": [subset]}, [], "web") == [ReadyEndpoint("10.1.0.2", 8080, "p")]
    assert not ready({"subsets": [subset]}, [], "tls")
    assert not ready({}, [], "")


def test_endpoint_slices_count_if_ready_with_an_address_and_a_port() -> None:
    endpoints = [{"addresses": ["10.1.0.2"]}, {"addresses": ["10.1.0.3"], "conditions": {"ready": False}}]
    usable = {"addressType": "IPv4", "endpoints": endpoints, "ports": [{"name": "web", "port": 8080}]}
    named = {**usable, "addressType": "FQDN", "endpoints": [{"addresses": ["a.example"]}]}
    portless = {**usable, "ports": [{"name": "web"}]}
    assert ready({}, [usable, usable, named, portless], "web") == [ReadyEndpoint("10.1.0.2", 8080, "")]


def test_loopback_and_link_local_are_not_proxied() -> None:
    assert proxyable("192.168.1.7") == "192.168.1.7"
    for address in ("127.0.0.1", "::1", "169.254.1.1", "0.0.0.0", "224.0.0.1", "fe80::1", "::ffff:169.254.1.1"):
        with pytest.raises(StatusError):
            proxyable(address)
