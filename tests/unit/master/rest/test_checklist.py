"""The checklist for production: each point's verdicts, and that the manual's page has the same points."""

from __future__ import annotations

import re
from dataclasses import fields, replace
from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest

from kybern import reasons
from kybern.api.records import record_json
from kybern.api.records.backups import recovery, volume_backups, volume_transfers
from kybern.api.records.nodes import node_findings
from kybern.api.types import Deployment, Node, Object, Pod, Secret
from kybern.api.wellknown import ANNOTATION_HELM_RELEASE, LABEL_COMPOSE_PROJECT, NODE_CERTIFICATE_EXPIRES
from kybern.config.models import Cluster
from kybern.explain import calendar
from kybern.explain.control_plane import Certificate, ControlPlane, MasterReport
from kybern.findings import Finding, Next
from master.explain.cluster_state import AnyObject
from master.rest.checklist.facts import Facts, Unknown
from master.rest.checklist.points import evaluate
from tests.manual import ROOT

NOW = datetime(2030, 1, 1, tzinfo=UTC)
DESTINATION = "/mnt/backup"
WEB = {"name": "web", "namespace": "shop"}
CLAIMED = [{"name": "data", "persistentVolumeClaim": {"claimName": "web"}}]
FILES = (("master.crt", 2032), ("ca.crt", 2040))
NFS_VOLUME = msgspec.convert({"metadata": {"name": "v"}, "spec": {"nfs": {}}}, AnyObject)
ALWAYS_UNCHECKED = {"backup-password", "drill", "exposure"}


def settings(**changes: object) -> Cluster:
    prepared = {
        "virtual_address": "192.0.2.1",
        "volume_backup": {"destination": DESTINATION},
        "volume_backup_pause": "auto",
        "alerts": {"secret": "alerts"},
        "pod_transport": "wireguard",
    }
    return msgspec.convert(prepared | changes, Cluster)


def plane(masters: int = 3, *, fault: reasons.FindingReason | None = None) -> ControlPlane:
    findings = (Finding(fault, "It fails.", Next("Repair it", "repair")),) if fault else ()
    names = [f"m{number}" for number in range(masters)]
    return ControlPlane({n: MasterReport(n, True, findings=findings) for n in names}, {})


def expiring_user(expires: str) -> list[Finding]:
    user = msgspec.convert(
        {"metadata": {"name": "ci", "annotations": {"kybern.io/token-expires": expires, "kybern.io/token-key": "a"}}},
        Object,
    )
    return [deadline.warning(NOW) for deadline in calendar.of_users([user], {}, NOW)]


def node(name: str, allocatable: str = "3Gi", *, cordoned: bool = False, restart_pending: bool = False) -> Node:
    pending = node_findings.encode([Finding(reasons.SETTINGS_PENDING, "It waits.", Next("Restart it", "restart"))])
    metadata = {"name": name, "annotations": {node_findings.ANNOTATION: pending} if restart_pending else {}}
    status = {
        "capacity": {"memory": "4096Mi"},
        "allocatable": {"memory": allocatable, "cpu": "2", "pods": "110"},
        "conditions": [{"type": "Ready", "status": "True"}],
    }
    return msgspec.convert({"metadata": metadata, "spec": {"unschedulable": cordoned}, "status": status}, Node)


def expiring_node(end: str) -> Node:
    return msgspec.convert({"metadata": {"name": "n1", "annotations": {NODE_CERTIFICATE_EXPIRES: end}}}, Node)


def pod(memory: str = "2Gi", image: str = "postgres:17", pause: str = "true") -> Pod:
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-abc", "uid": "r", "controller": True}
    metadata = {
        **WEB,
        "uid": "p",
        "labels": {"pod-template-hash": "abc"},
        "annotations": {volume_transfers.PAUSE: pause} if pause else {},
        "ownerReferences": [owner],
    }
    containers = [{"name": "c", "image": image, "resources": {"requests": {"memory": memory}}}]
    spec = {"nodeName": "n1", "containers": containers, "volumes": CLAIMED}
    return msgspec.convert({"metadata": metadata, "spec": spec}, Pod)


def deployment(replicas: int = 2, **pod_spec: object) -> Deployment:
    template = {"spec": {"containers": [{"readinessProbe": {}}], **pod_spec}}
    return msgspec.convert({"metadata": WEB, "spec": {"replicas": replicas, "template": template}}, Deployment)


def claim(destination: str = DESTINATION, error: str = "") -> AnyObject:
    last = record_json.encode(volume_backups.LastBackup(NOW, error, NOW, destination=destination))
    metadata = {**WEB, "annotations": {volume_backups.LAST_BACKUP: last}}
    return msgspec.convert({"metadata": metadata, "spec": {"volumeName": "v"}}, AnyObject)


