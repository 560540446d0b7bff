"""Exposes a pod through a Service."""

from __future__ import annotations

from tests.lab.network.hosts import Hosts
from tests.lab.network.packets import PORT
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document


def expose(network: Hosts, name: str, cluster_ip: str, target: str, port: int, node_port: int, protocol: str) -> None:
    offered = [{"name": "p", "port": port, "protocol": protocol}]
    document = slice_document([endpoint(target, "")], service=name, ports=offered)
    network.put("endpointslices", {**document, "addressType": "IPv6" if ":" in target else "IPv4"})
    ports = [{"name": "p", "port": PORT, "protocol": protocol, "nodePort": node_port}]
    network.put("services", service_document(name, cluster_ip, type="NodePort", ports=ports))
    network.in_force()
