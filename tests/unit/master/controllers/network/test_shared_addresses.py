"""Services that ask for an address of the pool by an annotation, or share one."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kybern.api import resources
from kybern.clock import run_virtual
from kybern.config.models import Cluster
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.network.load_balancers import addresses, events, service

FIRST, SECOND = "192.168.7.1", "192.168.7.2"
KEY = {"metallb.universe.tf/allow-shared-ip": "dns"}
UDP = {"ports": [{"port": 53, "protocol": "UDP"}]}
PINNED = {"loadBalancerIP": FIRST}


@pytest.mark.parametrize(
    ("namespace", "annotations", "spec", "expected"),
    [
        (NAMESPACE, KEY, UDP | PINNED, FIRST),
        (NAMESPACE, {"metallb.io/allow-shared-ip": "dns"}, UDP, FIRST),
        (NAMESPACE, KEY, {}, SECOND),
        (NAMESPACE, {"metallb.io/loadBalancerIPs": "192.168.7.5"}, {}, "192.168.7.5"),
        (NAMESPACE, {"metallb.io/loadBalancerIPs": "here"}, {}, "loadBalancerIPs here is not in"),
        (NAMESPACE, KEY, PINNED, "first has TCP port 53"),
        (NAMESPACE, {}, UDP | PINNED, "both need the same value"),
        (NAMESPACE, KEY, UDP | PINNED | {"externalTrafficPolicy": "Local"}, "the same policy"),
        ("kube-system", KEY, UDP | PINNED, "one namespace"),
    ],
)
def test_a_second_service(namespace: str, annotations: dict[str, str], spec: dict[str, Any], expected: str) -> None:
    async def main() -> None:
        world = World()
        world.cluster = Cluster(load_balancer_addresses=["192.168.7.1-192.168.7.9"])
        async with world.running(0):
            for where, name, marks, fields in ((namespace, "first", KEY, {}), (NAMESPACE, "second", annotations, spec)):
                document = service(name, 53, **fields)
                document["metadata"]["annotations"] = marks
                await world.client.create(resources.SERVICES, document, where)
                await asyncio.sleep(1)
            assert expected in (" ".join(addresses(world, "second")) or events(world))

    run_virtual(main())
