"""Addresses and ports that a Service gets neither past admission nor from the load balancer controller."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.types.network import PORT_ERRORS
from kybern.clock import run_virtual
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.plugins.external_ips import ExternalIps
from master.interface import User
from master.storage.entry import Entry
from tests.unit.master.cluster import NAMESPACE, World


def service(address: str, port: int = 80) -> dict[str, Any]:
    return {"metadata": {"name": "s"}, "spec": {"externalIPs": [address], "ports": [{"port": port}]}}


class Services:
    def all(self, resource: object) -> list[Entry]:
        return [Entry(b"", "first", "s", json.dumps(service("203.0.113.1")).encode(), 1)]


@pytest.mark.parametrize(
    ("namespace", "new", "old", "refusal"),
    [
        ("second", service("203.0.113.1"), None, "another namespace"),
        ("second", service("203.0.113.1"), service("203.0.113.1", 81), "another namespace"),
        ("second", service("203.0.113.1", 81), None, ""),
        ("first", service("203.0.113.1"), None, ""),
        ("second", service("10.96.0.10"), None, "service_cidr"),
        ("second", service("10.244.1.5"), None, "pod_cidr"),
        ("second", service("192.168.1.241"), None, "load_balancer_addresses"),
        ("second", service("10.96.0.10"), service("10.96.0.10"), ""),
    ],
)
async def test_external_ips_admission(namespace, new, old, refusal):
    lookup: Any = Services()
    plugin = ExternalIps(lookup, LiveSettings(Cluster(load_balancer_addresses=["192.168.1.240/28"])))
    verb = Operation.CREATE if old is None else Operation.UPDATE
    request = AdmissionRequest(User("tenant"), verb, resources.SERVICES, namespace, "s", document=new, old=old)
    if refusal:
        with pytest.raises(StatusError, match=refusal):
            await plugin.admit(request)
    else:
        await plugin.admit(request)


def test_a_load_balancer_gets_no_port_of_tunnels_or_other_services():
    async def main() -> None:
        world = World()
        status = {
            "addresses": [{"type": "InternalIP", "address": "192.168.7.11"}],
            "declaredFeatures": [PORT_ERRORS],
        }
        requested_ports = [("UDP", 4789), ("UDP", 51820), ("TCP", 8080), ("TCP", 30080), ("TCP", 4789)]
        specs = {
            "external": service("192.168.7.11", 8080)["spec"],
            "node-port": {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]},
            "balanced": {"type": "LoadBalancer", "ports": [{"protocol": p, "port": n} for p, n in requested_ports]},
        }
        for name, spec in specs.items():
            world.client.put(resources.SERVICES, {"metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec})
        async with world.running(nodes=1):
            await world.client.patch(resources.NODES, "n1", {"status": status}, subresource="status")
            await asyncio.sleep(1)
            balanced = world.client.read(resources.SERVICES, "balanced", NAMESPACE)
            assert balanced is not None
            (ingress,) = balanced["status"]["loadBalancer"]["ingress"]
            assert [(p["protocol"], p["port"]) for p in ingress["ports"] if "error" not in p] == [("TCP", 4789)]

    run_virtual(main())
