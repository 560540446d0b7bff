"""Gives Services of type LoadBalancer their addresses. Writes their status, a finalizer, and events.

A cloud makes load balancers where its provider does that; on bare machines addresses come from the cluster's pool or
are the nodes' own. Services with a `loadBalancerClass` are somebody else's.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.types import Condition, Node, Service
from kybern.api.types.ingresses import proxy_ports
from kybern.api.types.network import PORTS_ERROR, LoadBalancerIngress
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.key import Key
from kybern.pb.v1 import cloud_pb2 as pb
from master.controllers import conditions
from master.controllers.cloud.bare import BY_SERVICE, BareMachines, NoAddressError, is_ours, takes_part
from master.controllers.cloud.provider import provider_of

# Keeps a Service until the cloud has taken its load balancer away.
FINALIZER = "service.kubernetes.io/load-balancer-cleanup"

Ingress = list[dict[str, Any]]

# Custom values need a domain prefix.
_TAKEN = "kybern.io/PortTaken"
_WAY_OUT = "choose another one in spec.ports, or give load balancers addresses of their own (load_balancer_addresses)"


class LoadBalancerController(Controller):
    """One key is one Service. A single worker: two must not choose the same address."""

    name = "service-load-balancer-controller"
    workers = 1

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._cloud = provider_of(context.cluster, self.events)
        self._services = self.watch(kinds.SERVICES, self._concerned)
        self._nodes = self.read(kinds.NODES)
        self._slices = self.read(kinds.ENDPOINT_SLICES)
        self._bare = BareMachines(context.cluster, self._services, self._nodes, self._slices)
        if self._bare.uses_nodes or self._cloud is not None:
            self.watch(kinds.NODES, lambda _: [s.key for s in self._services.all() if is_ours(s)], facts=_facts)
        if self._bare.uses_nodes:
            self.watch(kinds.ENDPOINT_SLICES, lambda s: [Key(s.namespace, s.service)] if s.service else [], delay=0.2)
        self._slices.index(BY_SERVICE, lambda s: [str(Key(s.namespace, s.service))] if s.service else [])

    def _concerned(self, service: Service) -> Iterable[Key]:
        yield service.key
        if service.status.load_balancer.ingress:
            # Other Services may be waiting for the address that it releases.
            yield from (s.key for s in self._services.all() if is_ours(s) and _lacks(s))

    async def reconcile(self, key: Key) -> float | None:
        """Choose addresses, and write them if they changed."""
        service = self._services.get(key)
        if service is None:
            return None
        cloud = self._cloud
        if cloud is not None and not (await cloud.does()).load_balancers:
            cloud = None
        if service.deleting or service.spec.type != "LoadBalancer":
            if cloud is not None and FINALIZER in service.metadata.finalizers:
                await cloud.unbalance(service)
                await self._hold(service, held=False)
            if not service.deleting:
                await self._write(service, [])
            return None
        if not is_ours(service):
            return None
        if cloud is not None:
            await self._hold(service, held=True)
            await self._write(service, await cloud.balance(service, self._wanted(service)))
        elif self._bare.balances:
            await self._write(service, *self._of_bare_machines(service))
        return None

    def _of_bare_machines(self, service: Service) -> tuple[Ingress, str]:
        """The entries of the status, and which ports are not served, with the reason."""
        try:
            addresses, refused = self._bare.addresses(service)
        except NoAddressError as refusal:
            self.events.record(service, "AllocationFailed", f"no address: {refusal}", type=WARNING)
            return [], ""
        if not refused:
            return [{"ip": str(address), "ipMode": "VIP"} for address in addresses], ""
        why = f"{'; '.join(refused.values())}: {_WAY_OUT}"
        if len(refused) == len(service.spec.ports):
            self.events.record(service, "AllocationFailed", f"no address: {why}", type=WARNING)
        else:
            self.events.record(service, "PortNotServed", why, type=WARNING)
        ports = [
            {"port": p.port, "protocol": p.protocol} | ({"error": _TAKEN} if (p.protocol, p.port) in refused else {})
            for p in service.spec.ports
        ]
        return [{"ip": str(address), "ipMode": "VIP", "ports": ports} for address in addresses], why

    def _wanted(self, service: Service) -> pb.EnsureLoadBalancerRequest:
        """What the cloud is asked for."""
        spec = service.spec
        nodes = sorted((node for node in self._nodes.all() if takes_part(node)), key=lambda node: node.name)
        return pb.EnsureLoadBalancerRequest(
            namespace=service.namespace,
            name=service.name,
            uid=service.uid,
            annotations=service.metadata.annotations,
            ports=[pb.BalancedPort(protocol=p.protocol, port=p.port, node_port=p.node_port) for p in spec.ports],
            nodes=[pb.BalancedNode(name=n.name, provider_id=n.spec.provider_id, address=n.internal_ip) for n in nodes],
            address=spec.load_balancer_ip,
            sources=spec.load_balancer_source_ranges,
            health_check_port=spec.health_check_node_port,
        )

    async def _hold(self, service: Service, *, held: bool) -> None:
        present = service.metadata.finalizers
        if held == (FINALIZER in present):
            return
        wanted = [*(f for f in present if f != FINALIZER), *([FINALIZER] if held else [])]
        exactly = {"uid": service.uid, "resourceVersion": service.metadata.resource_version}
        patch: dict[str, Any] = {"metadata": {**exactly, "finalizers": wanted or None}}
        await self.client.patch(resources.SERVICES, service.name, patch, service.namespace)

    async def _write(self, service: Service, ingress: Ingress, refused: str = "") -> None:
        """`refused`: which ports are not served, and why."""
        present = service.status
        said = conditions.find(present.conditions, PORTS_ERROR)
        same = msgspec.convert(ingress, tuple[LoadBalancerIngress, ...]) == present.load_balancer.ingress
        if same and refused == (said.message if said is not None else ""):
            return
        status: dict[str, Any] = {"loadBalancer": {"ingress": ingress or None}}
        if refused:
            told = Condition(type=PORTS_ERROR, status="True", reason="PortTaken", message=refused)
            wanted = conditions.with_condition(present.conditions, told, self.clock.now())
            status["conditions"] = [conditions.document(c) for c in wanted]
        elif said is not None:
            wanted = conditions.without(present.conditions, PORTS_ERROR)
            status["conditions"] = [conditions.document(c) for c in wanted] or None
        await self.client.patch(
            resources.SERVICES, service.name, {"status": status}, service.namespace, subresource="status"
        )


def _facts(node: Node) -> object:
    return takes_part(node), node.internal_ip, node.spec.provider_id, node.status.declared_features, proxy_ports(node)


def _lacks(service: Service) -> bool:
    """Whether a Service lacks an address for one of its families, or has a port that is not served."""
    ingress = service.status.load_balancer.ingress
    return not ingress or len(ingress) < len(service.spec.ip_families) or any(port.error for port in ingress[0].ports)
