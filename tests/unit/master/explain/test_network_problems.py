"""`kybern why` shows what nodes leave out of their packet filter."""

from datetime import timedelta

import pytest

from kybern.api.types.network import FAULT_OF_NODE, RULES_APPLIED, RULES_REFUSED
from kybern.clock import rfc3339
from kybern.config.models import Cluster as ClusterSettings
from kybern.explain.model import State
from master.apiserver.bootstrap.controller import dns_service
from tests.unit.master.explain.clusters import THEN, Cluster


@pytest.mark.parametrize(
    ("events", "shown"),
    [
        ([("n1", RULES_REFUSED, 1)], True),
        ([("n1", RULES_REFUSED, 1), ("n2", RULES_APPLIED, 1)], True),
        ([("n1", RULES_REFUSED, 1), ("n1", RULES_APPLIED, 1)], False),
        ([("n1", RULES_REFUSED, 30)], False),
    ],
    ids=["refused", "applied on another node", "applied since", "not repeated"],
)
async def test_refused_rules_are_shown_while_they_last(events, shown):
    cluster = Cluster()
    metadata = {"name": "p", "namespace": "default", "uid": "u"}
    cluster.add({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata})
    for number, (node, reason, minutes) in enumerate(events):
        event = {"involvedObject": {"uid": "u"}, "reason": reason, "message": "it allows nothing"}
        event |= {"reportingInstance": node, "lastTimestamp": rfc3339(THEN - timedelta(minutes=minutes))}
        named = {"name": f"e{number}", "namespace": "default"}
        cluster.add({"apiVersion": "v1", "kind": "Event", "metadata": named, **event})
    answer = await cluster.why("networkpolicy", "p")
    assert answer.state is (State.BROKEN if shown else State.FINE)
    assert (answer.finding is not None and "n1 reports: it allows nothing" in answer.finding.cause) is shown


@pytest.mark.parametrize(
    ("annotations", "command"), [({}, "edit networkpolicy/p"), ({FAULT_OF_NODE: "true"}, "journalctl -u kybern-node")]
)
async def test_the_advice_goes_to_whoever_has_the_fault(annotations, command):
    cluster = Cluster()
    metadata = {"name": "p", "namespace": "default", "uid": "u"}
    cluster.add({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata})
    event = {"involvedObject": {"uid": "u"}, "reason": RULES_REFUSED, "lastTimestamp": rfc3339(THEN)}
    named = {"name": "e", "namespace": "default", "annotations": annotations}
    cluster.add({"apiVersion": "v1", "kind": "Event", "metadata": named, "reportingInstance": "n1", **event})
    finding = (await cluster.why("networkpolicy", "p")).finding
    assert finding is not None
    assert command in finding.next.command


async def test_the_cluster_s_own_dns_service_needs_no_endpoints():
    cluster = Cluster()
    document = dns_service(ClusterSettings())
    document["metadata"]["namespace"] = "kube-system"
    cluster.add({"apiVersion": "v1", "kind": "Service", **document})
    assert (await cluster.why("service", "kube-dns", "kube-system")).finding is None
