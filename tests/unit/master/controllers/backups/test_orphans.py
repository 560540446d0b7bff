"""The backups of a deleted namespace go after `leftover_days`. Without that, they are named and cost no daily work."""

import asyncio
import contextlib
from datetime import timedelta

import msgspec
import pytest

from kybern import struct
from kybern.api import resources
from kybern.api.helpers.backups import backup_state
from kybern.api.helpers.backups.volume_backups import encode
from kybern.backups import marks
from kybern.backups.keys import SYSTEM
from kybern.explain.cluster_state import AnyObject
from kybern.explain.kinds.backups import findings
from tests.jumping_clock import JumpingClock
from tests.unit.master import cluster
from tests.unit.master.cluster import NAMESPACE
from tests.unit.master.controllers.backups.rig import Rig, Step
from tests.virtual_time import virtual

COMMAND = "kybern config set leftover_days=90"
LOCATION = f"/mnt/backup/{NAMESPACE}", ""


@pytest.fixture(autouse=True)
def jumping_clock(monkeypatch):
    monkeypatch.setattr(cluster, "LoopClock", JumpingClock)


@contextlib.asynccontextmanager
async def deleted_namespace(*, of_another_cluster=False):
    async with Rig().database() as rig:
        await rig.run("backup")
        if of_another_cluster:
            await rig.client.delete(resources.CONFIG_MAPS, backup_state.NAME, SYSTEM)
            await asyncio.sleep(5)
            await ask(rig, "take-over", "_owner")
        await rig.client.delete(resources.NAMESPACES, NAMESPACE)
        await rig.until(lambda: not rig.client.read(resources.NAMESPACES, NAMESPACE))
        await after(rig, 0)
        yield rig


async def after(rig, days):
    """The steps that a leader takes in the namespace's repository, some days later."""
    rig.clock.jump(timedelta(days=days))
    rig.asked.clear()
    await rig.new_leader()
    await asyncio.sleep(10)
    return {request.step for _, request in rig.asked if request.repository.location == LOCATION[0]}


async def ask(rig, *request):
    data = {"request.1": encode(backup_state.Request(*request))}
    await rig.client.patch(resources.CONFIG_MAPS, backup_state.NAME, {"data": data}, SYSTEM)
    await asyncio.sleep(10)


def advice(rig, claims=()):
    state = rig.client.read(resources.CONFIG_MAPS, backup_state.NAME, SYSTEM)["data"]
    found = findings(state, claims, [], rig.settings.current.volume_backup, rig.clock.now())
    return [finding.next.command for finding in found]


def backups(rig):
    return tuple(
        backup.id for backup in marks.sort_out([one for one, _ in rig.repositories[LOCATION].snapshots]).backups
    )


@virtual
async def test_they_are_checked_and_named_until_they_are_removed():
    async with deleted_namespace() as rig:
        assert await after(rig, 2) == set()
        assert Step.CHECK in await after(rig, 87)
        assert advice(rig) == []
        await after(rig, 2)
        assert (advice(rig), len(backups(rig))) == ([COMMAND], 1)
        await ask(rig, "remove", NAMESPACE, backups(rig))
        assert (advice(rig), backups(rig), await after(rig, 30)) == ([], (), set())


@virtual
async def test_a_name_that_is_used_again_is_not_named_and_gets_its_maintenance_back():
    async with deleted_namespace() as rig:
        await after(rig, 91)
        claim = msgspec.convert({"metadata": {"name": "data", "namespace": NAMESPACE}}, AnyObject)
        assert (advice(rig), advice(rig, [claim])) == ([COMMAND], [])
        await rig.client.create(resources.NAMESPACES, {"metadata": {"name": NAMESPACE}})
        await after(rig, 0)
        assert advice(rig) == []
        assert [Step.SNAPSHOTS in await after(rig, 1.1) for _ in range(2)] == [True, True]


@virtual
async def test_the_backups_of_another_cluster_are_not_named():
    async with deleted_namespace(of_another_cluster=True) as rig:
        assert Step.CHECK in await after(rig, 91)
        assert (advice(rig), len(backups(rig))) == ([], 1)


@virtual
async def test_a_repository_that_was_missing_for_a_while_is_not_taken_for_empty():
    async with deleted_namespace() as rig:
        away = rig.repositories.pop(LOCATION)
        await after(rig, 91)
        assert (advice(rig), await after(rig, 0)) == ([], set())
        rig.repositories[LOCATION] = away
        await after(rig, 8)
        assert advice(rig) == [COMMAND]


def keep_for(rig, days):
    rig.settings.set(struct.replace(rig.settings.current, leftover_days=days))


async def backups_on_each_day(rig, days):
    counts = []
    for _ in range(days):
        await after(rig, 1)
        counts.append(len(backups(rig)))
    return counts


@virtual
async def test_they_go_after_the_days_of_the_setting_and_a_jump_of_the_clock_is_one_day():
    async with deleted_namespace() as rig:
        await after(rig, 400)
        keep_for(rig, 4)
        await after(rig, 0)
        await after(rig, 400)
        assert advice(rig) == []
        assert await backups_on_each_day(rig, 3) == [1, 1, 0]
        assert await after(rig, 30) == set()


@virtual
async def test_the_count_starts_anew_after_the_setting_was_off():
    async with deleted_namespace() as rig:
        for days in (3, 36500, 3):
            keep_for(rig, days)
            await after(rig, 0)
            assert await backups_on_each_day(rig, 2) == [1, 1]
        assert await backups_on_each_day(rig, 1) == [0]


@virtual
async def test_a_count_that_a_restored_store_brings_back_does_not_remove_a_newer_backup():
    async with deleted_namespace() as rig:
        keep_for(rig, 3)
        await after(rig, 0)
        await backups_on_each_day(rig, 2)
        key = backup_state.REPOSITORY + NAMESPACE
        record = rig.client.read(resources.CONFIG_MAPS, backup_state.NAME, SYSTEM)["data"][key]
        older = record.replace(backups(rig)[0], "0" * 64)
        await rig.client.patch(resources.CONFIG_MAPS, backup_state.NAME, {"data": {key: older}}, SYSTEM)
        assert await backups_on_each_day(rig, 4) == [1, 1, 1, 0]


@virtual
async def test_the_backups_of_another_cluster_never_go():
    async with deleted_namespace(of_another_cluster=True) as rig:
        keep_for(rig, 1)
        assert await backups_on_each_day(rig, 3) == [1, 1, 1]
