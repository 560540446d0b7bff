"""Ends the sandboxes whose addresses are not in the Node's range; their workers then make new ones.

A Node that is created again may get another range while pods run. Other nodes have no route to the old addresses, and
may be given them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from kybern.api.types import Node
from kybern.clock import until_tick
from node.agent.context import NodeContext
from node.agent.state.model import is_live
from node.network.interface import NetworkError
from node.network.ipam import parse_address, parse_network
from node.runtime.interface import ContainerRuntimeError, Sandbox

log = logging.getLogger(__name__)

_INTERVAL = 10.0
_GRACE_SECONDS = 10.0


def is_outside(address: str, pod_cidr: str) -> bool:
    """Whether both are known, and the range lacks the address. Pure."""
    parsed = parse_address(address)
    try:
        return parsed is not None and parsed not in parse_network(pod_cidr)
    except ValueError:
        return False


async def follow_pod_range(context: NodeContext, node: Callable[[], Awaitable[Node]]) -> None:
    """Run until cancelled."""
    while True:
        pod_cidr = (await node()).spec.pod_cidr
        sandboxes = [s for pod in context.pleg.pods().values() for s in pod.sandboxes if s.ready]
        strays = [s for s in sandboxes if is_outside(context.pleg.address(s.id), pod_cidr)]
        await asyncio.gather(*(_end(context, sandbox, pod_cidr) for sandbox in strays))
        await asyncio.sleep(until_tick(_INTERVAL))


async def _end(context: NodeContext, sandbox: Sandbox, pod_cidr: str) -> None:
    log.warning("pod %s is restarted: its address is not in the node's range %s", sandbox.pod.name, pod_cidr)
    live = [c for c in context.pleg.seen(sandbox.pod.uid).containers if c.sandbox_id == sandbox.id and is_live(c)]
    try:
        await asyncio.gather(*(context.runtime.stop_container(c.id, _GRACE_SECONDS) for c in live))
        await context.runtime.stop_sandbox(sandbox.id)
        await context.network.detach(sandbox.id)
    except (ContainerRuntimeError, NetworkError) as error:
        log.warning("pod %s cannot be restarted: %s", sandbox.pod.name, error)
    await context.pleg.fresh(sandbox.pod.uid)
