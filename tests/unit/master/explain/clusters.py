"""A cluster to explain things in: objects in memory, logs by pod, and a moment."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any

from kybern.api.errors import StatusError, forbidden
from kybern.api.resources import BUILT_IN, Registry, Resource
from kybern.client.fake import FakeClient
from kybern.client.interface import ListResult
from kybern.clock import SystemClock
from kybern.connections import Evidence, PortState, PortStates
from kybern.explain.kind_names import find_kind
from kybern.explain.model import Explanation
from master.explain.cluster_state import Connections, Ports, Published, Tail
from master.explain.fetch import fetch_and_explain

# Objects of a cluster with everything of tests/lab/cluster/failures.yaml, as they were a minute later.
RECORDED = Path(__file__).with_name("recorded.jsonl")
THEN = datetime.fromisoformat("2026-12-21T07:50:50Z")


class Cluster(FakeClient):
    """Objects, and one user. `hidden` are plurals that the user may not read."""

    def __init__(self, now: datetime = THEN) -> None:
        super().__init__(SystemClock())
        self.now = now
        self.registry = Registry(BUILT_IN)
        self.logs: dict[str, Sequence[str]] = {}
        self.hidden: set[str] = set()
        # The ports that every pod listens on, and whether others can reach them.
        self.heard: dict[int, bool] = {8080: True}
        # What the nodes find when they connect to any Service, by whether their proxies do.
        self.evidence = {True: Evidence(), False: Evidence()}
        # What the nodes would say about ports, if they were asked about them.
        self.port_states: list[PortState] = []

    def add(self, document: Mapping[str, Any]) -> None:
        resource = self.registry.by_kind(document["apiVersion"], document["kind"])
        assert resource is not None, document["kind"]
        self.put(resource, document)

    async def get(self, resource: Resource, name: str, namespace: str = "", *, subresource: str = "") -> bytes:
        self._check(resource)
        return await super().get(resource, name, namespace, subresource=subresource)

    async def list(self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "") -> ListResult:
        self._check(resource)
        return await super().list(resource, namespace, labels=labels, fields=fields)

    async def tail(self, question: Tail) -> Sequence[str]:
        if "pods/log" in self.hidden:
            raise forbidden("pods", "", question.pod, "no")
        matching_logs = [lines for name, lines in self.logs.items() if question.pod.startswith(name)]
        if not matching_logs:
            raise StatusError(502, "InternalError", "the agent does not answer")
        return matching_logs[0]

    async def ports(self, question: Ports) -> Mapping[int, bool]:
        return self.heard

    async def connections(self, question: Connections) -> Evidence:
        return self.evidence[question.as_proxy]

    async def published(self, question: Published) -> PortStates:
        asked = {(port.protocol, port.port) for port in question.ports}
        states = (state for state in self.port_states if question.node in ("", state.node))
        return PortStates(tuple(state for state in states if (state.protocol, state.port) in asked))

    async def why(self, kind: str, name: str, namespace: str = "default") -> Explanation:
        resource = find_kind(kind, self.registry)
        scope = namespace if resource.namespaced else ""
        return await fetch_and_explain(self, self, self.registry, resource, scope, name, self.now)

    def _check(self, resource: Resource) -> None:
        if resource.plural in self.hidden:
            raise forbidden(resource.plural, resource.group, "", "no")


def recorded() -> Cluster:
    """The recorded cluster."""
    cluster = Cluster()
    for line in RECORDED.read_text().splitlines():
        cluster.add(json.loads(line))
    own = {"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": "kybern"}}
    cluster.add(own)
    return cluster
