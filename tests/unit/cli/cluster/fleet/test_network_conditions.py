"""What the upgrade's dry run names of that which the nodes' network closes."""

from __future__ import annotations

from typing import Any

import pytest

from cli.cluster.fleet.upgrades import network_conditions
from cli.cluster.fleet.upgrades.upgrade_conditions import Lister
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.types.ingresses import OWN_CONTROLLER, RATE_LIMITS
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT


def item(name: str, spec: Any = None, status: Any = None, **metadata: Any) -> dict[str, Any]:
    return {"metadata": {"namespace": "a", "name": name, **metadata}, "spec": spec or {}, "status": status or {}}


def node(name: str, address: str, network: str = '{"wireguard": true}') -> dict[str, Any]:
    metadata = {"name": name, "annotations": {"kybern.io/network": network}}
    return {"metadata": metadata, "status": {"addresses": [{"type": "InternalIP", "address": address}]}}


def lister(**objects: list[Any]) -> Lister:
    return lambda path: objects.get(path.rpartition("/")[2], [])


def site(name: str, host: str, annotations: dict[str, str] | None = None, **spec: Any) -> dict[str, Any]:
    return item(name, {"rules": [{"host": host}], **spec}, annotations=annotations)


SITES = [
    site("own", "shop.test", tls=[{"secretName": "cert"}]),
    site("beside", "shop.test", {f"{NGINX}limit-rps": "5"}),
    site("exempt", "shop.test", {f"{NGINX}ssl-redirect": "false"}),
    site("secret", "secret.test", {"kybern.io/acme": "false"}),
    site("plain", "plain.test"),
]
OWN_CLASS = {"controller": OWN_CONTROLLER}
RANGES = {"loadBalancerSourceRanges": ["192.0.2.0/24"]}
SERVICES = [
    item("second", {"ports": [{"port": 80, "nodePort": 30080}], **RANGES}),
    item("single", {"ports": [{"port": 80}], **RANGES}),
    item("open", {"ports": [{"port": 80, "nodePort": 30081}]}),
]
POLICIES = [item("internal-db", labels={LABEL_COMPOSE_PROJECT: "a"}), item("internal-by-hand")]
NODES = [node("n1", "10.0.0.1"), node("n2", "10.0.0.2"), node("n3", "10.0.0.3", "{}"), node("n4", "198.51.100.4")]


@pytest.mark.parametrize(
    ("condition", "listed", "expected"),
    [
        ("plain-http-with-tls", lister(ingresses=SITES), ["a/own", "a/beside"]),
        ("plain-http-with-acme", lister(ingresses=SITES), ["a/beside", "a/plain"]),
        ("ignored-rate-limits", lister(ingresses=SITES, ingressclasses=[item("kybern", OWN_CLASS)]), ["a/beside"]),
        (
            "ignored-rate-limits",
            lister(ingresses=SITES, ingressclasses=[item("kybern", OWN_CLASS, annotations={RATE_LIMITS: "true"})]),
            [],
        ),
        ("ranges-with-second-way", lister(services=SERVICES), ["a/second"]),
        ("compose-sandboxes", lister(networkpolicies=POLICIES), ["a/db"]),
        ("private-wireguard-nodes", lister(nodes=NODES), ["n1", "n2"]),
        ("private-wireguard-nodes", lister(nodes=NODES[1:]), []),
    ],
)
def test_a_condition_names_the_objects_that_change(condition: str, listed: Lister, expected: list[str]) -> None:
    assert network_conditions.OF_OBJECTS[condition](listed) == expected


def test_the_published_ports_that_a_rule_or_a_program_gets_are_named() -> None:
    def balancer(name: str, port: int, address: str, **more: Any) -> dict[str, Any]:
        return item(name, {"ports": [{"port": port, **more}]}, {"loadBalancer": {"ingress": [{"ip": address}]}})

    services = [
        balancer("db", 5432, "10.0.0.1", nodePort=30432),
        balancer("dns", 53, "10.0.0.1", protocol="UDP"),
        balancer("git", 22, "10.0.0.240"),
    ]
    listeners = ("tcp/5432/10.0.0.1", "udp/53/127.0.0.53", "tcp/22/0.0.0.0", "tcp/8000/*")
    holds = {"restricts/30000-32767", "serves/tcp/30432", "serves/tcp/8000", *(f"listens/{each}" for each in listeners)}
    assert network_conditions.of_ports(
        lister(services=services, nodes=NODES), {"n1": holds, "m1": {"restricts/53"}}
    ) == {
        "port-in-a-rule": ["30432/tcp of a/db on n1"],
        "port-of-a-program": ["5432/tcp of a/db on n1", "8000/tcp of a host port on n1"],
    }
