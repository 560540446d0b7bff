"""Findings that have one cause become one."""

import pytest

from kybern import reasons
from kybern.findings import Finding, Next, Ref, Severity
from master.health.nodes import folded

WEB, STEP = Ref("Deployment", "web", "shop"), Next("Look")
KILLED = Finding(reasons.OUT_OF_MEMORY, "It was killed.", STEP, WEB)
PRESSURE = Finding(reasons.NODE_PRESSURE, "It has no memory.", STEP, Ref("Node", "n1"))


def evicted(resource):
    return Finding(reasons.EVICTED, "It was evicted.", STEP, WEB, severity=Severity.WARNING, details=(resource,))


@pytest.mark.parametrize(
    ("found", "left"),
    [
        ([evicted("memory")], ["Warning OutOfMemory"]),
        ([evicted("memory"), KILLED], ["Critical OutOfMemory"]),
        ([evicted("memory"), PRESSURE], ["Critical NodePressure"]),
        ([evicted("ephemeral-storage"), KILLED], ["Critical OutOfMemory", "Warning Evicted"]),
    ],
)
def test_a_pod_that_outgrows_its_node_has_one_finding_whoever_ends_it(found, left):
    assert [f"{finding.severity} {finding.reason}" for finding in folded(found, [], {}, {})] == left


def test_daemons_that_wait_for_the_same_confirmation_have_one_finding():
    causes = {"n1": "It keeps 10.", "n2": "It keeps 10.", "n3": "It keeps 7."}
    found = [Finding(reasons.RETENTION_UNCONFIRMED, cause, STEP, Ref("Node", name)) for name, cause in causes.items()]
    assert sorted(finding.cause for finding in folded(found, [], {}, {})) == ["It keeps 10.", "It keeps 7."]


def test_a_proxy_that_is_known_to_be_down_stands_for_the_requests_that_it_does_not_answer():
    silent, down = reasons.INGRESS_PROXY_SILENT, reasons.INGRESS_PROXY_DOWN
    on_nodes = [(silent, "n1"), (down, "n1"), (silent, "n2")]
    found = [Finding(reason, "No.", STEP, Ref("Node", name)) for reason, name in on_nodes]
    assert [(f.reason, f.object and f.object.name) for f in folded(found, [], {}, {})] == on_nodes[1:]
