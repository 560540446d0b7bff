"""What the fields of FlowSchemas and PriorityLevelConfigurations do."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from kybern.api.kinds.flowcontrol import FLOW_SCHEMAS
from kybern.api.metadata import encode
from kybern.api.resources import NODES
from kybern.document import Document
from master.apiserver.flowcontrol.classifier import FlowClassifier
from master.apiserver.flowcontrol.fair_queuing import SEATS, levels_of
from master.apiserver.request_info import RequestInfo
from master.storage.entry import Entry
from tests.unit.master.apiserver.flowcontrol.callers import JANE, NODE, OWN, ROBOT, asked

ANYTHING = {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}
PATHS = {"resourceRules": [], "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["*"]}]}
NODES_GROUP = {"subjects": [{"kind": "Group", "group": {"name": "system:nodes"}}]}


def account(namespace: str, name: str) -> Document:
    return {"subjects": [{"kind": "ServiceAccount", "serviceAccount": {"namespace": namespace, "name": name}}]}


def client_of(request: RequestInfo, rule: Document, by: str = "ByUser") -> str:
    """The flow, under a schema `ours` for Jane's requests in the namespace `team`, whose rule is changed by `rule`."""
    subjects = [{"kind": "User", "user": {"name": "jane"}}]
    spec = {
        "matchingPrecedence": 2, "priorityLevelConfiguration": {"name": "catch-all"},
        "distinguisherMethod": {"type": by},
        "rules": [{"subjects": subjects, "resourceRules": [{**ANYTHING, "namespaces": ["team"]}], **rule}],
    }  # fmt: skip
    lookup = Mock()
    classifier = FlowClassifier(lookup)
    changed = dict(call.args for call in lookup.follow.call_args_list)[FLOW_SCHEMAS]
    changed(None, Entry(b"", "", "ours", encode({"metadata": {"name": "ours"}, "spec": spec}), 0))
    return classifier.of(request).client


@pytest.mark.parametrize(
    ("rule", "matching", "other"),
    [
        ({}, asked(JANE), asked(JANE, resource=NODES, namespace="")),
        ({"resourceRules": [{**ANYTHING, "clusterScope": True}]}, asked(JANE, "get", NODES, ""), asked(JANE)),
        (PATHS, RequestInfo("GET", JANE), RequestInfo("POST", JANE)),
        (NODES_GROUP, asked(NODE), asked(JANE)),
        (account("team", "*"), asked(ROBOT), asked(OWN)),
        (account("kube-system", "dns"), asked(OWN), asked(ROBOT)),
    ],
)
def test_which_requests_a_rule_matches(rule: Document, matching: RequestInfo, other: RequestInfo) -> None:
    assert client_of(matching, rule) == f"ours/{matching.user.name}"
    assert not client_of(other, rule).startswith("ours/")


def test_flows_can_be_told_apart_by_namespace() -> None:
    assert client_of(asked(JANE), {}, "ByNamespace") == "ours/team"


def test_seats_lending_and_queue_lengths() -> None:
    limited = {
        "nominalConcurrencyShares": 1, "lendablePercent": 50, "borrowingLimitPercent": 100,
        "limitResponse": {"type": "Queue", "queuing": {"handSize": 2, "queueLengthLimit": 7}},
    }  # fmt: skip
    exempt = {"nominalConcurrencyShares": 1, "lendablePercent": 25}
    a, b = levels_of({"a": {"type": "Limited", "limited": limited}, "b": {"type": "Exempt", "exempt": exempt}}).values()
    assert (a.seats, a.lendable, a.max_seats, a.max_queue_length) == (SEATS // 2, SEATS // 4, SEATS, 14)
    assert (b.exempt, b.lendable) == (True, SEATS // 8)
