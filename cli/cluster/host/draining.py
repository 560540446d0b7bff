"""Drains this machine's node for `kybern upgrade --here --drain`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from cli.cluster.host.masters import grpc_addresses
from cli.cluster.host.paths import CONFIG_DIR
from cli.shared.reporting import Report
from kybern.api.errors import StatusError
from kybern.client.grpc import GrpcClient
from kybern.config.models import NodeConfig
from kybern.errors import UserError
from kybern.host import drain


@asynccontextmanager
async def while_drained(node: NodeConfig, report: Report) -> AsyncIterator[None]:
    """Drain a node for the duration of the block. A node that was already cordoned stays cordoned."""
    name, masters = node.name, grpc_addresses(CONFIG_DIR)

    async def call_api(work: Callable[[GrpcClient], Awaitable[int]]) -> int:
        client = GrpcClient(masters, node.tls)
        try:
            return await work(client)
        except StatusError as error:
            raise UserError(f"cannot cordon or uncordon {name}: {error.message}") from error
        finally:
            await client.close()

    cordoned = await call_api(lambda client: drain.cordon(client, name))
    try:
        report(f"pods evicted: {await call_api(lambda client: drain.evict(client, name, report))}")
        yield
    finally:
        if cordoned:
            await call_api(lambda client: drain.cordon(client, name, on=False))
