"""Where a pod may go, by the words of the documentation and node by node: nothing of it is the scheduler's.

Works on documents, and knows nothing of arrays, caches or groups of equal pods.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from kybern.document import Document

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


@dataclass
class Books:
    """Nodes, and the pods that are on them."""

    nodes: dict[str, Document] = field(default_factory=dict)
    pods: dict[str, tuple[Document, str]] = field(default_factory=dict)

    def on(self, node: str) -> list[Document]:
        return [pod for pod, at in self.pods.values() if at == node]

    def trouble(self, pod: Document, node: Document) -> str:
        """Why a pod may not go to a node; empty when it may."""
        for rule in (_resources, _ports, _taints, _selector, _apart, _together, _spread):
            if not rule(self, pod, node):
                return rule.__name__.strip("_")
        return ""

    def possible(self, pod: Document) -> set[str]:
        return {name for name, node in self.nodes.items() if not self.trouble(pod, node)}


def _amount(text: str) -> int:
    if text.endswith("m"):
        return int(text[:-1])
    for unit, factor in (("Gi", 2**30), ("Mi", 2**20)):
        if text.endswith(unit):
            return 1000 * int(text[:-2]) * factor
    return 1000 * int(text)


def _asks(pod: Document, resource: str) -> int:
    return sum(
        _amount(c.get("resources", {}).get("requests", {}).get(resource, "0")) for c in pod["spec"]["containers"]
    )


def _resources(books: Books, pod: Document, node: Document) -> bool:
    node_pods = books.on(node["metadata"]["name"])
    have = node["status"]["allocatable"]
    if len(node_pods) + 1 > int(have["pods"]):
        return False
    return all(
        not _asks(pod, r) or sum(_asks(p, r) for p in (*node_pods, pod)) <= _amount(have.get(r, "0"))
        for r in ("cpu", "memory", "example.com/thing")
    )


def _taken(pod: Document) -> set[tuple[str, int]]:
    ports = (p for c in pod["spec"]["containers"] for p in c.get("ports", ()))
    return {(p.get("protocol", "TCP"), p["hostPort"]) for p in ports if p.get("hostPort")}


def _ports(books: Books, pod: Document, node: Document) -> bool:
    return not any(_taken(pod) & _taken(p) for p in books.on(node["metadata"]["name"]))


def _tolerates(pod: Document, taint: Document) -> bool:
    return any(
        t.get("key", taint["key"]) == taint["key"]
        and t.get("effect", taint["effect"]) == taint["effect"]
        and (t.get("operator") == "Exists" or t.get("value", "") == taint.get("value", ""))
        for t in pod["spec"].get("tolerations", ())
    )


def _taints(_: Books, pod: Document, node: Document) -> bool:
    taints = node["spec"].get("taints", ())
    return all(t["effect"] == "PreferNoSchedule" or _tolerates(pod, t) for t in taints)


def _selector(_: Books, pod: Document, node: Document) -> bool:
    return bool(pod["spec"].get("nodeSelector", {}).items() <= node["metadata"]["labels"].items())


def _means(term: Mapping[str, Any], pod: Document) -> bool:
    match_labels: dict[str, str] = term["labelSelector"]["matchLabels"]
    return bool(match_labels.items() <= pod["metadata"]["labels"].items())


def _terms(pod: Document, kind: str) -> Iterable[Mapping[str, Any]]:
    terms: Iterable[Mapping[str, Any]] = pod["spec"].get("affinity", {}).get(kind, {}).get(REQUIRED, ())
    return terms


def _beside(books: Books, node: Document, key: str) -> list[Document]:
    """The pods in the node's domain."""
    domain = node["metadata"]["labels"].get(key)
    if domain is None:
        return []
    return [p for p, at in books.pods.values() if books.nodes[at]["metadata"]["labels"].get(key) == domain]


def _apart(books: Books, pod: Document, node: Document) -> bool:
    for term in _terms(pod, "podAntiAffinity"):
        if any(_means(term, p) for p in _beside(books, node, term["topologyKey"])):
            return False
    keys = {t["topologyKey"] for p, _ in books.pods.values() for t in _terms(p, "podAntiAffinity")}
    return not any(
        t["topologyKey"] == key and _means(t, pod)
        for key in keys
        for p in _beside(books, node, key)
        for t in _terms(p, "podAntiAffinity")
    )


def _together(books: Books, pod: Document, node: Document) -> bool:
    terms = list(_terms(pod, "podAffinity"))
    alone = not any(_means(t, p) for t in terms for p, _ in books.pods.values())
    for term in terms:
        if term["topologyKey"] not in node["metadata"]["labels"]:
            return False
        near = any(_means(term, p) for p in _beside(books, node, term["topologyKey"]))
        if not near and not (alone and all(_means(t, pod) for t in terms)):
            return False
    return True


def _spread(books: Books, pod: Document, node: Document) -> bool:
    constraints = [
        c for c in pod["spec"].get("topologySpreadConstraints", ()) if c["whenUnsatisfiable"] == "DoNotSchedule"
    ]
    keys = {c["topologyKey"] for c in constraints}
    if not keys <= node["metadata"]["labels"].keys():
        return False
    for constraint in constraints:
        key = constraint["topologyKey"]
        counts: dict[str, int] = {}
        for other in books.nodes.values():
            honored = constraint.get("nodeTaintsPolicy") != "Honor" or _taints(books, pod, other)
            if keys <= other["metadata"]["labels"].keys() and _selector(books, pod, other) and honored:
                here = sum(
                    _means(constraint, p) and "deletionTimestamp" not in p["metadata"]
                    for p in books.on(other["metadata"]["name"])
                )
                domain = other["metadata"]["labels"][key]
                counts[domain] = counts.get(domain, 0) + here
        least = min(counts.values(), default=0) if len(counts) >= constraint.get("minDomains", 1) else 0
        own = counts.get(node["metadata"]["labels"][key], 0) + _means(constraint, pod)
        if own - least > constraint["maxSkew"]:
            return False
    return True
