"""A served cluster whose findings a test reads, and workloads that cause some."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping
from typing import Any

from kybern.api import resources
from kybern.api.kinds.rbac import ROLE_BINDINGS
from kybern.api.records.nodes import node_findings
from kybern.connections import Evidence, PortStates
from kybern.explain.control_plane import ControlPlane, MasterReport
from kybern.explain.model import Explanation
from kybern.findings import Finding, Ref
from master.apiserver.local_client import LocalClient
from master.auth import users
from master.explain.cluster_state import Connections, Ports, Published, Tail
from master.explain.fetch import fetch_and_explain
from master.health.monitor import HealthMonitor
from master.interface import User
from tests.integration.control.served import ServedWorld, serving
from tests.unit.master.cluster import NAMESPACE, deployment

WEB = Ref("Deployment", "web", NAMESPACE)
NO_IMAGE = {"reason": "ErrImagePull", "message": "manifest unknown"}
NO_SECRET = {"reason": "CreateContainerConfigError", "message": 'secret "login" not found'}
TENANT = User("anna", ("system:authenticated",))


class Checked:
    """A cluster with its monitor; it also stands in for the nodes' agents."""

    def __init__(self, world: ServedWorld) -> None:
        self.world, self.client = world, world.client
        self.plane = ControlPlane({"m1": MasterReport("m1", True)}, {}, leader="m1")
        self.node_settings: dict[str, Any] = {}
        # What the nodes find when they connect to a Service, and how many were asked each time; None for all.
        self.evidence = Evidence()
        self.of_samples: Evidence | None = None
        self.asked: list[int | None] = []
        self.monitor = HealthMonitor(world.server, self._gather)
        self.monitor.agents = self

    async def _gather(self) -> ControlPlane:
        return self.plane

    async def ports(self, question: Ports) -> Mapping[int, bool]:
        return {8080: True}

    async def connections(self, question: Connections, sample: int | None = None) -> Evidence:
        self.asked.append(sample)
        return (sample and self.of_samples) or self.evidence

    async def published(self, question: Published) -> PortStates:
        return PortStates()

    async def tail(self, question: Tail) -> list[str]:
        return ["a secret"]

    async def settings(self, node: str) -> dict[str, Any]:
        return self.node_settings

    async def output(self, namespace: str, pod: str) -> list[str]:
        return [f"the log of {pod}"]

    async def site_output(self, site: Ref) -> list[str]:
        return [f"the log behind {site}"]

    async def found(self) -> list[str]:
        return [f"{finding.reason} {finding.object}" for finding in await self.monitor.findings()]

    async def watch(self, seconds: int) -> set[tuple[str, ...]]:
        """All that is found meanwhile."""
        seen = set()
        for _ in range(seconds // 4):
            await asyncio.sleep(4)
            seen.add(tuple(await self.found()))
        return seen

    async def why(self, resource: resources.Resource, name: str, user: User = users.APISERVER) -> Explanation:
        server, namespace = self.world.server, NAMESPACE if resource.namespaced else ""
        client, now = LocalClient(server.handlers, user), self.world.clock.now()
        subject = (resource, namespace, name, now)
        explanation = await fetch_and_explain(client, self, server.registry, *subject, requests=self.monitor.requests)  # type: ignore[arg-type]
        return await self.monitor.completed(explanation, user)

    async def deploy(self, name: str = "web", replicas: int = 3, image: str = "v1", namespace: str = NAMESPACE) -> None:
        document = deployment(name, replicas, image)
        document["metadata"]["namespace"] = namespace
        await self.client.create(resources.DEPLOYMENTS, document, namespace)

    async def publish(self, node: str, *findings: Finding) -> None:
        annotations = {node_findings.ANNOTATION: node_findings.encode(findings)}
        await self.client.patch(resources.NODES, node, {"metadata": {"annotations": annotations}})

    async def let_tenant_view(self) -> None:
        role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"}
        binding = {"metadata": {"name": "anna"}, "roleRef": role, "subjects": [{"kind": "User", "name": "anna"}]}
        await self.client.create(ROLE_BINDINGS, binding, NAMESPACE)


@contextlib.asynccontextmanager
async def checked() -> AsyncIterator[Checked]:
    async with serving() as world, world.reign("m1"):
        world.agents.waits |= {"absent": NO_IMAGE, "locked": NO_SECRET}
        yield Checked(world)


def job_spec(image: str) -> dict[str, Any]:
    pod = {"restartPolicy": "Never", "containers": [{"name": "c", "image": image}]}
    return {"backoffLimit": 1, "template": {"spec": pod}}


def service(name: str, app: str, port: int = 8080) -> dict[str, Any]:
    return {"metadata": {"name": name}, "spec": {"selector": {"app": app}, "ports": [{"port": port}]}}


async def editor(cluster: Checked, namespace: str) -> LocalClient:
    """The client of a user who has the role `edit` in one namespace."""
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"}
    binding = {"metadata": {"name": "edit"}, "roleRef": role, "subjects": [{"kind": "User", "name": TENANT.name}]}
    await cluster.client.create(ROLE_BINDINGS, binding, namespace)
    await asyncio.sleep(2)
    return LocalClient(cluster.world.server.handlers, TENANT)
