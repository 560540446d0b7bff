"""`why` on an Ingress about which the proxies have recorded events."""

from __future__ import annotations

from datetime import timedelta
from unittest.mock import Mock

import pytest

from kybern.api.records.nodes import node_findings
from kybern.api.resources import BUILT_IN, Registry, Resource
from kybern.api.types import acme
from kybern.api.types.ingresses import OWN_CONTROLLER, PORT_LABELS, SERVING
from kybern.clock import rfc3339
from kybern.host import firewalls
from node.health import firewall
from tests.unit.master.explain.clusters import THEN, Cluster


@pytest.mark.parametrize(
    ("reasons", "minutes", "expected"),
    [(["RuleConflict"], 6, "RuleConflict"), (["RuleConflict", "Served"], 0, None), (["RuleConflict"], 30, None)],
)
@pytest.mark.parametrize("ahead", [0, 45])
async def test_only_a_current_report_is_the_cause(
    reasons: list[str], minutes: int, ahead: int, expected: str | None
) -> None:
    cluster, version = Cluster(), {"apiVersion": "networking.k8s.io/v1"}
    cluster.add({**version, "kind": "IngressClass", "metadata": {"name": "kybern"}})
    metadata = {"name": "shop", "namespace": "default", "uid": "u"}
    cluster.add({**version, "kind": "Ingress", "metadata": metadata, "spec": {"ingressClassName": "kybern"}})
    for reason in reasons:
        created, at = (rfc3339(THEN + timedelta(minutes=lead - minutes)) for lead in (0, ahead))
        own = {"name": reason.lower(), "namespace": "default", "creationTimestamp": created}
        event = {"apiVersion": "v1", "kind": "Event", "metadata": own, "firstTimestamp": at}
        cluster.add({**event, "involvedObject": metadata, "reason": reason, "message": "taken", "lastTimestamp": at})
    finding = (await cluster.why("ingress", "shop")).finding
    assert (finding.reason if finding else None) == expected


@pytest.mark.parametrize(("reason", "verb"), [("RuleConflict", "edit"), ("CertificateNotIssued", "describe")])
async def test_a_failed_order_of_a_certificate_is_not_blamed_on_the_ingress(reason: str, verb: str) -> None:
    cluster, version = Cluster(), {"apiVersion": "networking.k8s.io/v1"}
    cluster.add({**version, "kind": "IngressClass", "metadata": {"name": "kybern"}})
    metadata = {"name": "shop", "namespace": "default", "uid": "u"}
    cluster.add({**version, "kind": "Ingress", "metadata": metadata, "spec": {"ingressClassName": "kybern"}})
    own = {"name": "event", "namespace": "default", "creationTimestamp": rfc3339(THEN)}
    event = {"apiVersion": "v1", "kind": "Event", "metadata": own, "involvedObject": metadata, "reason": reason}
    cluster.add({**event, "message": "no", "firstTimestamp": rfc3339(THEN), "lastTimestamp": rfc3339(THEN)})
    finding = (await cluster.why("ingress", "shop")).finding
    assert finding is not None
    assert finding.next.command == f"kubectl -n default {verb} ingress/shop"


async def behind_firewalls(monkeypatch: pytest.MonkeyPatch, *closed_by_node: list[int]) -> tuple[Cluster, list[str]]:
    """A cluster whose nodes report these ports, and the nodes' addresses. Their proxies have HTTPS on port 8443."""
    cluster, addresses = Cluster(), []
    own_class = {"metadata": {"name": "kybern"}, "spec": {"controller": OWN_CONTROLLER}}
    cluster.add({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", **own_class})
    monkeypatch.setattr(firewalls, "active", lambda: firewalls.UFW)
    for number, closed in enumerate(closed_by_node):
        monkeypatch.setattr(firewall, "closed_ports", Mock(return_value=closed))
        report = node_findings.encode(await firewall.look(lambda: (80, 8443), lambda: ()))
        labels = {SERVING: "true", PORT_LABELS["HTTPS"]: "8443"}
        annotations = {node_findings.ANNOTATION: report} if report else {}
        metadata = {"name": f"edge{number}", "labels": labels, "annotations": annotations}
        addresses.append(f"192.0.2.{number + 1}")
        status = {"addresses": [{"type": "InternalIP", "address": addresses[-1]}]}
        cluster.add({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status})
    return cluster, addresses


@pytest.mark.parametrize(
    ("closed", "certificate", "state"),
    [
        (([], []), "", "Fine"),
        (([80, 8443], []), "", "Fine"),
        (([80, 8443], [80]), "", "Broken"),
        (([8443], [8443]), "", "Fine"),
        (([8443], [8443]), "own", "Broken"),
        (([8443], [8443]), "automatic", "Broken"),
        (([80], [80]), "own", "Fine"),
        (([80], [80]), "automatic", "Fine"),
        (([80], [8443]), "own", "Fine"),
    ],
)
async def test_an_ingress_is_not_healthy_if_firewalls_close_its_port_on_all_nodes(
    monkeypatch: pytest.MonkeyPatch, closed: tuple[list[int], ...], certificate: str, state: str
) -> None:
    cluster, addresses = await behind_firewalls(monkeypatch, *closed)
    tls = [{"secretName": "shop"}] if certificate == "own" else []
    ingress = {
        "metadata": {"name": "shop", "namespace": "default", "uid": "u"},
        "spec": {"ingressClassName": "kybern", "rules": [{"host": "shop.example"}], "tls": tls},
        "status": {"loadBalancer": {"ingress": [{"ip": address} for address in addresses]}},
    }
    cluster.add({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", **ingress})
    if certificate == "automatic":
        for kind, key in (("ConfigMap", acme.TABLE), ("Secret", acme.secret_of("shop.example"))):
            cluster.add({"apiVersion": "v1", "kind": kind, "metadata": {"name": key.name, "namespace": key.namespace}})
    explanation = await cluster.why("ingress", "shop")
    assert explanation.state == state
    assert any(closed) == (explanation.finding is not None and "sudo ufw allow" in explanation.finding.next.command)


@pytest.mark.parametrize(
    ("closed", "protocols", "state"),
    [(80, ["HTTP"], "Broken"), (8443, ["HTTP"], "Fine"), (80, ["HTTP", "HTTPS"], "Fine"), (8443, ["HTTPS"], "Broken")],
)
async def test_a_gateway_is_judged_by_the_ports_of_its_listeners(
    monkeypatch: pytest.MonkeyPatch, closed: int, protocols: list[str], state: str
) -> None:
    cluster, (address,) = await behind_firewalls(monkeypatch, [closed])
    gateways = Resource("gateway.networking.k8s.io", "v1", "Gateway", "gateways")
    cluster.registry = Registry((*BUILT_IN, gateways))
    gateway = {
        "metadata": {"name": "shop", "namespace": "default", "uid": "u"},
        "spec": {"listeners": [{"protocol": protocol} for protocol in protocols]},
        "status": {"addresses": [{"value": address}]},
    }
    cluster.add({"apiVersion": gateways.api_version, "kind": "Gateway", **gateway})
    assert (await cluster.why("gateway", "shop")).state == state
