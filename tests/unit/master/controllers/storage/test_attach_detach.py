"""What pods and Nodes are told about attachments, and when one may go."""

import asyncio

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.storage import VOLUME_ATTACHMENTS
from kybern.clock import run_virtual
from kybern.key import Key
from master.controllers.storage.attach_detach import AttachDetachController, attachment
from master.controllers.util.volumes import Item
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.storage.claims import claim, on_driver, user
from tests.unit.master.controllers.storage.stale_caches import frozen

UNIQUE_NAME = "kubernetes.io/csi/csi.example.com^disk"


def test_pods_and_the_node_get_the_attachers_answers():
    async def scenario():
        world = World(start=1000.0)

        async def answer(**status):
            name = world.client.all(VOLUME_ATTACHMENTS)[0]["metadata"]["name"]
            await world.client.patch(VOLUME_ATTACHMENTS, name, {"status": status}, subresource="status")
            await asyncio.sleep(5)

        def listed():
            return (world.client.read(resources.NODES, "n1") or {})["status"].get("volumesAttached")

        async with world.running():
            await world.client.create(PERSISTENT_VOLUMES, on_driver("disk", "1Gi"))
            await world.client.create(PERSISTENT_VOLUME_CLAIMS, claim("data"), NAMESPACE)
            await world.client.create(resources.PODS, user("first", "n1"), NAMESPACE)
            await world.until(lambda: bool(world.client.all(VOLUME_ATTACHMENTS)))
            await answer(attached=False, attachError={"message": "no free slot"})
            assert world.events("FailedAttachVolume") == ['AttachVolume.Attach failed for volume "disk" : no free slot']
            assert listed() is None
            await answer(attached=True, attachError=None)
            assert world.events("SuccessfulAttachVolume") == ['AttachVolume.Attach succeeded for volume "disk"']
            assert listed() == [{"name": UNIQUE_NAME, "devicePath": ""}]
            for name in ("second", "third"):
                await world.client.create(resources.PODS, user(name, "n2"), NAMESPACE)
            await asyncio.sleep(10)
            assert sum("already used by pod(s) first" in text for text in world.events("FailedAttachVolume")) == 2
            await world.client.delete(resources.PODS, "first", NAMESPACE)
            await world.until(lambda: listed() is None)

    run_virtual(scenario())


def test_a_volume_is_not_detached_before_a_live_read_of_its_node():
    async def scenario():
        world = World()
        world.add_node("n1")
        world.client.put(VOLUME_ATTACHMENTS, attachment(Item(spec=on_driver("disk", "1Gi")["spec"]), "n1"))
        async with frozen(world, AttachDetachController) as controller:
            for in_use in ([UNIQUE_NAME], []):
                await world.client.patch(
                    resources.NODES, "n1", {"status": {"volumesInUse": in_use}}, subresource="status"
                )
                await controller.reconcile(Key("", "n1"))
                assert len(world.client.all(VOLUME_ATTACHMENTS)) == len(in_use)

    run_virtual(scenario())
