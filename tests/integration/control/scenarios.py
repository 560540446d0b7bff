"""Runs a scenario on a served cluster, and defines a custom kind in it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from kybern.api import resources
from kybern.clock import run_virtual
from kybern.document import Document
from tests.integration.apiserver.api import Api
from tests.integration.control.custom_kinds import GROUP, definition
from tests.integration.control.served import ServedWorld, serving
from tests.unit.master.cluster import NAMESPACE


def play(steps: Callable[[ServedWorld, Api], Awaitable[None]]) -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await world.until(lambda: world.client.read(resources.SERVICE_ACCOUNTS, "default", NAMESPACE) is not None)
            await steps(world, Api(world.server))

    run_virtual(main())


async def define(world: ServedWorld, schema: Document, **more: Any) -> None:
    document = definition()
    served = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}, **more}
    document["spec"]["versions"] = [served]
    await world.client.create(resources.CUSTOM_RESOURCE_DEFINITIONS, document)
    await world.until(lambda: world.server.registry.find(GROUP, "v1", "crontabs") is not None)
