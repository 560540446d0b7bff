"""A rig whose database has a replicated volume, on a fake DRBD."""

import asyncio
import contextlib
from collections import defaultdict
from pathlib import Path

from kybern.api import resources
from kybern.api.field_errors import Causes
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.validation import storage
from kybern.client.interface import EventType
from master.apiserver.bootstrap.default_classes import classes
from node.volumes.replicated.replica import NodeParts
from node.volumes.replicated.replicator import Replicator
from tests.unit.master.controllers.backups.rig import CLAIM, Rig
from tests.unit.node.volumes.fake_drbd import FakeMachine
from tests.unit.node.volumes.replicated_site import Around


class ReplicatingRig(Rig):
    """All nodes have the same directories, as the copies of a volume do."""

    def __init__(self):
        super().__init__()
        shared = self.disks["n1"]
        self.disks = defaultdict(lambda: shared)
        self.machines: dict[str, FakeMachine] = {}


@contextlib.asynccontextmanager
async def database():
    """Its volume is a local one."""
    rig = ReplicatingRig()
    rig.client.put(*classes()[1])

    async def kernels():
        while True:
            for machine in rig.machines.values():
                machine.tick()
            await asyncio.sleep(0.3)

    async with rig.database(), asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(kernels())]
        for document in rig.client.all(resources.NODES):
            name, features = (
                document["metadata"]["name"],
                [*document["status"]["declaredFeatures"], replication.FEATURE],
            )
            await rig.client.patch(
                resources.NODES, name, {"status": {"declaredFeatures": features}}, subresource="status"
            )
            rig.machines[name] = FakeMachine(name, rig.machines)
            parts = NodeParts(name, rig.client, rig.clock, rig.machines[name], Around(rig, name), Path("/node"))
            running.append(tasks.create_task(Replicator(parts).run()))
        yield rig
        for task in running:
            task.cancel()
    # The fake API validates nothing.
    refusals: Causes = []
    for change in rig.client._history:
        if change.resource != PERSISTENT_VOLUMES or change.type is not EventType.MODIFIED or change.old is None:
            continue
        # A restore of the store makes the revision jump, and is no write to the API.
        if change.revision - int(change.old["metadata"]["resourceVersion"]) < 10**9:
            storage.volume_update(change.new, change.old, refusals)
    assert refusals == [], "the API server would refuse these writes"


def record(rig, name=CLAIM):
    volume = rig.volume(name)
    return replication.in_force(volume["metadata"]["annotations"], volume["spec"])
