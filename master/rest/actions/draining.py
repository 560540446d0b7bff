"""Drains a node for a user, with the steps of `kybern reset --drain-only`.

That command cannot be started like the others, because it runs as root on the node and uses the node's certificate.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.interface import Client
from kybern.errors import UserError
from kybern.host import drain
from master.interface import Handlers, Target, User


async def permit(handlers: Handlers, user: User, node: str) -> None:
    """Check the rights that `kubectl drain` takes. A controller evicts the pods, so no later step would check that one.

    Raises:
        StatusError: when the user lacks one.
    """
    await handlers.permit(user, "patch", Target(resources.NODES, name=node))
    await handlers.permit(user, "list", Target(resources.PODS))
    await handlers.permit(user, "create", Target(resources.PODS, subresource="eviction"))


async def run(client: Client, node: str, report: Callable[[str], Awaitable[None]]) -> bool:
    """Drain a node through the user's client, and return whether that has succeeded."""
    lines = asyncio.Queue[str | None]()
    async with asyncio.TaskGroup() as tasks:
        draining = tasks.create_task(_drain(client, node, lines.put_nowait))
        draining.add_done_callback(lambda _: lines.put_nowait(None))
        while (line := await lines.get()) is not None:
            await report(line)
    return draining.result()


async def _drain(client: Client, node: str, report: Callable[[str], None]) -> bool:
    try:
        nodes = [msgspec.json.decode(item) for item in (await client.list(resources.NODES)).items]
        if reason := drain.skip_reason(node, nodes):
            report(f"Nothing was changed, because {reason}.")
            return False
        await drain.cordon(client, node)
        report(f"{node} is cordoned")
        report(f"pods evicted: {await drain.evict(client, node, report)}")
    except (StatusError, UserError) as error:
        report(str(error))
        return False
    return True
