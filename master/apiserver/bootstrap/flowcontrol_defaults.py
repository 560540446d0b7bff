"""The default FlowSchemas and PriorityLevelConfigurations.

They match Kubernetes' defaults. Changes by users are preserved.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kybern.api.kinds.flowcontrol import FLOW_SCHEMAS, PRIORITY_LEVELS
from kybern.api.resources import Resource
from kybern.document import Document

# Concurrency shares, lendable percent, queues, hand size and queue length.
_LEVELS: Mapping[str, tuple[int, int, int, int, int]] = {
    "leader-election": (10, 0, 16, 4, 50),
    "node-high": (40, 25, 64, 6, 50),
    "system": (30, 33, 64, 6, 50),
    "workload-high": (40, 50, 128, 6, 50),
    "workload-low": (100, 90, 128, 6, 50),
    "global-default": (20, 50, 128, 6, 50),
}
_EVERYTHING: Document = {
    "resourceRules": [
        {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": True}
    ],
    "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
}
_ELECTION = ("get", "create", "update")


def levels() -> Iterator[Document]:
    """The priority levels."""
    yield {"metadata": {"name": "exempt"}, "spec": {"type": "Exempt"}}
    # Only matches requests that no other schema does.
    refusing = {"nominalConcurrencyShares": 5, "lendablePercent": 0, "limitResponse": {"type": "Reject"}}
    yield {"metadata": {"name": "catch-all"}, "spec": {"type": "Limited", "limited": refusing}}
    for name, (shares, lendable, queues, hand, length) in _LEVELS.items():
        queuing = {"queues": queues, "handSize": hand, "queueLengthLimit": length}
        limited = {
            "nominalConcurrencyShares": shares,
            "lendablePercent": lendable,
            "limitResponse": {"type": "Queue", "queuing": queuing},
        }
        yield {"metadata": {"name": name}, "spec": {"type": "Limited", "limited": limited}}


def schemas() -> Iterator[Document]:
    """The flow schemas."""
    everybody = [_group("system:unauthenticated"), _group("system:authenticated")]
    components = [_user("system:kube-controller-manager"), _user("system:kube-scheduler")]
    own_accounts = _account("kube-system")
    lease = {"verbs": [*_ELECTION], "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "namespaces": ["*"]}
    nodes = {"verbs": ["*"], "apiGroups": [""], "resources": ["nodes", "nodes/status"], "clusterScope": True}
    of_nodes = {**lease, "verbs": ["*"], "namespaces": ["kube-node-lease"]}
    probes = {"verbs": ["get"], "nonResourceURLs": ["/healthz", "/livez", "/readyz"]}
    yield _schema("exempt", "exempt", 1, "", [_group("system:masters")])
    yield _schema("probes", "exempt", 2, "", everybody, {"nonResourceRules": [probes]})
    of_system = [*components, own_accounts]
    yield _schema("system-leader-election", "leader-election", 100, "ByUser", of_system, {"resourceRules": [lease]})
    accounts = [_group("system:serviceaccounts")]
    yield _schema("workload-leader-election", "leader-election", 200, "ByUser", accounts, {"resourceRules": [lease]})
    in_group = [_group("system:nodes")]
    yield _schema("system-node-high", "node-high", 400, "ByUser", in_group, {"resourceRules": [nodes, of_nodes]})
    yield _schema("system-nodes", "system", 500, "ByUser", in_group)
    yield _schema("kube-controller-manager", "workload-high", 800, "ByNamespace", components[:1])
    yield _schema("kube-scheduler", "workload-high", 800, "ByNamespace", components[1:])
    yield _schema("kube-system-service-accounts", "workload-high", 900, "ByNamespace", [own_accounts])
    yield _schema("service-accounts", "workload-low", 9000, "ByUser", accounts)
    yield _schema("global-default", "global-default", 9900, "ByUser", everybody)
    yield _schema("catch-all", "catch-all", 10000, "ByUser", everybody)


def objects() -> list[tuple[Resource, Document]]:
    """All of them with their resource."""
    return [*((PRIORITY_LEVELS, d) for d in levels()), *((FLOW_SCHEMAS, d) for d in schemas())]


def _schema(
    name: str, level: str, precedence: int, by: str, subjects: list[Document], rules: Document = _EVERYTHING
) -> Document:
    spec: Document = {
        "priorityLevelConfiguration": {"name": level},
        "matchingPrecedence": precedence,
        "rules": [{"subjects": subjects, **rules}],
    }
    if by:
        spec["distinguisherMethod"] = {"type": by}
    return {"metadata": {"name": name}, "spec": spec}


def _group(name: str) -> Document:
    return {"kind": "Group", "group": {"name": name}}


def _user(name: str) -> Document:
    return {"kind": "User", "user": {"name": name}}


def _account(namespace: str) -> Document:
    return {"kind": "ServiceAccount", "serviceAccount": {"namespace": namespace, "name": "*"}}
