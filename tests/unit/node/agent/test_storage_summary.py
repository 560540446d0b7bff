"""The figures of disks in the summary."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock

from kybern.clock import SystemClock
from node.agent.eviction.manager import PodUsage
from node.agent.storage_summary import StorageSummary
from node.volumes.interface import run_inline
from tests.unit.node.volumes.csi_volumes import pod


async def test_the_summary_has_ephemeral_storage_and_counts_files_once(tmp_path):
    web = pod("web", volumes=[{"name": "scratch", "emptyDir": {}}])
    usage = PodUsage(web, {"main": 30}, {"scratch": 400, "/etc": 5}, logs={"main": 10})
    stats = Mock(disk=AsyncMock(return_value=[usage]), images=AsyncMock(return_value=tmp_path / "elsewhere"))
    storage = StorageSummary(stats, lambda: [web], tmp_path, SystemClock(), run_inline)
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(storage.run())
        for _ in range(2):
            entry: Any = {"podRef": {"uid": "web"}, "containers": [{"name": "main"}], "volume": [{"name": "claim"}]}
            summary: Any = {"node": {}, "pods": [entry, {"podRef": {"uid": "new"}}]}
            await storage.add_to(summary)
        running.cancel()
    assert stats.disk.await_count == 1
    assert entry["ephemeral-storage"]["usedBytes"] == 435
    assert [entry["containers"][0][part]["usedBytes"] for part in ("rootfs", "logs")] == [20, 10]
    assert [(volume["name"], volume.get("usedBytes")) for volume in entry["volume"]] == [
        ("claim", None),
        ("scratch", 400),
    ]
    assert summary["node"]["runtime"]["imageFs"]["capacityBytes"] == summary["node"]["fs"]["capacityBytes"] > 0
