"""Since when a node follows a Service's endpoints."""

from __future__ import annotations

import asyncio

from kybern.api import resources
from kybern.clock import run_virtual
from node.serving.listening_ports import parse
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document
from tests.unit.node.proxy.world import WEB, World


def test_a_change_is_known_first_and_then_in_force() -> None:
    async def main() -> None:
        world = World()
        world.put(service_document(), slice_document([endpoint("10.244.1.5")]))
        async with world.running():
            await world.proxier.ready.wait()
            (first,) = world.proxier.following.of(WEB)
            assert first.in_force is not None
            world.client.put(
                resources.ENDPOINT_SLICES, slice_document([endpoint("10.244.1.5"), endpoint("10.244.1.6")])
            )
            await asyncio.sleep(0.1)
            *_, latest = world.proxier.following.of(WEB)
            assert latest.revision > first.revision
            # Changes are gathered for a moment before the packet filter is written.
            assert latest.in_force is not None
            assert latest.known < latest.in_force

    run_virtual(main())


def test_listening_sockets_are_found_in_the_kernels_tables() -> None:
    lines = [
        "   0: 00000000:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1 1 0 100 0 0 10 0",
        "   1: 0100007F:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 2 1 0 100 0 0 10 0",
        "   2: 0201F40A:1F91 0101F40A:A1B2 01 00000000:00000000 00:00000000 00000000     0        0 3 1 0 100 0 0 10 0",
        "   0: 00000000000000000000000001000000:0051 00000000000000000000000000000000:0000 0A 0:0 0:0 0 0 0 4 1",
        "   1: 00000000000000000000000000000000:0052 00000000000000000000000000000000:0000 0A 0:0 0:0 0 0 0 5 1",
    ]
    assert parse(lines) == {8080: True, 80: False, 81: False, 82: True}
