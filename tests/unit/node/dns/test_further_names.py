"""Names in a Service's annotation, which may hold what a Service's own name cannot."""

from __future__ import annotations

import asyncio

from kybern.api import resources, wellknown
from kybern.clock import run_virtual
from node.dns.records import Rcode
from tests.unit.node.dns.cluster import pod
from tests.unit.node.dns.responding import World, texts
from tests.unit.node.proxy.objects import service_document, slice_document


def test_further_names_follow_their_service_and_stay_in_its_namespace() -> None:
    async def main() -> None:
        world = World([service_document("web", "10.96.0.20")], [])

        async def addresses(name: str) -> list[str] | None:
            await asyncio.sleep(0.01)
            answer = await world.ask(f"{name}.svc.cluster.local")
            return None if answer.header.rcode == Rcode.NXDOMAIN else texts(answer)

        names = ("My_DB.default", "db.example.org.default", "db.web.default")
        async with world.running():
            assert [await addresses(name) for name in names] == [None] * 3
            annotations = {wellknown.DNS_NAMES: "my_db, db.example.org,db.web,web"}
            world.client.put(resources.SERVICES, service_document("my-db", "None", annotations=annotations))
            for address in ("10.244.1.6", "10.244.1.7"):
                world.client.put(resources.ENDPOINT_SLICES, slice_document([pod(address)], service="my-db"))
                assert [await addresses(name) for name in names] == [[address]] * 3
            assert await addresses("web.default") == ["10.96.0.20"]
            assert await addresses("my_db.prod") is None
            world.client.put(resources.SERVICES, service_document("my-db", "None"))
            assert [await addresses(name) for name in names] == [None] * 3

    run_virtual(main())
