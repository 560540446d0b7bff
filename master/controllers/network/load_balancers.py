"""Gives Services of type LoadBalancer their addresses. Writes their status, a finalizer, and events.

A cloud makes load balancers where its provider does that; on bare machines addresses come from the cluster's pool or
are the nodes' own. Services with a `loadBalancerClass` are somebody else's. With `cloud_provider: external` all
are, and an address that was given earlier stays until the cloud's controller replaces it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.helpers import conditions
from kybern.api.records.nodes.machines import API_SERVICE
from kybern.api.types import Condition, Node, Service
from kybern.api.types.ingresses import proxy_ports
from kybern.api.types.network import PORTS_ERROR, LoadBalancerIngress
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.config.cloud import has_external_cloud
from kybern.key import Key
from kybern.pb.v1 import cloud_pb2 as pb
from master.controllers.cloud.bare_metal import (
    BY_SERVICE,
    BareMetalBalancer,
    NoAddressError,
    is_load_balancer_node,
    is_ours,
    summary,
)
from master.controllers.cloud.provider import provider_of

# Keeps a Service until the cloud has taken its load balancer away.
FINALIZER = "service.kubernetes.io/load-balancer-cleanup"

Ingress = list[dict[str, Any]]

# Index of the Services that lack an address or a port.
_WAITING = "waiting-for-load-balancer"
# Custom values need a domain prefix.
_TAKEN = "kybern.io/PortTaken"
_REASON = "PortTaken"
_REMEDY = "choose another one in spec.ports, or give load balancers addresses of their own (load_balancer_addresses)"


class LoadBalancerController(Controller):
    """One key is one Service. A single worker: two must not choose the same address."""

    name = "service-load-balancer-controller"
    workers = 1

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._cloud = provider_of(context.cluster, self.events)
        self._services = self.read(kinds.SERVICES)
        self._services.index(_WAITING, lambda s: [_WAITING] if is_ours(s) and _lacks(s) else [])
        self.watch(kinds.SERVICES, self._affected_keys)
        self._nodes = self.read(kinds.NODES)
        self._slices = self.read(kinds.ENDPOINT_SLICES)
        self._bare = BareMetalBalancer(context.cluster, self._services, self._nodes, self._slices)
        if self._bare.uses_nodes or self._cloud is not None:
            self.watch(kinds.NODES, lambda _: self._balanced(), facts=_facts)
        if self._bare.uses_nodes:
            self.watch(kinds.ENDPOINT_SLICES, lambda s: [Key(s.namespace, s.service)] if s.service else [], delay=0.2)
        elif self._bare.balances:
            # A Service gives its address up when a machine turns out to have it.
            self.watch(kinds.NODES, lambda _: self._balanced(), facts=lambda node: node.status.addresses)
            self.watch(
                kinds.ENDPOINT_SLICES, lambda s: self._balanced() if Key(s.namespace, s.service) == API_SERVICE else []
            )
        self._slices.index(BY_SERVICE, lambda s: [str(Key(s.namespace, s.service))] if s.service else [])

    def _balanced(self) -> list[Key]:
        return [service.key for service in self._services.all() if is_ours(service)]

    def _affected_keys(self, service: Service) -> Iterable[Key]:
        yield service.key
        if service.status.load_balancer.ingress or service.spec.external_ips or service.spec.type == "NodePort":
            # Other Services may be waiting for the address or the ports that it releases.
            yield from (s.key for s in self._services.indexed(_WAITING, _WAITING))

    async def reconcile(self, key: Key) -> float | None:
        """Choose addresses, and write them if they changed."""
        service = self._services.get(key)
        if service is None:
            return None
        if has_external_cloud(self.context.cluster):
            await self._withdraw_outdated(service)
            return None
        cloud = self._cloud
        if cloud is not None and not (await cloud.does()).load_balancers:
            cloud = None
        if service.deleting or service.spec.type != "LoadBalancer":
            if cloud is not None and FINALIZER in service.metadata.finalizers:
                await cloud.unbalance(service)
                await self._set_finalizer(service, held=False)
            if not service.deleting:
                await self._write(service, [])
            return None
        if not is_ours(service):
            return None
        if cloud is not None:
            await self._set_finalizer(service, held=True)
            await self._write(service, await cloud.balance(service, self._desired_ingress(service)))
        elif self._bare.balances:
            await self._write(service, *self._bare_metal_ingress(service))
        return None

    async def _withdraw_outdated(self, service: Service) -> None:
        """Remove what this controller wrote before the cloud took over, and what is no longer true.

        Nodes capture all traffic to a Service's addresses, and a removed node's address may be a stranger's by now.
        """
        if not is_ours(service) or not (entries := service.status.load_balancer.ingress):
            return
        of_nodes = {text for node in self._nodes.all() for text in node.serving_ips if text}
        kept = [entry for entry in entries if entry.ip in of_nodes]
        status: dict[str, Any] = {}
        if self._bare.uses_nodes and 0 < len(kept) < len(entries):
            status["loadBalancer"] = {"ingress": [_document(entry) for entry in kept]}
        refusal = conditions.find(service.status.conditions, PORTS_ERROR)
        if refusal is not None and refusal.reason == _REASON and not any(e.refused_ports() for e in entries):
            others = conditions.without(service.status.conditions, PORTS_ERROR)
            status["conditions"] = [conditions.to_document(c) for c in others] or None
        if status:
            # The cloud's controller may have written its address a moment ago.
            patch = {"metadata": {"resourceVersion": service.metadata.resource_version}, "status": status}
            await self.client.patch(resources.SERVICES, service.name, patch, service.namespace, subresource="status")

    def _bare_metal_ingress(self, service: Service) -> tuple[Ingress, str]:
        """The entries of the status, and which ports are not served, with the reason."""
        try:
            addresses, refused = self._bare.addresses(service)
        except NoAddressError as refusal:
            self.events.record(service, "AllocationFailed", f"no address: {refusal}", type=WARNING)
            return [], ""
        if not refused:
            return [{"ip": str(address), "ipMode": "VIP"} for address in addresses], ""
        why = f"{summary(refused)}: {_REMEDY}"
        if len(refused) == len(service.spec.ports):
            self.events.record(service, "AllocationFailed", f"no address: {why}", type=WARNING)
        else:
            self.events.record(service, "PortNotServed", why, type=WARNING)
        ports = [
            {"port": p.port, "protocol": p.protocol} | ({"error": _TAKEN} if (p.protocol, p.port) in refused else {})
            for p in service.spec.ports
        ]
        return [{"ip": str(address), "ipMode": "VIP", "ports": ports} for address in addresses], why

    def _desired_ingress(self, service: Service) -> pb.EnsureLoadBalancerRequest:
        """What the cloud is asked for."""
        spec = service.spec
        nodes = sorted((node for node in self._nodes.all() if is_load_balancer_node(node)), key=lambda node: node.name)
        return pb.EnsureLoadBalancerRequest(
            namespace=service.namespace,
            name=service.name,
            uid=service.uid,
            annotations=service.metadata.annotations,
            ports=[pb.BalancedPort(protocol=p.protocol, port=p.port, node_port=p.node_port) for p in spec.ports],
            nodes=[pb.BalancedNode(name=n.name, provider_id=n.spec.provider_id, address=n.internal_ip) for n in nodes],
            address=spec.load_balancer_ip,
            sources=service.source_ranges,
            health_check_port=spec.health_check_node_port,
        )

    async def _set_finalizer(self, service: Service, *, held: bool) -> None:
        present = service.metadata.finalizers
        if held == (FINALIZER in present):
            return
        desired = [*(f for f in present if f != FINALIZER), *([FINALIZER] if held else [])]
        exactly = {"uid": service.uid, "resourceVersion": service.metadata.resource_version}
        patch: dict[str, Any] = {"metadata": {**exactly, "finalizers": desired or None}}
        await self.client.patch(resources.SERVICES, service.name, patch, service.namespace)

    async def _write(self, service: Service, ingress: Ingress, refused: str = "") -> None:
        """`refused`: which ports are not served, and why."""
        present = service.status
        old_condition = conditions.find(present.conditions, PORTS_ERROR)
        same = msgspec.convert(ingress, tuple[LoadBalancerIngress, ...]) == present.load_balancer.ingress
        if same and refused == (old_condition.message if old_condition is not None else ""):
            return
        status: dict[str, Any] = {"loadBalancer": {"ingress": ingress or None}}
        if refused:
            new_condition = Condition(type=PORTS_ERROR, status="True", reason=_REASON, message=refused)
            desired = conditions.with_condition(present.conditions, new_condition, self.clock.now())
            status["conditions"] = [conditions.to_document(c) for c in desired]
        elif old_condition is not None:
            desired = conditions.without(present.conditions, PORTS_ERROR)
            status["conditions"] = [conditions.to_document(c) for c in desired] or None
        await self.client.patch(
            resources.SERVICES, service.name, {"status": status}, service.namespace, subresource="status"
        )


def _document(entry: LoadBalancerIngress) -> dict[str, Any]:
    ports = [{"port": p.port, "protocol": p.protocol} | ({"error": p.error} if p.error else {}) for p in entry.ports]
    return {"ip": entry.ip, "ipMode": entry.ip_mode} | ({"ports": ports} if ports else {})


def _facts(node: Node) -> object:
    return (
        is_load_balancer_node(node),
        node.serving_ips,
        node.spec.provider_id,
        proxy_ports(node),
    )


def _lacks(service: Service) -> bool:
    """Whether a Service lacks an address for one of its families, or has a port that is not served."""
    ingress = service.status.load_balancer.ingress
    return not ingress or len(ingress) < len(service.spec.ip_families) or any(port.error for port in ingress[0].ports)
