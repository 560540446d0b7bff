"""A node prefers the endpoints that are hinted for it or for its zone."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kybern.api import resources
from kybern.clock import run_virtual
from node.proxy.model import entries_of, resolve
from tests.unit.node.proxy.objects import as_service, as_slice, endpoint, service_document, slice_document
from tests.unit.node.proxy.world import WEB, World


def hinted(number: int, zone: str = "", node: str = "", on: str = "", **conditions: Any) -> dict[str, Any]:
    hints = {"forZones": [{"name": zone}] if zone else [], "forNodes": [{"name": node}] if node else []}
    return {**endpoint(f"10.244.0.{number}", on or f"n{number}", **conditions), "hints": hints}


ENDING: dict[str, Any] = {"ready": False, "serving": True, "terminating": True}


@pytest.mark.parametrize(
    ("endpoints", "zone", "used"),
    [
        ([hinted(1, "a"), hinted(2, "a"), hinted(3, "b")], "a", [1, 2]),
        ([hinted(1, "a", "n1"), hinted(2, "a", "n2"), hinted(3, "b", "n3")], "a", [1]),
        ([hinted(1, "", "n1"), hinted(2, "", "n2")], "", [1]),
        ([hinted(1, "a", "n1", ready=False), hinted(2, "a", "n2"), hinted(3, "b", "n3")], "a", [2]),
        ([hinted(1, "a", "n1", **ENDING), hinted(3, "b", "n3")], "a", [3]),
        ([hinted(1, "a", "n1", **ENDING), hinted(3, "b", "n3", **ENDING)], "a", [1, 3]),
        ([hinted(2, "a"), hinted(3, "b")], "c", [2, 3]),
        ([hinted(2, "a"), hinted(3, "b")], "", [2, 3]),
        # The hints are still being written, or a node has no zone.
        ([hinted(1, "a", "n1"), hinted(2), hinted(3, "b", "n3")], "a", [1, 2, 3]),
    ],
)
def test_hints_narrow_the_endpoints_but_never_to_none(endpoints: list[Any], zone: str, used: list[int]) -> None:
    slices = [as_slice(slice_document([one], name=f"web-{index}")) for index, one in enumerate(endpoints)]
    [route] = resolve(as_service(service_document()), slices, "n1", zone=zone)
    assert [target.address.packed[-1] for target in route.endpoints] == used


def test_a_local_traffic_policy_ignores_hints_and_its_endpoints_count_against_the_limit() -> None:
    endpoints = [hinted(1, "b", on="n1"), hinted(2, "b", on="n1"), hinted(3, "a")]
    service = as_service(service_document(internalTrafficPolicy="Local"))
    routes = resolve(service, [as_slice(slice_document(endpoints))], "n1", zone="a")
    assert [target.address.packed[-1] for target in routes[0].internal] == [1, 2]
    assert entries_of(routes) == 2


def test_rules_follow_the_zone_of_the_node() -> None:
    async def main() -> None:
        world = World()
        world.put(service_document(), slice_document([hinted(2, "a"), hinted(3, "b")]))
        async with world.running():
            for zone, used in (("a", [2]), ("b", [3]), ("", [2, 3])):
                labels = {"topology.kubernetes.io/zone": zone}
                world.client.put(resources.NODES, {"metadata": {"name": "n1", "labels": labels}})
                await asyncio.sleep(5)
                assert [target.address.packed[-1] for target in world.backend.active[WEB][0].endpoints] == used

    run_virtual(main())
