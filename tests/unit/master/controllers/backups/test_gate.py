"""After a restore of the store, backups expire only when the nodes are compared and a person has had a say."""

import asyncio
from unittest.mock import AsyncMock

from kybern.api.errors import Reason, StatusError
from kybern.api.types import Node, decode
from kybern.clock import LoopClock
from kybern.config import retention
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, VolumeBackup
from kybern.config.retention import Decision, Retention
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups.gate import MAX_WAIT, PurgeGate
from tests.unit.master.controllers.backups.rig import Rig, Step
from tests.virtual_time import virtual

KEEP_LAST = retention.KEEP["last"]
_READY = b'{"metadata": {"name": "%s"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}'


def keep(rig, count, stamp):
    backups = VolumeBackup("/mnt/backup", schedule="never", keep_last=count, keep_daily=0)
    rig.settings.set(Cluster(volume_backup=backups), {KEEP_LAST: stamp})


@virtual
async def test_backups_remember_a_longer_retention_until_a_person_confirms_the_shorter():
    async with Rig().database() as rig:
        keep(rig, 10, 2)
        for _ in range(3):
            await rig.run("backup")
        # As on a new master, which remembers nothing.
        rig.settings.retention = Retention(Cluster())
        keep(rig, 1, 1)
        await rig.new_leader()
        await rig.run("backup")
        assert rig.steps(Step.PRUNE) == []
        assert rig.settings.retention.waiting == [KEEP_LAST]
        keep(rig, 1, 3)
        await rig.until(lambda: bool(rig.steps(Step.PRUNE)))


@virtual
async def test_no_backup_expires_in_a_new_epoch_while_a_node_is_away():
    async with Rig().database() as rig:
        keep(rig, 1, 1)
        await rig.run("backup")
        rig.client.revision += 10**9
        await rig.lose(away := rig.other_node())
        await rig.run("backup")
        assert not rig.steps(Step.PRUNE)
        await rig.fence(away)
        await rig.run("backup")
        assert rig.steps(Step.PRUNE)


@virtual
async def test_the_gate_learns_from_nodes_and_gives_up_on_a_silent_one():
    async def ask(node, _):
        if node.name == "new":
            return pb.VolumeResponse(retention=retention.encode({KEEP_LAST: Decision(10, 2)}))
        raise StatusError(400, Reason.BAD_REQUEST, "no answer")

    async def nodes():
        return [decode(_READY % name, Node) for name in names]

    names, revision = [b"new"], 10**15
    gate = PurgeGate(LiveSettings(Cluster()), LoopClock(), ask, lambda: asyncio.sleep(0, revision), nodes)
    assert await gate.is_open()
    assert gate.retention.backup_policy["last"] == 10
    names.append(b"silent")
    assert await gate.is_open()
    revision += 10**9
    assert not await gate.is_open()
    await asyncio.sleep(MAX_WAIT)
    assert await gate.is_open()


@virtual
async def test_a_node_that_hangs_holds_up_one_backup_and_not_each():
    async def ask(*_):
        asked.append(True)
        await asyncio.sleep(0 if len(asked) > 1 else MAX_WAIT)
        return pb.VolumeResponse()

    asked, nodes = list[bool](), [decode(_READY % b"slow", Node)]
    gate = PurgeGate(
        LiveSettings(Cluster()), LoopClock(), ask, AsyncMock(return_value=10**15), AsyncMock(return_value=nodes)
    )
    assert [await gate.is_open() for _ in range(3)] == [False] * 3
    assert len(asked) == 1
    await asyncio.sleep(3600)
    assert await gate.is_open()