def namespace(labels: dict[str, str]) -> Object:
    return msgspec.convert({"metadata": {"name": "shop", "labels": labels}}, Object)


PREPARED = Facts(
    now=NOW,
    settings=settings(),
    plane=plane(),
    nodes=[node("n1"), node("n2")],
    namespaces=[namespace({"pod-security.kubernetes.io/enforce": "baseline"})],
    deployments=[deployment(), deployment(0), deployment(1, volumes=CLAIMED)],
    pods=[pod()],
    claims=[claim()],
    volumes=[],
    tls_secrets=[],
    users=[Object()],
    findings=[Finding(reasons.NODE_LOST, "It is lost.", Next("Start it"))],
    backup_state={},
    cluster_backups={recovery.STATUS: record_json.encode(recovery.Status(succeeded=NOW, destination=DESTINATION))},
    alert_secret=Secret(data={"phone": "eA==", "heartbeat": "eA=="}),
)


def test_a_prepared_cluster_has_done_all_that_can_be_checked() -> None:
    left = {point.id: point.state for point in evaluate(PREPARED).points if point.state != "done"}
    assert left == dict.fromkeys(ALWAYS_UNCHECKED, "unchecked")


@pytest.mark.parametrize(
    ("change", "point_id", "state", "command"),
    [
        ({"plane": plane(2)}, "masters", "open", "kybern cluster add root@HOST"),
        ({"plane": replace(plane(), members={"m1": None})}, "masters", "open", "kybern cluster status"),
        ({"settings": settings(virtual_address="")}, "api-address", "unchecked", "--endpoint"),
        ({"deployments": [deployment(1)]}, "replicas", "open", "-n shop scale deployment/web --replicas=2"),
        ({"deployments": [deployment(containers=[{}])]}, "replicas", "open", "edit deployment/web"),
        ({"pods": [pod(memory="0")]}, "memory", "open", "set resources deployment/web "),
        ({"nodes": [node("n1"), node("n2", "3996Mi")]}, "memory", "open", "up --reserve n2:memory=896Mi"),
        ({"nodes": [node("n1")]}, "room", "open", "kybern cluster add"),
        ({"nodes": [node("n1"), node("n2", "1Gi")]}, "room", "open", "--lose n1"),
        ({"nodes": [node("n1"), node("n2", cordoned=True)]}, "room", "open", "--lose n1"),
        ({"settings": settings(volume_backup={})}, "backups", "open", "volume_backup.destination"),
        ({"cluster_backups": {}}, "backups", "open", "kybern backup run"),
        ({"claims": [claim("/mnt/former")]}, "backups", "open", "volume run web -n shop"),
        ({"claims": [claim(error="no space")]}, "backups", "open", "web"),
        ({"claims": [claim("")], "volumes": [NFS_VOLUME]}, "backups", "open", "annotate pvc web"),
        ({"claims": [claim(error="refused")], "volumes": [NFS_VOLUME]}, "backups", "open", "annotate pvc web"),
        ({"plane": plane(fault=reasons.CLUSTER_BACKUP_FAILED)}, "backups", "open", "repair"),
        ({"pods": [pod(pause="false")]}, "databases", "open", "edit deployment/web"),
        ({"pods": [pod(image="wiki", pause="false")]}, "databases", "unchecked", "edit deployment/web"),
        (
            {"settings": settings(volume_backup_pause="never"), "pods": [pod(pause="")]},
            "databases",
            "open",
            "volume_backup_pause=auto",
        ),
        ({"settings": settings(alerts={})}, "alerts", "open", "alerts.secret=alerts"),
        ({"alert_secret": None}, "alerts", "open", "create secret"),
        ({"alert_secret": Secret(data={"phone": "eA=="})}, "alerts", "open", "heartbeat"),
        ({"plane": plane(fault=reasons.ALERT_DELIVERY_FAILS)}, "alerts", "open", "repair"),
        ({"settings": settings(pod_transport="auto")}, "node-traffic", "open", "pod_transport=wireguard"),
        ({"nodes": [node("n1"), node("n2", restart_pending=True)]}, "node-traffic", "open", "restart"),
        ({"findings": expiring_user("2030-01-20T00:00:00Z")}, "deadlines", "open", "kybern user renew ci"),
        ({"findings": [calendar.of_node(NOW, NOW, Next("Renew", "renew")).warning(NOW)]}, "deadlines", "open", "renew"),
        ({"findings": 3 * expiring_user("2030-01-20T00:00:00Z")}, "deadlines", "open", "kybern status"),
        ({"users": []}, "accounts", "open", "kybern user add"),
    ],
)
def test_one_omission_affects_one_point(change: dict[str, Any], point_id: str, state: str, command: str) -> None:
    points = evaluate(replace(PREPARED, **change)).points
    (point,) = [point for point in points if point.state != "done" and point.id not in ALWAYS_UNCHECKED]
    assert (point.id, point.state) == (point_id, state)
    assert command in point.command


