"""EndpointSlices and Endpoints of Services, on virtual time."""

from __future__ import annotations

import asyncio

from kybern.api import resources
from kybern.clock import run_virtual
from kybern.document import Document
from master.controllers.network.endpoints.mirroring import SKIP
from master.controllers.network.endpoints.v1_endpoints import MANAGED_BY, MANAGER
from tests.unit.master.cluster import NAMESPACE, World, deployment
from tests.unit.master.controllers.network.endpoints.services import SERVICE, endpoints, slices


def legacy(world: World) -> Document:
    stored_endpoints = world.client.read(resources.ENDPOINTS, "web", NAMESPACE)
    assert stored_endpoints is not None
    return stored_endpoints


def test_slices_follow_the_pods() -> None:
    async def main() -> None:
        world = World(stop=5.0)
        async with world.running():
            world.client.put(resources.SERVICES, SERVICE)
            await world.until(lambda: len(slices(world)) == 1)
            assert slices(world)[0]["endpoints"] == []
            await world.client.create(resources.DEPLOYMENTS, deployment(), NAMESPACE)
            await world.until(lambda: len(endpoints(world)) == 3)
            (only,) = slices(world)
            assert only["ports"] == [{"name": "http", "protocol": "TCP", "port": 8080}]
            assert only["addressType"] == "IPv4"
            assert only["metadata"]["labels"] == {
                "team": "a",
                "kubernetes.io/service-name": "web",
                "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
            }
            assert {e["nodeName"] for e in only["endpoints"]} == {"n1", "n2"}
            await world.until(lambda: len(legacy(world).get("subsets", [{}])[0].get("addresses", [])) == 3)
            victim = world.pods()[0]["metadata"]["name"]
            await world.client.delete(resources.PODS, victim, NAMESPACE)
            await world.until(lambda: victim in endpoints(world, "terminating"))
            assert victim in endpoints(world, "serving") - endpoints(world, "ready")
            await world.until(lambda: len(endpoints(world)) == 3 and not endpoints(world, "terminating"))
            await world.client.delete(resources.SERVICES, "web", NAMESPACE)
            await world.until(lambda: not world.client.all(resources.ENDPOINTS))

    run_virtual(main())


def test_a_rollout_changes_endpoints_in_few_writes() -> None:
    async def main() -> None:
        world = World()
        async with world.running():
            world.client.put(resources.SERVICES, SERVICE)
            await world.client.create(resources.DEPLOYMENTS, deployment(replicas=60), NAMESPACE)
            await world.until(lambda: len(endpoints(world)) == 60)
            written = [c for c in world.client.calls if c.resource == resources.ENDPOINT_SLICES]
            assert len(written) <= 12
            await asyncio.sleep(60)
            assert [c for c in world.client.calls if c.resource == resources.ENDPOINT_SLICES] == written

    run_virtual(main())


def test_a_changed_service_changes_ports_and_labels() -> None:
    async def main() -> None:
        world = World()
        async with world.running():
            world.client.put(resources.SERVICES, SERVICE)
            await world.client.create(resources.DEPLOYMENTS, deployment(replicas=1), NAMESPACE)
            await world.until(lambda: len(endpoints(world)) == 1)
            ports = [{"name": "http", "port": 80, "targetPort": 9090, "protocol": "TCP"}]
            patch = {"metadata": {"labels": {"team": None, "tier": "front"}}, "spec": {"ports": ports}}
            await world.client.patch(resources.SERVICES, "web", patch, NAMESPACE)
            await world.until(lambda: [s["ports"][0]["port"] for s in slices(world)] == [9090])
            labels = slices(world)[0]["metadata"]["labels"]
            assert "team" not in labels
            assert labels["tier"] == "front"
            await world.until(lambda: legacy(world)["metadata"]["labels"].get("tier") == "front")

    run_virtual(main())


