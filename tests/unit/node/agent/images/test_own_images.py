"""The agent removes only images that it has pulled or run."""

import asyncio

import pytest

from kybern.api import resources
from kybern.config.rules.thresholds import NODE_DISK
from node.agent.eviction.manager import SignalObservation
from tests.unit.node.agent.bench import Bench, container, scenario


@pytest.mark.parametrize("damaged", [False, True])
def test_image_gc_leaves_the_images_of_the_hosts_users(tmp_path, damaged):
    async def steps(node: Bench) -> None:
        node.runtime.add_image("mybuild:1")
        node.runtime.add_image("loaded:1")
        node.start()
        await asyncio.sleep(10)
        # The pod comes and goes between two looks of the collector.
        node.pod("p", containers=[container(name=name, image=f"{name}:1") for name in ("loaded", "pulled")])
        await node.running("p")
        await node.client.delete(resources.PODS, "p", "default")
        await asyncio.sleep(100)
        await node.stop()
        if damaged:
            (tmp_path / "own-images.json").write_text("[")
        node.start()
        await asyncio.sleep(600)
        node.measure.left[NODE_DISK] = SignalObservation(5, 100)
        await asyncio.sleep(60)
        left = {tag for image in await node.runtime.images() for tag in image.tags}
        assert left == ({"mybuild:1", "loaded:1", "pulled:1"} if damaged else {"mybuild:1"})

    scenario(tmp_path, steps)
