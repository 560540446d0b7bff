"""The node's Lease belongs to its Node."""

from __future__ import annotations

import asyncio
from pathlib import Path

from kybern.api import resources
from node.agent.nodestatus.lease import NAMESPACE, NodeLease
from tests.unit.node.agent.bench import Bench, scenario


def test_the_lease_gets_its_owner_once_the_node_is_registered(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        uids = [""]
        renewing = asyncio.create_task(NodeLease(node.config, node.client, node.clock, lambda: uids[-1], bool).run())
        for uid in ("first", "replaced"):
            uids.append(uid)
            await asyncio.sleep(60)
            lease = node.client.read(resources.LEASES, "n1", NAMESPACE)
            assert lease is not None
            assert [owner["uid"] for owner in lease["metadata"]["ownerReferences"]] == [uid]
        renewing.cancel()
        await asyncio.wait([renewing])

    scenario(tmp_path, steps)