def test_the_endpoints_of_a_service_without_selector_stay_as_they_are_until_it_is_deleted() -> None:
    async def main() -> None:
        world = World()
        async with world.running():
            own = {
                "metadata": {"name": "web", "namespace": NAMESPACE},
                "subsets": [{"addresses": [{"ip": "192.0.2.1"}]}],
            }
            before = world.client.put(resources.ENDPOINTS, own)
            world.client.put(resources.SERVICES, {**SERVICE, "spec": {**SERVICE["spec"], "selector": {}}})
            await asyncio.sleep(10)
            assert legacy(world) == before
            await world.client.delete(resources.SERVICES, "web", NAMESPACE)
            await world.until(
                lambda: not slices(world) and not world.client.read(resources.ENDPOINTS, "web", NAMESPACE)
            )

    run_virtual(main())


BACKED_UP: Document = {
    "metadata": {"name": "web", "namespace": NAMESPACE, "labels": {MANAGED_BY: MANAGER}},
    "subsets": [{"addresses": [{"ip": "10.244.0.9"}]}],
}


def test_endpoints_that_velero_restores_ahead_of_their_service_are_kept() -> None:
    async def main() -> None:
        world = World()
        async with world.running():
            await asyncio.sleep(10)
            restored = world.client.put(resources.ENDPOINTS, BACKED_UP)
            await asyncio.sleep(10)
            assert legacy(world) == restored
            world.client.put(resources.SERVICES, SERVICE)
            await world.until(lambda: not legacy(world).get("subsets"))
            assert legacy(world)["metadata"]["uid"] == restored["metadata"]["uid"]

    run_virtual(main())


def test_endpoints_whose_service_went_while_no_controller_ran_are_deleted() -> None:
    async def main() -> None:
        world = World()
        world.client.put(resources.ENDPOINTS, BACKED_UP)
        own = world.client.put(resources.ENDPOINTS, {"metadata": {"name": "own", "namespace": NAMESPACE}})
        async with world.running():
            await asyncio.sleep(10)
            assert world.client.all(resources.ENDPOINTS) == [own]

    run_virtual(main())


def test_custom_endpoints_are_mirrored_to_endpoint_slices() -> None:
    async def main() -> None:
        world = World()
        async with world.running():
            world.client.put(resources.SERVICES, {**SERVICE, "spec": {**SERVICE["spec"], "selector": {}}})
            address = {"ip": "192.0.2.1", "hostname": "db", "nodeName": "n1"}
            ports = [{"name": "sql", "port": 5432}]
            own = {
                "metadata": {"name": "web", "namespace": NAMESPACE, "labels": {"team": "b"}},
                "subsets": [{"addresses": [address], "notReadyAddresses": [{"ip": "2001:db8::1"}], "ports": ports}],
            }
            await world.client.create(resources.ENDPOINTS, own, NAMESPACE)
            await world.until(lambda: len(slices(world)) == 2)
            first, second = sorted(slices(world), key=lambda s: str(s["addressType"]))
            assert first["ports"] == [{"name": "sql", "port": 5432, "protocol": "TCP"}]
            assert first["endpoints"] == [
                {
                    "addresses": ["192.0.2.1"],
                    "conditions": {"ready": True, "serving": True, "terminating": False},
                    "hostname": "db",
                    "nodeName": "n1",
                }
            ]
            assert first["metadata"]["labels"] == {
                "team": "b",
                "kubernetes.io/service-name": "web",
                "endpointslice.kubernetes.io/managed-by": "endpointslicemirroring-controller.k8s.io",
            }
            assert [o["kind"] for o in first["metadata"]["ownerReferences"]] == ["Endpoints"]
            assert second["addressType"] == "IPv6"
            assert second["endpoints"][0]["conditions"]["ready"] is False
            calls = len(world.client.calls)
            await asyncio.sleep(30)
            written = [c for c in world.client.calls[calls:] if c.resource == resources.ENDPOINT_SLICES]
            assert not written
            await world.client.patch(resources.ENDPOINTS, "web", {"metadata": {"labels": {SKIP: "true"}}}, NAMESPACE)
            await world.until(lambda: not slices(world))

    run_virtual(main())
