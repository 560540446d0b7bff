"""Finds the containers of a workload: those in its pods' statuses, and those whose logs the nodes have kept.

It reads with the server's own rights. The caller has checked that the user may read the namespace's logs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any

import msgspec

from kybern.api import offload, resources
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.apps import DAEMON_SETS, DEPLOYMENTS, STATEFUL_SETS
from kybern.api.kinds.batch import JOBS
from kybern.api.resources import Resource
from kybern.api.types import Object, Pod, decode
from kybern.api.types.base import OwnerReference
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.sites import Site
from master.apiserver.registry.pod_location import agent_address
from master.auth.users import APISERVER
from master.interface import Handlers, ListOptions, PodLocation, Target
from master.rest.streaming.node_client import NodeAgents

# How many nodes one request asks for the logs of deleted pods, and how many of them at once.
MAX_NODES = 500
_MAX_PARALLEL_NODES = 16
_NODE_TIMEOUT = 8.0
# From a pod to an operator's resource: ReplicaSet, Deployment, and two more.
_MAX_OWNERS = 4
# A CronJob's runs are named after the minute since 1970.
_MINUTE_DIGITS = 8


@dataclass(frozen=True, slots=True)
class Source:
    """One run of a container, or one node's access log."""

    node: str
    pod: str
    pod_uid: str
    container: str
    container_id: str
    started: datetime | None = None
    running: bool = False
    # Whether there is a later run.
    previous: bool = False
    failed: bool = False
    # From when on its log is kept, if its beginning is not.
    cut_at: datetime | None = None
    # How many runs there were before it, if the pod's status names it.
    attempt: int = 0
    # Set if this is no container, but the node's access log of a site.
    site: Site | None = None

    @property
    def slot(self) -> tuple[str, str]:
        """What all runs of one container have in common."""
        return self.pod_uid, self.container


def sources_of(pod: Pod) -> Iterator[Source]:
    """The runs that a pod's status names. Pure."""
    status = pod.status
    for one in (*status.init_container_statuses, *status.container_statuses, *status.ephemeral_container_statuses):
        where = pod.spec.node_name, pod.name, pod.uid_on_node, one.name
        before, now = one.last_state.terminated, one.state.running or one.state.terminated
        if before is not None and before.container_id not in ("", one.container_id):
            # While a container waits for its restart, its last run is the latest.
            earlier = Source(*where, _bare(before.container_id), before.started_at, attempt=one.restart_count - 1)
            yield replace(earlier, previous=now is not None)
        if one.container_id and (run := now or before) is not None:
            latest = Source(*where, _bare(one.container_id), run.started_at, attempt=one.restart_count)
            yield replace(latest, running=one.state.running is not None)


def _bare(container_id: str) -> str:
    return container_id.rpartition("://")[2]


def presumed_controller(owner: OwnerReference) -> OwnerReference | None:
    """Who made a ReplicaSet or Job that is gone, going by the names that their controllers give. Pure."""
    name, _, suffix = owner.name.rpartition("-")
    if owner.kind == "ReplicaSet":
        return OwnerReference(owner.api_version, "Deployment", name)
    if owner.kind == "Job" and suffix.isdecimal() and len(suffix) == _MINUTE_DIGITS:
        return OwnerReference(owner.api_version, "CronJob", name)
    return None


