"""Services of the pods of a lab network."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from tests.lab.network.hosts import ECHO_PORT, NETWORK, Lab, Namespace
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

WEB = "10.96.1.1"
OUTSIDE = f"{NETWORK}.100"


class Services:
    """Makes Services of pods and takes them away again."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self._made: list[str] = []

    def put(self, name: str, ip: str, pods: Sequence[str], **spec: Any) -> None:
        """A Service with these pods as its endpoints, on port 80 of TCP and UDP."""
        node_port = spec.pop("node_port", 0)
        protocols = spec.pop("protocols", ("TCP", "UDP"))
        states: dict[str, dict[str, bool]] = spec.pop("states", {})
        ports = [
            {"name": p.lower(), "port": 80, "protocol": p, **({"nodePort": node_port} if node_port else {})}
            for p in protocols
        ]
        endpoints = []
        for pod in pods:
            address = self.lab.pods[pod][1]
            node = "n1" if address.startswith("10.244.1.") else "n2"
            endpoints.append(endpoint(address, node, **states.get(pod, {})))
        offered = [{"name": p.lower(), "port": ECHO_PORT, "protocol": p} for p in protocols]
        self.lab.put("endpointslices", slice_document(endpoints, service=name, ports=offered))
        if node_port:
            spec.setdefault("type", "NodePort")
        self.lab.put("services", service_document(name, ip, ports=ports, **spec))
        self.lab.in_force()
        self._made.append(name)

    def remove_all(self) -> None:
        """Delete what was made."""
        for name in set(self._made):
            self.lab.remove("services", name, "default")
            self.lab.remove("endpointslices", f"{name}-1", "default")
        self.lab.in_force()


@pytest.fixture
def services(network: Lab) -> Iterator[Services]:
    n1, n2 = network.nodes
    for name, node in (("a", n1), ("b", n1), ("c", n2), ("client", n1)):
        network.pod(name, node)
    lab_services = Services(network)
    yield lab_services
    lab_services.remove_all()


def reach(client: Namespace, address: str, port: int = 80, *, udp: bool = False) -> str:
    """The answer; the rules are in force by now."""
    return client.ask(address, port, udp=udp)
