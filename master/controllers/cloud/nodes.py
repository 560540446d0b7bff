"""Syncs Nodes with their cloud machines, and maintains the cloud's routes to their pods.

Writes spec.providerID, the two cloud taints, topology and instance type labels, and extra addresses. Deletes Nodes
whose machine is gone. Does nothing on bare metal.
"""

from __future__ import annotations

import logging
from typing import Any

from kybern.api import resources, wellknown
from kybern.api.helpers.cloud import AGENT_ADDRESS_TYPES, CLOUD_SHUTDOWN, has_outdated_provider_id
from kybern.api.types import Node
from kybern.api.types.cluster import CLOUD_UNINITIALIZED
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.key import Key
from kybern.pb.v1 import cloud_pb2 as pb
from master.controllers.cloud.provider import CloudProvider, MachineGoneError, provider_of
from master.controllers.nodes import taints

log = logging.getLogger(__name__)

# Polling intervals in seconds, for the machines of unready nodes and for routes.
INTERVAL = 5.0
SWEEP_INTERVAL = 60.0

# The queue key for reconciling all routes.
_ROUTES = Key("", "")
_LABELS = {
    wellknown.LABEL_ZONE: "zone",
    wellknown.LABEL_REGION: "region",
    wellknown.LABEL_INSTANCE_TYPE: "instance_type",
}


class CloudNodeController(Controller):
    """One key is one Node, or the routes of all."""

    name = "cloud-node-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._provider = provider_of(context.cluster, self.events)
        self._nodes = self.watch(kinds.NODES, facts=_facts)
        # The routes this process has requested, by node.
        self._routed: dict[str, object] = {}
        if self._provider is not None:
            self.queue.add(_ROUTES)

    async def reconcile(self, key: Key) -> float | None:
        """Sync one Node with its machine."""
        cloud = self._provider
        if cloud is None:
            return None
        does = await cloud.does()
        if key == _ROUTES:
            return await self._compare_routes(cloud) if does.routes else None
        node = self._nodes.get(key)
        if node is None:
            self._routed.pop(key.name, None)
            if does.routes:
                await cloud.delete_route(key.name)
            return None
        again = await self._follow_machine(cloud, node) if does.machines and not node.deleting else None
        if does.routes and not node.deleting:
            await self._route(cloud, node)
        return again

    async def _follow_machine(self, cloud: CloudProvider, node: Node) -> float | None:
        new = any(taint.key == CLOUD_UNINITIALIZED for taint in node.spec.taints)
        if has_outdated_provider_id(node) or (node.ready and not new and not _is_stopped(node)):
            return None
        try:
            machine = await cloud.machine(node, node.spec.provider_id)
        except MachineGoneError:
            if node.ready:
                # The node is reporting, so it exists; the cloud does not know it yet.
                self.events.record(node, "CloudMachineUnknown", "the cloud does not know this node's machine")
                return INTERVAL
            log.info("node %s: its machine is gone", node.name)
            self.events.record(node, "DeletingNode", f"Deleting node {node.name} because its machine does not exist")
            await self.client.delete(resources.NODES, node.name, uid=node.uid)
            return None
        await self._write(node, machine)
        return None if node.ready else INTERVAL

    async def _write(self, node: Node, machine: pb.GetMachineResponse) -> None:
        """Write the differences, taints last: removing them lets pods in."""
        addresses = {(a.type, a.address) for a in machine.addresses}
        if not addresses <= {(a.type, a.address) for a in node.status.addresses}:
            own = [
                {"type": a.type, "address": a.address} for a in node.status.addresses if a.type in AGENT_ADDRESS_TYPES
            ]
            extra_addresses = [{"type": kind, "address": address} for kind, address in sorted(addresses)]
            patch: dict[str, Any] = {"metadata": {"uid": node.uid}, "status": {"addresses": [*own, *extra_addresses]}}
            await self.client.patch(resources.NODES, node.name, patch, subresource="status")
        labels = {label: value for label, field in _LABELS.items() if (value := getattr(machine, field))}
        kept = [t for t in node.spec.taints if t.key not in (CLOUD_UNINITIALIZED, CLOUD_SHUTDOWN)]
        desired = [taints.document(taint) for taint in kept]
        if machine.stopped and not node.ready:
            desired.append({"key": CLOUD_SHUTDOWN, "effect": "NoSchedule"})
        spec: dict[str, Any] = {"taints": desired or None}
        if not node.spec.provider_id:
            spec["providerID"] = machine.provider_id
        same = labels.items() <= node.metadata.labels.items() and "providerID" not in spec
        if same and {t["key"] for t in desired} == {t.key for t in node.spec.taints}:
            return
        exactly = {"uid": node.uid, "resourceVersion": node.metadata.resource_version}
        if not addresses <= {(a.type, a.address) for a in node.status.addresses}:
            # The status was written just now.
            del exactly["resourceVersion"]
        await self.client.patch(resources.NODES, node.name, {"metadata": {**exactly, "labels": labels}, "spec": spec})

    async def _route(self, cloud: CloudProvider, node: Node) -> None:
        ranges = node.spec.pod_cidrs or ((node.spec.pod_cidr,) if node.spec.pod_cidr else ())
        desired = (node.uid, ranges, node.internal_ip, node.spec.provider_id)
        if not ranges or not node.internal_ip or self._routed.get(node.name) == desired:
            return
        request = pb.EnsureRouteRequest(
            node=node.name, provider_id=node.spec.provider_id, address=node.internal_ip, ranges=ranges
        )
        await cloud.ensure_route(node, request)
        self._routed[node.name] = desired

    async def _compare_routes(self, cloud: CloudProvider) -> float:
        """Catch up on changes missed without a leader: nodes with no route, and routes with no node."""
        present = set(await cloud.routes())
        for name in present - {node.name for node in self._nodes.all()}:
            await cloud.delete_route(name)
        for name in self._routed.keys() - present:
            del self._routed[name]
            self.queue.add(Key("", name))
        return SWEEP_INTERVAL


def _is_stopped(node: Node) -> bool:
    return any(taint.key == CLOUD_SHUTDOWN for taint in node.spec.taints)


def _facts(node: Node) -> object:
    keys = frozenset(taint.key for taint in node.spec.taints)
    return node.uid, node.ready, node.deleting, keys, node.spec.pod_cidrs, node.internal_ip