class Workload:
    """A pod, or whatever controls pods, by its name: it need not exist any more."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents, resource: Resource, namespace: str, name: str) -> None:
        self._handlers = handlers
        self._nodes = nodes
        self.resource = resource
        self.namespace = namespace
        self.name = name
        self._controllers: dict[OwnerReference, OwnerReference | None] = {}

    def __str__(self) -> str:
        return f"{self.resource.kind.lower()}/{self.name}"

    async def document(self) -> Mapping[str, Any] | None:
        """The object; None if there is none."""
        data = await self._get(self.resource, self.namespace, self.name, cached=False)
        return None if data is None else msgspec.json.decode(data)

    async def namesake(self) -> str:
        """A workload of another kind with this name, as `statefulset/db`; empty if there is none."""
        # The right to one pod's log does not cover the names of workloads.
        for resource in (DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS) if self.resource != resources.PODS else ():
            if await self._get(resource, self.namespace, self.name, cached=False) is not None:
                return f"{resource.kind.lower()}/{self.name}"
        return ""

    async def includes(self, pod: str, owner: OwnerReference | None) -> bool:
        """Whether a pod with this controller belongs to it."""
        if self.resource == resources.PODS:
            return pod == self.name
        for _ in range(_MAX_OWNERS):
            if owner is None:
                break
            group = owner.api_version.rpartition("/")[0]
            if (group, owner.kind, owner.name) == (self.resource.group, self.resource.kind, self.name):
                return True
            if owner not in self._controllers:
                self._controllers[owner] = await self._controller_of(owner)
            owner = self._controllers[owner]
        return False

    async def locate(self, node: str) -> PodLocation:
        """Where a node's agent is.

        Raises:
            StatusError: when the node is deleted, or has no address.
        """
        data = await self._handlers.get(APISERVER, Target(resources.NODES, "", node), resource_version="0")
        return PodLocation(node, agent_address(msgspec.json.decode(data)), "", "")

    async def kept(
        self, since: datetime, node: str = "", max_nodes: int = MAX_NODES
    ) -> tuple[list[Source], dict[str, str]]:
        """Its containers that have ended after a time, also removed ones; and, by node, why some may be missing."""
        namespace = await self._get(resources.NAMESPACES, "", self.namespace, cached=False)
        if namespace is None:
            return [], {}
        request = pb.KeptLogsRequest(namespace=self.namespace, namespace_uid=decode(namespace, Object).uid)
        request.since.FromDatetime(since)
        listed = (await self._handlers.list(APISERVER, Target(resources.NODES, "", node), ListOptions())).items
        sources: list[Source] = []
        gaps: dict[str, str] = {}
        if len(listed) > max_nodes:
            gaps[""] = f"only {max_nodes} of {len(listed)} nodes were asked for the logs of deleted pods"
        remaining = iter(listed[:max_nodes])

        async def work() -> None:
            for data in remaining:
                document = msgspec.json.decode(data)
                if gap := await self._ask(document, request, sources):
                    name = document["metadata"]["name"]
                    gaps[name] = f"node {name} {gap}"

        async with asyncio.TaskGroup() as tasks:
            for _ in range(_MAX_PARALLEL_NODES):
                tasks.create_task(work())
        return sources, gaps

    async def _ask(self, node: Mapping[str, Any], request: pb.KeptLogsRequest, sources: list[Source]) -> str:
        """Add what a node has kept; returns what is wrong with the node, if anything."""
        name, conditions = node["metadata"]["name"], (node.get("status") or {}).get("conditions") or ()
        if any((c.get("type"), c.get("status")) == ("Ready", "Unknown") for c in conditions):
            return "is down, so the logs of its deleted pods are missing"
        try:
            location = PodLocation(name, agent_address(node), "", "")
            async with asyncio.timeout(_NODE_TIMEOUT), self._nodes.stub(location) as stub:
                response = await stub.KeptLogs(request)
            for log in response.logs:
                await offload.next_item()
                ref, owner = log.container, log.owner
                controller = OwnerReference(owner.api_version, owner.kind, owner.name, owner.uid)
                if await self.includes(ref.pod, controller if owner.kind else None):
                    where, started = (name, ref.pod, ref.pod_uid, ref.container), log.started.ToDatetime(tzinfo=UTC)
                    cut_at = log.cut_at.ToDatetime(tzinfo=UTC) if log.HasField("cut_at") else None
                    sources.append(Source(*where, log.container_id, started, failed=log.exit_code != 0, cut_at=cut_at))
        except (StatusError, TimeoutError) as error:
            return f"does not answer, so the logs of its deleted pods are missing ({str(error) or 'timeout'})"
        if response.disabled:
            return "is set to keep no logs of deleted pods"
        return "has more logs of this namespace than it lists, so the oldest are missing" if response.more else ""

    async def _controller_of(self, owner: OwnerReference) -> OwnerReference | None:
        resource = self._handlers.registry.by_kind(owner.api_version, owner.kind)
        if resource is None or not resource.namespaced or "watch" not in resource.verbs:
            return None
        data = await self._get(resource, self.namespace, owner.name, cached=True)
        found = None if data is None else decode(data, Object)
        if found is not None and owner.uid in ("", found.uid):
            return found.controller
        return presumed_controller(owner)

    async def _get(self, resource: Resource, namespace: str, name: str, *, cached: bool) -> bytes | None:
        try:
            target = Target(resource, namespace, name)
            return await self._handlers.get(APISERVER, target, resource_version="0" if cached else "")
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            return None
