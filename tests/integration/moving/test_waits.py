"""Waits on a real API server. Their intervals are out of reach, so that only a watch's event can wake them."""

import asyncio
import contextlib

import pytest

from cli.data.moving import tar_pods
from cli.shared import waiting
from kybern.api.resources import CONFIG_MAPS, PODS
from kybern.errors import UserError
from tests.integration.moving.other_cluster import Said

TIMEOUT = 60


@pytest.fixture(autouse=True)
def no_polls(monkeypatch):
    monkeypatch.setattr(waiting, "POLL_INTERVAL", 3600)
    monkeypatch.setattr(waiting, "MAX_INTERVAL", 3600)


@pytest.mark.parametrize("selector", [{}, {"name": "answer"}, {"labels": "app=web"}])
async def test_a_watch_wakes_the_waiter(site, selector):
    api, seen = site.api(), []

    async def look():
        seen.append(await api.find(CONFIG_MAPS, "answer", "default") is not None)
        # The start of the watch causes the second look. Only an event can cause a third.
        if len(seen) == 2:
            await api.create(CONFIG_MAPS, {"metadata": {"name": "answer", "labels": {"app": "web"}}}, "default")
        return seen[-1]

    async with asyncio.timeout(TIMEOUT):
        await waiting.until(look, waiting.Watched(api, CONFIG_MAPS, "default", **selector))
    assert seen == [False, False, True]


@pytest.mark.parametrize("starts", [True, False])
async def test_a_tar_pod_is_waited_for_until_it_runs_or_is_hopeless_and_is_then_removed(site, starts):
    api = site.api()
    await site.namespace("shop")
    state = {"waiting": {"reason": "ImagePullBackOff", "message": "no such image"}}
    status = {"phase": "Running"} if starts else {"containerStatuses": [{"name": "tar", "state": state}]}

    async def node():
        pods = await waiting.until(lambda: api.documents(PODS, "shop"), waiting.Watched(api, PODS, "shop"))
        assert pods
        name = pods[0]["metadata"]["name"]
        await site.world.client.patch(PODS, name, {"status": status}, "shop", subresource="status")

    async with asyncio.timeout(TIMEOUT), asyncio.TaskGroup() as tasks:
        tasks.create_task(node())
        with contextlib.nullcontext() if starts else pytest.raises(UserError, match="does not start: no such image"):
            async with tar_pods.running(api, "shop", ["data"], {}, "tar", Said(), writable=True):
                pass
    assert await api.documents(PODS, "shop") == []
