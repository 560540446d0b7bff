"""Asks nodes for the health checks, with the API server's own rights."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from kybern import reasons
from kybern.api import errors, resources
from kybern.connections import Evidence
from kybern.document import Document
from kybern.findings import Ref
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.sites import API_VERSIONS
from master.auth.users import APISERVER
from master.explain.cluster_state import Connections, Ports
from master.interface import Handlers, Target
from master.rest.explain.connections import gather_evidence
from master.rest.explain.why import ExplainHandler, UserNodes
from master.rest.streaming.node_client import NodeAgents


class _Configz(msgspec.Struct):
    cluster: Document


class OwnAgents:
    """Implements `master.health.agents.Agents`."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents, explain: ExplainHandler) -> None:
        self._handlers = handlers
        self._nodes = nodes
        self._explain = explain

    async def ports(self, question: Ports) -> Mapping[int, bool]:
        """The ports that a pod listens on."""
        return await UserNodes(self._handlers, self._nodes, APISERVER).ports(question)

    async def connections(self, question: Connections, sample: int | None = None) -> Evidence:
        """What the nodes find when they connect to a Service's endpoints."""
        return await gather_evidence(self._handlers, self._nodes, question, sample)

    async def settings(self, node: str) -> Document:
        """The settings in force on a node, at its address or through a tunnel."""
        backend = await self._handlers.reach(APISERVER, Target(resources.NODES, "", node, "proxy"), verb="get")
        if backend.location is None:
            raise errors.unavailable(f"node {node} has no agent")
        async with self._nodes.stub(backend.location) as stub:
            page = b"".join([piece.data async for piece in stub.Page(pb.PageRequest(path="configz"))])
        try:
            return msgspec.json.decode(page, type=_Configz).cluster
        except msgspec.DecodeError as error:
            raise errors.internal(f"the settings of node {node} cannot be read") from error

    async def output(self, namespace: str, pod: str) -> Sequence[str]:
        """The lines that `kybern why` shows for a pod."""
        finding = (await self._explain.why(APISERVER, (resources.PODS, namespace, pod))).finding
        return finding.lines if finding is not None else ()

    async def site_output(self, site: Ref) -> Sequence[str]:
        """The lines that `kybern why` shows for a failing site."""
        resource = self._handlers.registry.by_kind(API_VERSIONS.get(site.kind, ""), site.kind)
        if resource is None:
            return ()
        answer = await self._explain.why(APISERVER, (resource, site.namespace, site.name))
        found = (f for f in (answer.finding, *answer.others) if f is not None and f.reason == reasons.SITE_FAILING)
        return next((finding.lines for finding in found), ())
