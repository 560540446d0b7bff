"""The backups of a deleted namespace or claim go after `leftover_days`."""

import asyncio
import contextlib
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock

import msgspec
import pytest

from kybern import struct
from kybern.api import resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.records.backups import backup_state
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.record_json import encode
from kybern.backups import marks
from kybern.backups.keys import SYSTEM
from kybern.config.models import KEEP_LEFTOVERS
from master.controllers.backups import leftovers
from master.controllers.backups.gate import PurgeGate
from master.explain.cluster_state import AnyObject
from master.explain.kinds.backups import findings
from tests.jumping_clock import JumpingClock
from tests.unit.master import cluster
from tests.unit.master.cluster import NAMESPACE
from tests.unit.master.controllers.backups.rig import CLAIM, Rig, Step
from tests.virtual_time import virtual

COMMAND = "kybern config set leftover_days=90"
LOCATION = f"/mnt/backup/{NAMESPACE}", ""


@pytest.fixture(autouse=True)
def jumping_clock(monkeypatch):
    monkeypatch.setattr(cluster, "LoopClock", JumpingClock)


def upgraded_rig():
    """A cluster that keeps leftovers until a test sets `leftover_days`."""
    rig = Rig()
    keep_for(rig, KEEP_LEFTOVERS)
    return rig


@contextlib.asynccontextmanager
async def deleted_namespace(*, of_another_cluster=False):
    async with upgraded_rig().database() as rig:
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
        backup.id for backup in marks.classify([one for one, _ in rig.repositories[LOCATION].snapshots]).backups
    )


@virtual
async def test_they_are_checked_and_named_until_they_are_removed():
    async with deleted_namespace() as rig:
        assert await after(rig, 2) == set()
        assert Step.CHECK in await after(rig, 87)
        assert advice(rig) == []
        await after(rig, 2)
        assert advice(rig) == [COMMAND]
        assert len(backups(rig)) == 1
        await ask(rig, "remove", NAMESPACE, backups(rig))
        assert advice(rig) == []
        assert backups(rig) == ()
        assert await after(rig, 30) == set()


@virtual
async def test_a_name_that_is_used_again_is_not_named_and_gets_its_maintenance_back():
    async with deleted_namespace() as rig:
        await after(rig, 91)
        claim = msgspec.convert({"metadata": {"name": "data", "namespace": NAMESPACE}}, AnyObject)
        assert advice(rig) == [COMMAND]
        assert advice(rig, [claim]) == []
        await rig.client.create(resources.NAMESPACES, {"metadata": {"name": NAMESPACE}})
        await after(rig, 0)
        assert advice(rig) == []
        assert [Step.SNAPSHOTS in await after(rig, 1.1) for _ in range(2)] == [True, True]


@virtual
async def test_the_backups_of_another_cluster_are_not_named():
    async with deleted_namespace(of_another_cluster=True) as rig:
        assert Step.CHECK in await after(rig, 91)
        assert advice(rig) == []
        assert len(backups(rig)) == 1


@virtual
async def test_a_repository_that_was_missing_for_a_while_is_not_taken_for_empty():
    async with deleted_namespace() as rig:
        away = rig.repositories.pop(LOCATION)
        await after(rig, 91)
        assert advice(rig) == []
        assert await after(rig, 0) == set()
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


@contextlib.asynccontextmanager
async def deleted_claim():
    """The namespace keeps another claim, with a backup of its own."""
    async with upgraded_rig().database(volumes=("data", "log")) as rig:
        await rig.run("backup")
        await rig.run("backup", "log-db-0")
        await rig.client.delete(STATEFUL_SETS, "db", NAMESPACE)
        await rig.client.delete(PERSISTENT_VOLUME_CLAIMS, CLAIM, NAMESPACE)
        await rig.until(lambda: not rig.claim())
        yield rig


def claims_with_backups(rig):
    listing = marks.classify([one for one, _ in rig.repositories[LOCATION].snapshots])
    return {backup.claim for backup in listing.backups}


def state(rig):
    return rig.client.read(resources.CONFIG_MAPS, backup_state.NAME, SYSTEM)["data"]


@virtual
async def test_the_backups_of_a_deleted_claim_go_once_the_setting_is_on():
    async with deleted_claim() as rig:
        await backups_on_each_day(rig, 2)
        assert "calendar" not in state(rig)[backup_state.REPOSITORY + NAMESPACE]
        keep_for(rig, 3)
        left = []
        for days in (1, 400, 1, 1):
            await after(rig, days)
            left.append(claims_with_backups(rig))
        assert left == [{CLAIM, "log-db-0"}] * 3 + [{"log-db-0"}]


