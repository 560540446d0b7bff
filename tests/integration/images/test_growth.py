"""The warnings about a store and a catalog that will be full."""

from unittest.mock import AsyncMock, Mock

from kybern import reasons
from kybern.api.resources import CONFIG_MAPS
from kybern.client.store import Put
from kybern.trends import SAMPLE_INTERVAL
from master.health import growth
from master.images.keys import IMAGES


async def look(world, used=0):
    """Each look is that of a master which has just started."""
    world.clock.skipped += SAMPLE_INTERVAL
    await world.server.lookup.catch_up()
    plane = Mock(answering={"m1": Mock(used_bytes=used, quota_bytes=100_000)})
    server = Mock(clock=world.clock, cacher=world.server.cacher)
    return await growth.GrowthCheck(server, world.store, AsyncMock(return_value=plane)).look()


async def test_a_growing_store_is_announced_with_the_resource_that_grows(empty):
    for step in range(45):
        await empty.client.create(CONFIG_MAPS, {"metadata": {"name": f"c{step}"}, "data": {"a": "x" * 700}}, "default")
        if findings := await look(empty, used=1100 * step):
            break
    assert (step, findings[0].reason) == (35, reasons.STORE_FULL_SOON)
    assert findings[0].next.command == "kubectl get configmaps -A"


async def test_a_catalog_is_announced_by_its_trend(empty, monkeypatch):
    monkeypatch.setattr(growth, "MAX_IMAGES", 70)
    for step in range(1, 16):
        await empty.store.txn((), [Put(IMAGES + b"%d" % step, b"")])
        expected = [reasons.IMAGE_CATALOG_FULL_SOON] if 70 - step < 14 * 4 else []
        assert [finding.reason for finding in await look(empty)] == expected
    await empty.store.txn((), [Put(growth.KEY, b"damaged")])
    assert not await look(empty)
