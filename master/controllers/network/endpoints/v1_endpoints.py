"""Keeps an Endpoints object for every Service that has a selector, for clients that do not support EndpointSlices.

Writes the Endpoints that it manages (marked with a label), and deletes those of a Service that is deleted.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Endpoint, EndpointPort, Object, Pod, Service
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.fenced import LeadershipLostError
from kybern.client.kinds import Kind
from kybern.key import Key
from master.controllers.network.endpoints import pod_endpoints, slices
from master.controllers.util import indices

MANAGED_BY = "endpoints.kubernetes.io/managed-by"
MANAGER = "endpoint-controller"
OVER_CAPACITY = "endpoints.kubernetes.io/over-capacity"
MAX_ADDRESSES = 1000


class Endpoints(Object):
    """The older form of a Service's endpoints; subsets stay JSON, they are compared and written whole."""

    subsets: tuple[dict[str, Any], ...] = ()


ENDPOINTS = Kind(resources.ENDPOINTS, Endpoints)


def subsets(service: Service, pods: Iterable[Pod]) -> tuple[list[dict[str, Any]], bool]:
    """The subsets, with at most `MAX_ADDRESSES` addresses, ready ones first, and whether some were left out."""
    kept = [p for p in pods if service.spec.publish_not_ready_addresses or not p.deleting]
    groups = pod_endpoints.resolve(service, kept, lambda _: None)
    if len({group.address_type for group in groups}) > 1:
        # This form has room for one family.
        first = next(iter(service.spec.ip_families), pod_endpoints.IPV4)
        groups = {group: endpoints for group, endpoints in groups.items() if group.address_type == first}
    groups = _repacked(groups)
    result: list[dict[str, Any]] = []
    room, truncated = MAX_ADDRESSES, False
    for group, endpoints in sorted(groups.items(), key=lambda g: (g[0].address_type, [_order(p) for p in g[0].ports])):
        subset: dict[str, Any] = {}
        for name, ready in (("addresses", True), ("notReadyAddresses", False)):
            chosen = [_address(e) for e in endpoints if bool(e.conditions.ready) is ready]
            truncated = truncated or len(chosen) > room
            if chosen := chosen[:room]:
                subset[name] = chosen
            room -= len(chosen)
        # Pods that have none of the Service's ports are in a slice, which gives them names, but not here.
        if not subset or (service.spec.ports and not group.ports):
            continue
        if group.ports:
            subset["ports"] = [_port(p) for p in group.ports]
        result.append(subset)
    return result, truncated


def _repacked(groups: pod_endpoints.Groups) -> pod_endpoints.Groups:
    """Kubernetes' form: a port is in one subset, together with the ports that have the same addresses."""
    if len(groups) < 2:
        return groups
    by_port: dict[tuple[str, EndpointPort], list[Endpoint]] = {}
    for group, endpoints in groups.items():
        for port in group.ports:
            by_port.setdefault((group.address_type, port), []).extend(endpoints)
    by_ports: dict[tuple[str, ...], tuple[list[EndpointPort], list[Endpoint]]] = {}
    for (family, port), members in by_port.items():
        members.sort(key=lambda endpoint: endpoint.addresses[0])
        by_ports.setdefault((family, *(e.addresses[0] for e in members)), ([], members))[0].append(port)
    return {pod_endpoints.Group(key[0], tuple(ports)): tuple(members) for key, (ports, members) in by_ports.items()}


def _order(port: EndpointPort) -> tuple[str, str, int]:
    return port.name, port.protocol, port.port or 0


def _port(port: EndpointPort) -> dict[str, Any]:
    optional = {"name": port.name} if port.name else {}
    extra = {"appProtocol": port.app_protocol} if port.app_protocol else {}
    return {**optional, "port": port.port, "protocol": port.protocol, **extra}


