"""A pod's usage history belongs to its namespace, and not to the namespace's name."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta

import pytest

from kybern.api import resources
from kybern.pb.v1 import node_agent_pb2 as pb
from master.interface import UsageQuery
from tests.integration.apiserver.api import ADMIN, Api, at, namespace, node, pod
from tests.unit.master.usage.readings import reading, running


async def test_a_new_namespace_gets_no_history_of_its_predecessor(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    server, began, seconds = api.server, datetime.now(UTC), 0
    await api.create(resources.NODES, node("n1"))
    await api.patch(resources.NODES, "n1", at("127.0.0.1"), sub="status")

    async def new_shop() -> None:
        await api.create(resources.NAMESPACES, namespace("shop"))
        await api.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, "shop")

    async def new_pod() -> str:
        return str((await api.create(resources.PODS, pod("db-0"), "shop"))["metadata"]["uid"])

    async def points_after_reports(uid: str, minutes: int) -> list[int]:
        """The number of points in each series, after the node has reported the pod with this UID for some time."""
        nonlocal seconds
        await server.cacher.fresh()
        server.scraper.follow()
        with monkeypatch.context() as patch:
            patch.setattr(server.clock, "now", lambda: began + timedelta(seconds=seconds))
            for _ in range(minutes):
                seconds += 60
                stats = running("db-0", seconds / 2, now=began)
                stats.MergeFrom(pb.PodStats(namespace="shop", pod_uid=uid))
                server.scraper.take("n1", reading(seconds, stats, now=began))
        items = json.loads(await server.handlers.usage(ADMIN, UsageQuery("pods", "shop")))["items"]
        return [sum(value is not None for value in item["cpu"]) for item in items]

    await new_shop()
    old = await new_pod()
    assert await points_after_reports(old, 5) == [3]
    await api.delete(resources.PODS, "db-0", "shop")
    assert await points_after_reports(old, 0) == [3]
    await api.delete(resources.SERVICE_ACCOUNTS, "default", "shop")
    await api.delete(resources.NAMESPACES, "shop")
    ending = await api.get(resources.NAMESPACES, "shop")
    await api.update(resources.NAMESPACES, ending | {"spec": {"finalizers": []}}, sub="finalize")
    await new_shop()
    new = await new_pod()
    # The node has not heard of the deletion yet.
    assert await points_after_reports(old, 3) == []
    assert await points_after_reports(new, 3) == [2]
