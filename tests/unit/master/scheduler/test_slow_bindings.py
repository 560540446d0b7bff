"""Bindings that hang, as behind one tenant's webhook, do not stop the scheduler."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kybern.clock import run_virtual
from master.scheduler import scheduler
from tests.unit.master.scheduler.cluster import Cluster


def test_hanging_bindings_give_their_slots_back(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        cluster = Cluster()
        cluster.node("n1")
        create = cluster.client.create

        async def hanging(*args: Any, **kwargs: Any) -> bytes:
            if kwargs.get("subresource") == "binding" and kwargs["name"] != "healthy":
                await asyncio.Event().wait()
            return await create(*args, **kwargs)

        monkeypatch.setattr(cluster.client, "create", hanging)
        async with cluster.running():
            for name in ("a", "b", "c", "d", "healthy"):
                await cluster.pod(name)
                await asyncio.sleep(0.1)
            await asyncio.sleep(5)
            assert (cluster.where("a"), cluster.where("healthy")) == ("", "n1")

    monkeypatch.setattr(scheduler, "MAX_CONCURRENT_BINDINGS", 2)
    run_virtual(main())
