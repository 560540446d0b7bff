"""What a controller cannot write or finish is explained by its true cause."""

from __future__ import annotations

from datetime import timedelta

import pytest

from kybern import reasons
from kybern.api.resources import CONFIG_MAPS
from kybern.clock import rfc3339
from kybern.document import Document
from kybern.findings import Finding, Next
from kybern.formatting import sentence
from master.explain.dispatch import with_reported
from tests.unit.master.explain.clusters import Cluster
from tests.unit.master.explain.pods import document

DOWN = 'Internal error occurred: failed calling webhook "bind.x.io": no endpoints available'


def warn(cluster: Cluster, about: Document, reason: str, message: str) -> None:
    involved = {"kind": about["kind"], **{key: about["metadata"][key] for key in ("name", "namespace", "uid")}}
    event = {"involvedObject": involved, "type": "Warning", "reason": reason, "message": message}
    cluster.add(document("v1", "Event", "e") | event | {"lastTimestamp": rfc3339(cluster.now)})


@pytest.mark.parametrize(
    ("reason", "message", "expected"),
    [
        ("SchedulerError", f"not bound to n2: {DOWN}", "WebhookFails"),
        ("", f"not bound to n2: {DOWN}", "WebhookFails"),
        ("SchedulerError", 'not bound to n2: admission webhook "a" denied the request: no', "WebhookRefuses"),
        ("SchedulerError", "the extender does not answer", "SchedulingFails"),
        ("Unschedulable", "not bound to n2: the extender does not answer", "SchedulingFails"),
        ("Unschedulable", "not bound to n2: its volumes were not ready on n2 in 600 s", "VolumeNotBound"),
    ],
)
async def test_a_failed_binding_is_not_blamed_on_the_pod(reason: str, message: str, expected: str) -> None:
    cluster = Cluster()
    pod = document("v1", "Pod", "p", uid="p") | {"spec": {"containers": [{"name": "c"}]}}
    condition = {"type": "PodScheduled", "status": "False", "reason": reason, "message": message}
    cluster.add(pod | {"status": {"conditions": [condition] if reason else []}})
    warn(cluster, pod, "FailedScheduling", message)
    finding = (await cluster.why("pod", "p")).finding
    assert finding is not None
    assert finding.reason == expected


async def test_an_autoscaler_whose_write_a_webhook_refuses() -> None:
    cluster = Cluster()
    cluster.add(document("apps/v1", "Deployment", "web"))
    scaler = document("autoscaling/v2", "HorizontalPodAutoscaler", "web", uid="h")
    spec = {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}
    condition = {"type": "AbleToScale", "status": "False", "reason": "FailedUpdateScale", "message": DOWN}
    cluster.add(scaler | {"spec": spec, "status": {"conditions": [condition]}})
    warn(cluster, scaler, "FailedRescale", f"New size: 2; error: {DOWN}")
    explanation = await cluster.why("hpa", "web")
    assert explanation.finding is not None
    assert (str(explanation.finding.object), explanation.others) == ("webhook/bind.x.io", ())


async def test_a_blocked_foreground_deletion_names_the_dependent() -> None:
    cluster, deleted = Cluster(), "2026-01-01T00:00:00Z"
    owner = document("v1", "ConfigMap", "o", uid="o", deletionTimestamp=deleted, finalizers=["foregroundDeletion"])
    cluster.add(owner)
    assert (await cluster.why(CONFIG_MAPS.plural, "o")).state == "Waiting"
    warn(cluster, owner, "DeletionBlocked", "Its deletion waits for pods/p in namespace a, which has not been deleted")
    finding = (await cluster.why(CONFIG_MAPS.plural, "o")).finding
    assert finding is not None
    assert (finding.reason, finding.next.command) == ("FinalizerHolds", "kybern why pods/p -n a")


async def test_a_tenant_needs_no_events_to_ask_about_their_namespace() -> None:
    cluster = Cluster()
    cluster.add(document("v1", "Namespace", "shop", namespace=""))
    cluster.hidden.add("events")
    assert (await cluster.why("namespace", "shop")).state == "Fine"


async def test_a_reported_finding_replaces_the_failing_condition() -> None:
    cluster, status = Cluster(), {"conditions": [{"type": "Available", "status": "False"}]}
    cluster.add(document("apiregistration.k8s.io/v1", "APIService", "v1.x.io", namespace="") | {"status": status})
    own = await cluster.why("apiservice", "v1.x.io")
    reported = Finding(reasons.EXTENSION_UNAVAILABLE, "It is not served.", Next("Repair it"), own.object)
    explanation = with_reported(own, [reported])
    assert (explanation.finding, explanation.others) == (reported, ())


def test_a_long_message_is_cut_between_words() -> None:
    assert sentence("no endpoints available", 16) == "no endpoints…"


async def test_a_deletion_is_counted_from_its_request_and_not_from_the_end_of_its_grace_period() -> None:
    cluster = Cluster()
    ends = rfc3339(cluster.now + timedelta(seconds=45))
    cluster.add(document("v1", "Pod", "p", deletionTimestamp=ends, deletionGracePeriodSeconds=60))
    assert (await cluster.why("pods", "p")).chain[0].says == "has been terminating for 15 s"