@pytest.mark.parametrize("deleted", [deleted_namespace, deleted_claim])
@pytest.mark.parametrize("obstacle", ["gate", "damage"])
@virtual
async def test_a_closed_gate_or_a_damaged_repository_keeps_them(deleted, obstacle, monkeypatch):
    async with deleted() as rig:
        if obstacle == "gate":
            monkeypatch.setattr(PurgeGate, "is_open", AsyncMock(return_value=False))
        else:
            rig.repositories[LOCATION].damaged = True
            await ask(rig, "check", NAMESPACE)
        keep_for(rig, 1)
        await backups_on_each_day(rig, 3)
        assert CLAIM in claims_with_backups(rig)


@virtual
async def test_a_namespace_that_comes_back_while_the_gate_waits_keeps_them(monkeypatch):
    async with deleted_namespace() as rig:

        async def is_open(_):
            await rig.client.create(resources.NAMESPACES, {"metadata": {"name": NAMESPACE}})
            await asyncio.sleep(1)
            return True

        monkeypatch.setattr(PurgeGate, "is_open", is_open)
        keep_for(rig, 1)
        assert await backups_on_each_day(rig, 2) == [1, 1]


def test_which_claims_count_as_deleted():
    def backup(uid, name, *, own=True):
        return Backup(f"of-{uid}", name, datetime(2026, 1, 1, tzinfo=UTC), claim_uid=uid, own=own)

    kept = [backup("1", "exists"), backup("2", "foreign", own=False), backup("", "unknown"), backup("3", "awaited")]
    backups = [*kept, backup("4", "gone"), backup("5", "exists")]
    assert list(leftovers.of_deleted_claims(backups, {"1": "exists", "6": "awaited"})) == ["of-4", "of-5"]


def test_a_tenant_with_many_deleted_claims_cannot_fill_the_record_or_reset_a_count():
    now = datetime(2026, 1, 1, tzinfo=UTC)
    count = leftovers.count_days(
        leftovers.count_days(None, ["a"], now), [*map(str, range(999)), "a"], now + timedelta(days=1)
    )
    assert count is not None
    assert len(count.days) == leftovers.MAX_COUNTED_CLAIMS
    assert count.days["a"] == 1
    assert count.days["0"] == 0


@virtual
async def test_an_empty_repository_keeps_only_its_name_until_that_is_used_again():
    async with deleted_namespace() as rig:
        key = backup_state.REPOSITORY + NAMESPACE
        await after(rig, 0)
        assert key in state(rig)
        await ask(rig, "remove", NAMESPACE, backups(rig))
        assert [await after(rig, 30) for _ in range(2)] == [set(), set()]
        assert key not in state(rig)
        assert NAMESPACE in state(rig)[backup_state.EMPTIED]
        await rig.client.create(resources.NAMESPACES, {"metadata": {"name": NAMESPACE}})
        assert Step.SNAPSHOTS in await after(rig, 0)
        assert key in state(rig)
        assert backup_state.EMPTIED not in state(rig)


def test_an_empty_repository_is_looked_at_again_for_a_new_password_or_destination():
    before = backup_state.Emptied("/a", "keys", ("preview",))
    places = [("/a", "keys"), ("/a", "new keys"), ("/b", "keys")]
    assert [leftovers.find_emptied(before, {}, {"preview"}, *place).names for place in places] == [("preview",), (), ()]


@pytest.mark.parametrize("deleted", [deleted_namespace, deleted_claim])
@virtual
async def test_a_finding_announces_their_last_week(deleted):
    async with deleted() as rig:
        keep_for(rig, 9)
        announced = []
        for _ in range(11):
            await after(rig, 1)
            found = findings(state(rig), [], [], rig.settings.current.volume_backup, rig.clock.now(), leftover_days=9)
            announced.append([finding.reason for finding in found] == ["BackupsExpiring"])
        assert announced == [False] * 2 + [True] * 7 + [False] * 2


@pytest.mark.parametrize(("keep", "lineage", "left_over"), [(5, "ours", []), (2, "ours", ["1"]), (5, "", ["1", "2"])])
def test_an_undeleted_claim_keeps_the_history_that_its_retention_promises(keep, lineage, left_over):
    time, claims = datetime(2026, 1, 1, tzinfo=UTC), {"new": "data"}
    backups = [
        Backup(str(number), "data", time, claim_uid=uid, own=True, sequence=number, namespace_uid="ours")
        for number, uid in enumerate(("old", "old", "new"), 1)
    ]
    kept = leftovers.history_of_living(backups, claims, [lineage], {"last": keep})
    assert [b.id for group in leftovers.of_deleted_claims(backups, claims, kept).values() for b in group] == left_over
