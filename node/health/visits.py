"""Checks the node's Ingress proxy and its routing of Services by using them, whatever their own parts report."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable, Collection
from ipaddress import IPv4Network

from kybern import reasons
from kybern.api.records.nodes.machines import API_SERVICE
from kybern.explain.connections import describe_failure, silent_proxy
from kybern.findings import Finding
from node.findings import on_node
from node.network.informers import NetworkInformers
from node.network.ipam import parse_address
from node.proxy.connections import connect, pods_behind, visit
from node.proxy.model import Target

_ANYWHERE = IPv4Network("0.0.0.0/0")


async def of_proxy(entrance: Callable[[], Target | None]) -> list[Finding]:
    """Return a finding if the proxy is said to listen at its `entrance`, and a request there gets no answer."""
    target = entrance()
    return [silent_proxy(error)] if target is not None and (error := await visit(target)) else []


async def of_services(informers: NetworkInformers) -> list[Finding]:
    """Try the Service of the API, which every cluster has and no tenant can change."""
    service = informers.services.get(API_SERVICE)
    address = parse_address(service.spec.cluster_ip) if service is not None else None
    if service is None or address is None or not service.spec.ports:
        return []
    port = service.spec.ports[0]
    endpoints = pods_behind(informers.slices_of(API_SERVICE), _ANYWHERE).get(port.name, ())
    return await try_service(Target(address, port.port), endpoints)


async def try_service(service: Target, endpoints: Collection[Target]) -> list[Finding]:
    """Return a finding if a Service's address takes no connection, although each of its endpoints does."""
    # A host without a default route cannot send to a Service itself, which says nothing about its pods.
    if not endpoints or (error := await connect(service)) in (0, errno.ENETUNREACH):
        return []
    if any(await asyncio.gather(*map(connect, endpoints))):
        return []
    cause = f"The node does not route Services: the masters answer, but not at {service} ({describe_failure(error)})."
    step = on_node("look for a firewall rule that drops or redirects such packets", "sudo nft list ruleset")
    return [Finding(reasons.SERVICES_UNREACHABLE, cause, step)]
