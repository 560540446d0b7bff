"""Connects every pod to every port of every other one, and compares the outcome with the NetworkPolicies."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_address, ip_network

from kybern.api import selectors
from kybern.document import Document
from tests.lab.cluster.clusters import Cluster
from tests.manifests.files import namespace_of, title
from tests.manifests.running import inside


@dataclass
class Policies:
    """Decides from the documents as their authors wrote them, without the node's compiler."""

    documents: Sequence[Document]
    namespaces: Mapping[str, Document]

    def allow(self, client: Document, server: Document, port: Document) -> bool:
        return self._side("Egress", "to", client, server, port) and self._side("Ingress", "from", server, client, port)

    def _side(self, direction: str, peers: str, own: Document, other: Document, port: Document) -> bool:
        specs = [d["spec"] for d in self.documents if namespace_of(d) == namespace_of(own)]
        isolating = [
            spec
            for spec in specs
            if direction in spec.get("policyTypes", ["Ingress", "Egress"] if spec.get("egress") else ["Ingress"])
            and _selects(spec.get("podSelector"), own)
        ]
        return not isolating or any(
            (not rule.get(peers) or any(self._is(peer, other, namespace_of(own)) for peer in rule[peers]))
            and any(_covers(entry, port) for entry in rule.get("ports") or [{}])
            for spec in isolating
            for rule in spec.get(direction.lower()) or ()
        )

    def _is(self, peer: Document, pod: Document, home: str) -> bool:
        if block := peer.get("ipBlock"):
            within = [
                ip_address(pod["status"]["podIP"]) in ip_network(n) for n in (block["cidr"], *block.get("except", ()))
            ]
            return within[0] and not any(within[1:])
        space = namespace_of(pod)
        namespace_matches = (
            _selects(peer["namespaceSelector"], self.namespaces[space])
            if "namespaceSelector" in peer
            else space == home
        )
        return namespace_matches and _selects(peer.get("podSelector"), pod)


def _selects(selector: Document | None, found: Document) -> bool:
    chosen = selectors.from_label_selector(selector)
    return chosen is None or chosen.matches(found["metadata"].get("labels", {}))


def _covers(entry: Document, port: Document) -> bool:
    rule_port = entry.get("port")
    if entry.get("protocol", "TCP") != "TCP":
        return False
    if isinstance(rule_port, int):
        return bool(rule_port <= port["containerPort"] <= entry.get("endPort", rule_port))
    return rule_port in (None, port.get("name"))


def violations(cluster: Cluster, documents: Sequence[Document], pods: Sequence[Document]) -> Iterator[str]:
    policies = Policies(documents, {n["metadata"]["name"]: n for n in cluster.get("namespaces")["items"]})
    pods = [pod for pod in pods if not pod["spec"].get("hostNetwork")]
    outcomes: list[bool] = []
    for client in pods:
        allowed = {
            f"{server['status']['podIP']}:{port['containerPort']}": policies.allow(client, server, port)
            for server in pods
            for container in server["spec"]["containers"]
            for port in container.get("ports", ())
            if server is not client and port["protocol"] == "TCP"
        }
        tries = [
            f"(nc -w {30 if passes else 1} {to.replace(':', ' ')} -e true && echo {to}) &"
            for to, passes in allowed.items()
        ]
        reached = inside(cluster, client, " ".join([*tries, "wait"])).split()
        outcomes += allowed.values()
        for to, passes in allowed.items():
            if passes != (to in reached):
                yield f"{title(client)} {'cannot reach' if passes else 'reaches'} {to}, against the policies"
    print(f"connections tried: {outcomes.count(True)} allowed, {outcomes.count(False)} forbidden")