def _address(endpoint: Endpoint) -> dict[str, Any]:
    result: dict[str, Any] = {"ip": endpoint.addresses[0]}
    if endpoint.hostname:
        result["hostname"] = endpoint.hostname
    if endpoint.node_name:
        result["nodeName"] = endpoint.node_name
    if endpoint.target_ref is not None:
        result["targetRef"] = msgspec.to_builtins(endpoint.target_ref)
    return result


class EndpointsController(Controller):
    """One key is one Service, and the Endpoints of the same name."""

    name = "endpoint-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._services = self.watch(kinds.SERVICES)
        indices.by_selector(self._services, lambda service: service.spec.selector)
        self._endpoints = self.watch(ENDPOINTS)
        self._pods = self.watch(
            kinds.PODS,
            lambda p: slices.services_of(self._services, p),
            facts=pod_endpoints.facts,
            delay=slices.BATCH_PERIOD,
        )
        indices.by_label(self._pods)
        # Services that are known to have gone, with the uid of the Endpoints that they had in the cache. Others
        # may be ahead of their Service: Velero restores them first, with our label.
        self._left_over: dict[Key, str | None] = {}
        self._endings.append(self._services.on_change(self._service_changed))

    def _service_changed(self, old: Service | None, new: Service | None) -> None:
        if new is not None:
            self._left_over.pop(new.key, None)
        elif old is not None:
            endpoints = self._endpoints.get(old.key)
            self._left_over[old.key] = endpoints.uid if endpoints is not None else None

    async def run(self) -> None:
        """Reconcile until cancelled, beginning with the Services that went while no controller ran."""
        await self._services.synced()
        await self._endpoints.synced()
        for endpoints in self._endpoints.all():
            if self._services.get(endpoints.key) is None:
                self._left_over.setdefault(endpoints.key, None)
        await super().run()

    async def reconcile(self, key: Key) -> float | None:
        """Sync a Service's Endpoints with its pods."""
        service = self._services.get(key)
        existing = self._endpoints.get(key)
        if service is None:
            if (
                existing is not None
                and key in self._left_over
                and (existing.metadata.labels.get(MANAGED_BY) == MANAGER or existing.uid == self._left_over[key])
            ):
                await self._delete(existing)
            self._left_over.pop(key, None)
            return None
        if service.deleting or not service.spec.selector or service.spec.type == "ExternalName":
            return None
        pods = slices.candidates(self._pods, service)
        desired, truncated = await self.decide(key, len(pods), lambda: subsets(service, slices.selected(pods, service)))
        labels = {**service.metadata.labels, MANAGED_BY: MANAGER}
        if service.spec.headless:
            labels[slices.HEADLESS] = ""
        capacity = "truncated" if truncated else None
        meta: dict[str, Any] = {"labels": labels}
        if existing is None:
            annotations = {"annotations": {OVER_CAPACITY: capacity}} if capacity else {}
            new = {"metadata": {"name": service.name, **meta, **annotations}, "subsets": desired}
            await self.client.create(resources.ENDPOINTS, new, service.namespace)
            return None
        same_labels = existing.metadata.labels == labels
        if same_labels and list(existing.subsets) == desired and self._capacity(existing) == capacity:
            return None
        gone: dict[str, None] = {k: None for k in existing.metadata.labels if k not in labels}
        meta = {
            "uid": existing.uid,
            "resourceVersion": existing.metadata.resource_version,
            "labels": {**labels, **gone},
            "annotations": {OVER_CAPACITY: capacity},
        }
        patch = {"metadata": meta, "subsets": desired or None}
        await self.client.patch(resources.ENDPOINTS, service.name, patch, service.namespace)
        return None

    def _capacity(self, existing: Endpoints) -> str | None:
        return existing.metadata.annotations.get(OVER_CAPACITY)

    async def _delete(self, surplus: Endpoints) -> None:
        try:
            await self.client.delete(resources.ENDPOINTS, surplus.name, surplus.namespace, uid=surplus.uid)
        except StatusError as error:
            if isinstance(error, LeadershipLostError) or error.reason != Reason.NOT_FOUND:
                raise
