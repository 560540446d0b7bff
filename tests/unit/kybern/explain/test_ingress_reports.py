"""`why` on an Ingress about which the proxies have recorded events."""

from __future__ import annotations

from datetime import timedelta

import pytest

from kybern.api.helpers import node_findings
from kybern.api.types.ingresses import OWN_CONTROLLER, SERVING
from kybern.clock import rfc3339
from kybern.findings import Finding, Next, Severity
from kybern.reasons import INGRESS_PORT_CLOSED
from tests.unit.kybern.explain.clusters import THEN, Cluster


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


@pytest.mark.parametrize(("closed_nodes", "state"), [(0, "Fine"), (1, "Fine"), (2, "Broken")])
async def test_an_ingress_is_not_healthy_if_firewalls_close_all_of_its_nodes(closed_nodes: int, state: str) -> None:
    cluster, version = Cluster(), {"apiVersion": "networking.k8s.io/v1"}
    own_class = {"metadata": {"name": "kybern"}, "spec": {"controller": OWN_CONTROLLER}}
    cluster.add({**version, "kind": "IngressClass", **own_class})
    addresses = ["192.0.2.1", "192.0.2.2"]
    ingress = {
        "metadata": {"name": "shop", "namespace": "default", "uid": "u"},
        "spec": {"ingressClassName": "kybern"},
        "status": {"loadBalancer": {"ingress": [{"ip": address} for address in addresses]}},
    }
    cluster.add({**version, "kind": "Ingress", **ingress})
    report = node_findings.encode([Finding(INGRESS_PORT_CLOSED, "Closed.", Next("Open it"), severity=Severity.WARNING)])
    for number, address in enumerate(addresses):
        annotations = {node_findings.ANNOTATION: report} if number < closed_nodes else {}
        metadata = {"name": f"edge{number}", "labels": {SERVING: "true"}, "annotations": annotations}
        status = {"addresses": [{"type": "InternalIP", "address": address}]}
        cluster.add({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status})
    assert (await cluster.why("ingress", "shop")).state == state
