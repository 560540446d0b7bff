"""A Service's trafficDistribution becomes hints in its EndpointSlices."""

from __future__ import annotations

from typing import Any

from kybern.api import resources
from kybern.clock import run_virtual
from tests.unit.master.cluster import NAMESPACE, World, deployment
from tests.unit.master.controllers.network.endpoints.services import SERVICE, endpoints, slices


def test_hints_follow_the_traffic_distribution_and_the_zones_of_nodes() -> None:
    async def main() -> None:
        world = World()

        def hints() -> dict[str, Any]:
            return {e["nodeName"]: e.get("hints") for s in slices(world) for e in s["endpoints"]}

        async def distribute(how: str | None) -> None:
            await world.client.patch(resources.SERVICES, "web", {"spec": {"trafficDistribution": how}}, NAMESPACE)

        async with world.running():
            world.client.put(resources.SERVICES, SERVICE)
            await world.client.create(resources.DEPLOYMENTS, deployment(replicas=2), NAMESPACE)
            await world.until(lambda: len(endpoints(world)) == 2)
            await distribute("PreferSameNode")
            n1, n2, zone = {"forNodes": [{"name": "n1"}]}, {"forNodes": [{"name": "n2"}]}, {"forZones": [{"name": "a"}]}
            await world.until(lambda: hints() == {"n1": n1, "n2": n2}, 5)
            labels = {"topology.kubernetes.io/zone": "a"}
            await world.client.patch(resources.NODES, "n1", {"metadata": {"labels": labels}})
            await world.until(lambda: hints() == {"n1": n1 | zone, "n2": n2}, 5)
            for how in ("PreferSameZone", "PreferClose"):
                await distribute(how)
                await world.until(lambda: hints() == {"n1": zone, "n2": None}, 5)
                await distribute(None)
                await world.until(lambda: hints() == {"n1": None, "n2": None}, 5)

    run_virtual(main())