@pytest.mark.parametrize("fact", [field.name for field in fields(Facts) if field.name not in ("now", "tls_secrets")])
def test_a_fact_that_cannot_be_read_leaves_its_points_unchecked(fact: str) -> None:
    change: dict[str, Any] = {fact: Unknown("You may not.")}
    affected = set(evaluate(replace(PREPARED, **change)).points) - set(evaluate(PREPARED).points)
    assert {(point.state, point.detail) for point in affected} == {("unchecked", "You may not.")}


def test_the_page_has_the_same_points_under_the_same_headings() -> None:
    page = re.sub(r"\]\([^)]*\)|[\[*]", "", (ROOT / "docs/production.md").read_text())
    first_sentences = [
        (section.partition("\n")[0], title)
        for section in page.split("\n## ")
        for title in re.findall(r"^- ([^.]*)\.", section, re.MULTILINE)
    ]
    assert first_sentences == [(point.group, point.title) for point in evaluate(PREPARED).points]


@pytest.mark.parametrize(
    ("metadata", "command"),
    [
        ({"labels": {LABEL_COMPOSE_PROJECT: "wiki"}}, "kybern compose -p wiki -n shop -f FILE up -d"),
        ({"annotations": {ANNOTATION_HELM_RELEASE: "wiki"}}, "helm -n shop upgrade wiki CHART --values FILE"),
    ],
)
@pytest.mark.parametrize("replicas", [1, 2])
def test_a_workload_of_compose_or_helm_is_not_changed_with_kubectl(metadata, command, replicas):
    spec = {"replicas": replicas, "template": {"spec": {"containers": [{}]}}}
    managed = msgspec.convert({"kind": "Deployment", "metadata": WEB | metadata, "spec": spec}, Deployment)
    facts = replace(PREPARED, deployments=[managed], pods=[pod(memory="0", pause="false")])
    commands = {point.id: point.command for point in evaluate(facts).points}
    assert [commands[name] for name in ("replicas", "memory", "databases")] == [command] * 3
    details = " ".join(point.detail for point in evaluate(facts).points)
    for key in ("`mem_reservation`", "`deploy.replicas`" if replicas == 1 else "`healthcheck`"):
        assert (key in details) == ("compose" in command)


@pytest.mark.parametrize(("memory", "reserve"), [("470Mi", 256), ("960Mi", 512), ("1970Mi", 640), ("64Gi", 2048)])
def test_the_advised_reserve_scales_with_the_machine(memory, reserve):
    machine = node("n1", memory)
    machine.status.capacity["memory"] = memory
    commands = {point.id: point.command for point in evaluate(replace(PREPARED, nodes=[machine])).points}
    assert commands["memory"] == f"kybern cluster up --reserve n1:memory={reserve}Mi"


def test_the_certificates_of_cas_masters_and_nodes_are_listed_by_their_expiry() -> None:
    own, ca = (Certificate(file, NOW, NOW.replace(year=year), file == "ca.crt") for file, year in FILES)
    masters = ControlPlane({name: MasterReport(name, True, certificates=(ca, own)) for name in ("m1", "m2")}, {})
    facts = replace(PREPARED, plane=masters, nodes=[expiring_node("2031-01-01T00:00:00Z")])
    assert [(one.holder, one.expires and one.expires.year) for one in evaluate(facts).certificates] == [
        ("node n1", 2031),
        ("master m1", 2032),
        ("master m2", 2032),
        ("CA", 2040),
    ]


@pytest.mark.parametrize(
    ("change", "holder"),
    [
        ({"plane": ControlPlane({"m1": None}, {})}, "master m1"),
        ({"nodes": [expiring_node("")]}, "node n1"),
        ({"nodes": [expiring_node("2031-01-01")]}, "node n1"),
        ({"tls_secrets": Unknown("You may not read them.")}, "sites"),
        ({"tls_secrets": [msgspec.convert({"metadata": WEB, "data": {"tls.crt": "eA=="}}, Secret)]}, "Secret shop/web"),
    ],
)
def test_a_certificate_whose_expiry_is_unknown_is_listed_too(change: dict[str, Any], holder: str) -> None:
    facts = replace(replace(PREPARED, nodes=[]), **change)
    assert [(one.holder, one.expires) for one in evaluate(facts).certificates] == [(holder, None)]
