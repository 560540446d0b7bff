"""Ownership, keys, marks, turns and maintenance as the controller does them, on virtual time."""

import asyncio
import base64
import copy
from datetime import timedelta

import msgspec
import pytest

from kybern.api import resources
from kybern.api.records import record_json
from kybern.api.records.backups import backup_state, volume_backups
from kybern.api.records.backups.backup_state import MaintenanceRecord, Request, Result
from kybern.api.records.backups.volume_backups import PASSWORD_SECRET
from kybern.api.records.backups.volume_transfers import REQUEST
from kybern.backups import keys, marks, schedule
from kybern.backups.errors import BackupError
from kybern.backups.keys import SYSTEM, Password
from kybern.backups.repository import LOCK_TIMEOUT
from kybern.clock import run_virtual
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups.maintenance import due_times
from master.controllers.backups.turns import SLICE, NodeTurns
from master.explain.cluster_state import AnyObject
from master.explain.kinds.backups import findings
from tests.unit.master.cluster import NAMESPACE
from tests.unit.master.controllers.backups.databases import with_database
from tests.unit.master.controllers.backups.rig import CLAIM, MASTER, FakeRepository, Rig, Step

WRITES = (Step.INIT, Step.BACK_UP, Step.MARK, Step.PRUNE, Step.ADD_KEY, Step.REMOVE_KEY, Step.UNLOCK, Step.REPAIR)


def repository(rig, name=NAMESPACE, destination="/mnt/backup"):
    return rig.repositories[f"{destination}/{name}", ""]


def listing(rig):
    return marks.classify([snapshot for snapshot, _ in repository(rig).snapshots])


def state(rig):
    return rig.client.read(resources.CONFIG_MAPS, backup_state.NAME, SYSTEM)["data"]


def password(rig):
    return base64.b64decode(rig.client.read(resources.SECRETS, PASSWORD_SECRET, SYSTEM)["data"]["password"]).decode()


def configure(rig, **fields):
    current = rig.settings.current
    changed = msgspec.structs.replace(current.volume_backup, **fields)
    rig.settings.set(msgspec.structs.replace(current, volume_backup=changed))


def found(rig, later):
    claims, volumes = ([msgspec.convert(one, AnyObject)] for one in (rig.claim(), rig.volume()))
    settings = rig.settings.current.volume_backup
    return findings(state(rig), claims, volumes, settings, rig.clock.now() + later)


def reasons(rig, later=timedelta()):
    return [finding.reason for finding in found(rig, later)]


def writes(rig):
    return sum(request.step in WRITES for _, request in rig.asked)


async def put_password(rig, new):
    if rig.client.read(resources.SECRETS, PASSWORD_SECRET, SYSTEM):
        await rig.client.delete(resources.SECRETS, PASSWORD_SECRET, SYSTEM)
    await rig.client.create(resources.SECRETS, keys.secret_of(new), SYSTEM)


async def ask(rig, *request):
    def result():
        return backup_state.records(state(rig), backup_state.RESULT, Result).get("1")

    data = {"request.1": record_json.encode(Request(*request)), "result.1": None}
    await rig.client.patch(resources.CONFIG_MAPS, backup_state.NAME, {"data": data}, SYSTEM)
    await rig.until(lambda: result() is not None)
    await asyncio.sleep(2)
    return result()


@with_database
async def test_a_backup_without_its_mark_is_never_restored_and_is_swept(rig):
    await rig.run("backup")
    rig.write("torn")
    rig.failing[Step.MARK] = "the destination is gone"
    assert (await rig.run("backup")).phase == "Failed"
    assert len(listing(rig).leftovers) == 1
    assert reasons(rig) == ["BackupFailed"]
    rig.failing.clear()
    assert "from this cluster" in (await rig.run("restore", overwrite=True)).message
    assert rig.data() == "rows"
    await rig.run("backup")
    assert [backup.sequence for backup in listing(rig).backups] == [1, 2]
    assert listing(rig).leftovers == []


@with_database
async def test_only_the_node_with_the_volume_gets_a_key_and_never_the_password(rig):
    await rig.run("backup")
    given = {(name, r.repository.password) for name, r in rig.asked if name != MASTER and r.repository.password}
    assert given == {(rig.node(), keys.derive(password(rig), NAMESPACE))}
    assert password(rig) in repository(rig).keys.values()
    rig.asked.clear()
    await rig.run("backup")
    costly = [request.step for _, request in rig.asked if request.repository.password]
    assert costly == [Step.SNAPSHOTS, Step.SNAPSHOTS, Step.BACK_UP, Step.MARK]


@with_database
async def test_a_missing_or_changed_password_is_an_error_and_never_a_first_use(rig):
    await rig.run("backup")
    saved, before = password(rig), writes(rig)
    await rig.client.delete(resources.SECRETS, PASSWORD_SECRET, SYSTEM)
    await rig.new_leader()
    assert "is missing" in (await rig.run("backup")).message
    await put_password(rig, Password("another"))
    assert "does not open" in (await rig.run("backup")).message
    assert writes(rig) == before
    assert reasons(rig) == ["BackupPasswordWrong"]
    await put_password(rig, Password(saved))
    assert (await rig.run("backup")).phase == "Succeeded"
    assert reasons(rig) == []


@with_database
async def test_another_cluster_and_a_drill_only_read_until_they_take_over(rig):
    await rig.run("backup")
    former, before = state(rig)["cluster"], writes(rig)
    await rig.client.delete(resources.CONFIG_MAPS, backup_state.NAME, SYSTEM)
    assert f"belongs to cluster {former}" in (await rig.run("backup")).message
    assert f"from cluster {former}" in (await rig.run("restore", overwrite=True)).message
    assert (await ask(rig, "remove", NAMESPACE, (listing(rig).backups[0].id,))).failed
    assert writes(rig) == before
    assert reasons(rig) == ["BackupNotOwner"]
    assert not (await ask(rig, "take-over", "_owner")).failed
    assert (await rig.run("backup")).phase == "Succeeded"
    before = writes(rig)
    rig.settings.set(msgspec.structs.replace(rig.settings.current, drill=True))
    configure(rig, destination="/mnt/empty")
    assert "is a drill" in (await rig.run("backup")).message
    assert writes(rig) == before


@with_database
async def test_held_backups_are_restored_and_go_on_at_a_new_destination(rig):
    await rig.run("backup")
    await rig.client.patch(resources.CONFIG_MAPS, backup_state.NAME, {"data": {"held-at": "/mnt/backup"}}, SYSTEM)
    # The masters restart during a lock-out.
    await rig.new_leader()
    before = writes(rig)
    assert "backups are held" in (await rig.run("backup")).message
    assert (await rig.run("restore", overwrite=True)).phase == "Succeeded"
    assert writes(rig) == before
    assert "backups are held" in state(rig)[backup_state.STATUS]
    configure(rig, destination="/mnt/new")
    assert (await rig.run("backup")).phase == "Succeeded"


@with_database
async def test_a_backup_that_outlasts_the_ownership_is_not_marked(rig):
    rig.slow[Step.BACK_UP] = 40
    await rig.submit("backup")
    await rig.until(lambda: bool(rig.steps(Step.BACK_UP)))
    repository(rig, "_owner").snapshots.append((pb.VolumeBackup(id="o", tags=["owner=other", "term=2"]), None))
    assert "belongs to cluster other" in (await rig.result()).message
    assert listing(rig).backups == []


@with_database
async def test_the_repository_of_0_2_0_is_restored_by_another_cluster_which_writes_nothing(rig):
    old = rig.repositories[f"/mnt/old/{NAMESPACE}", ""] = FakeRepository(iter(range(900, 999)), "of 0.2.0")
    old.snapshots.append((pb.VolumeBackup(id="0ld", claim=CLAIM, tags=["uid=gone"]), "old rows"))
    await asyncio.sleep(5)
    before = writes(rig)
    configure(rig, destination="/mnt/old")
    assert "does not open" in (await rig.run("backup")).message
    await put_password(rig, Password("of 0.2.0"))
    assert "from version 0.2.0" in (await rig.run("restore", overwrite=True)).message
    assert rig.data() == "old rows"
    assert writes(rig) == before
    await ask(rig, "take-over", "_owner")
    assert (await rig.run("backup")).phase == "Succeeded"
    assert rig.steps(Step.BACK_UP)[0].repository.password != "of 0.2.0"
    assert reasons(rig) == ["BackupPasswordExposed"]


@pytest.mark.parametrize("after", [0.2, 0.9, 1.4, 2.0])
@with_database
async def test_a_new_leader_finishes_a_change_of_the_password(rig, after):
    await rig.run("backup")
    repository(rig).keys["own"] = "added with restic"
    await put_password(rig, Password("new", True, (Password(password(rig), True),)))
    await asyncio.sleep(after)
    await rig.new_leader()
    assert (await rig.run("restore", overwrite=True)).phase == "Succeeded"
    await asyncio.sleep(10)
    assert set(repository(rig).keys.values()) == {"new", keys.derive("new", NAMESPACE), "added with restic"}
    assert set(repository(rig, "_owner").keys.values()) == {"new", keys.derive("new", "_owner")}


@with_database
async def test_nodes_do_the_steps_where_the_master_has_no_share(rig):
    await asyncio.sleep(5)
    rig.master.mounts = False
    configure(rig, destination="/mnt/nodes")
    assert (await rig.run("backup")).phase == "Succeeded"
    assert (await rig.run("restore", overwrite=True)).phase == "Succeeded"
    assert reasons(rig) == ["BackupDestinationNotOnMasters"]
    assert all(machine != MASTER for _, machine in rig.repositories)
    assert all(password(rig) not in str(request) for name, request in rig.asked if name != MASTER)
    rig.master.mounts = True
    await rig.new_leader()
    await asyncio.sleep(10)
    assert password(rig) in repository(rig, destination="/mnt/nodes").keys.values()


@with_database
async def test_retention_and_removal_need_no_backup_to_succeed(rig):
    for _ in range(3):
        await rig.run("backup")
    rig.failing[Step.BACK_UP] = "restic: no space left on device"
    assert "kybern backup remove" in (await rig.run("backup")).message
    configure(rig, keep_last=2, keep_daily=0)
    await asyncio.sleep(5)
    second, third = listing(rig).backups
    await ask(rig, "remove", NAMESPACE, (third.id,))
    assert listing(rig).backups == [second]
    assert rig.last_backup().id == second.id


@with_database
async def test_times_from_a_clock_that_was_ahead_hold_nothing_up(rig):
    await rig.run("backup")
    await rig.new_leader()
    await asyncio.sleep(10)
    now, settings = rig.clock.now(), rig.settings.current.volume_backup
    tended = backup_state.records(state(rig), backup_state.REPOSITORY, MaintenanceRecord)[NAMESPACE]
    assert min(due_times(NAMESPACE, tended, tended.keys, settings, now).values()) > now
    earlier = now - timedelta(hours=5)
    assert due_times(NAMESPACE, tended, tended.keys, settings, earlier) == {"tidy": earlier, "sample": earlier}
    new_claim = msgspec.convert({"metadata": {"name": "new", "creationTimestamp": now}}, AnyObject)
    assert schedule.next_backup(new_claim, "@daily", "/mnt/backup", earlier) == earlier


@with_database
async def test_a_lock_is_removed_only_once_it_is_not_renewed(rig):
    rig.agents.renew = 4
    await rig.run("backup")
    for lock in ("first", "renewed"):
        repository(rig).locks = {lock: True}
        assert "already locked" in (await rig.run("backup")).message
        await asyncio.sleep(LOCK_TIMEOUT)
    assert (await rig.run("backup")).phase == "Succeeded"


@with_database
async def test_a_check_finds_damage_and_a_repository_that_is_gone(rig):
    await rig.run("backup")
    repository(rig).damaged = True
    assert (await ask(rig, "check", NAMESPACE)).failed
    assert reasons(rig) == ["BackupCheckFailed"]
    kept = copy.copy(rig.repositories)
    del rig.repositories[f"/mnt/backup/{NAMESPACE}", ""]
    assert (await ask(rig, "check", NAMESPACE)).failed
    rig.repositories = kept
    repository(rig).damaged = False
    assert not (await ask(rig, "check", NAMESPACE)).failed
    assert reasons(rig) == []


@with_database
async def test_while_there_is_damage_backups_warn_and_push_no_older_one_out(rig):
    configure(rig, keep_last=1, keep_daily=0, keep_weekly=0, keep_monthly=0)
    await rig.run("backup")
    repository(rig).damaged = True
    command = f"`kybern backup check --repair -n {NAMESPACE}`"
    assert command in (await ask(rig, "check", NAMESPACE)).message
    assert command in (await rig.run("backup")).warnings[0]
    assert [len(backup.warnings) for backup in listing(rig).backups] == [0, 1]
    assert not rig.steps(Step.REPAIR)
    assert not (await ask(rig, "repair", NAMESPACE)).failed
    assert not (await rig.run("backup")).warnings
    assert len(listing(rig).backups) == 1
    assert reasons(rig) == []


@with_database
async def test_backups_that_a_repair_leaves_broken_are_named_until_they_are_removed(rig):
    for _ in range(3):
        await rig.run("backup")
    _, first, second = (backup.id for backup in listing(rig).backups)
    repository(rig).broken = [first, second]
    # A lost index file looks the same, and a repair brings its data back.
    assert "--repair" in (await ask(rig, "check", NAMESPACE)).message
    for action in ("repair", "check"):
        result = await ask(rig, action, NAMESPACE)
        assert result.failed
        assert f"`kybern backup remove {first} {second}`" in result.message
    assert not (await rig.run("backup")).warnings
    assert rig.steps(Step.BACK_UP)[-1].read_all
    for backup in (first, second):
        assert reasons(rig) == ["BackupBroken"]
        assert not (await ask(rig, "remove", NAMESPACE, (backup,))).failed
    assert len(listing(rig).backups) == 2
    assert reasons(rig) == []


@with_database
async def test_a_drill_repairs_nothing(rig):
    await rig.run("backup")
    rig.settings.set(msgspec.structs.replace(rig.settings.current, drill=True))
    assert "is a drill" in (await ask(rig, "repair", NAMESPACE)).message
    assert not rig.steps(Step.REPAIR)


@with_database
async def test_a_backup_that_does_not_come_is_overdue(rig):
    await rig.run("backup")
    configure(rig, schedule="@every 1h")
    await asyncio.sleep(5)
    assert reasons(rig, timedelta(hours=1.5)) == []
    assert reasons(rig, timedelta(hours=2.5)) == ["BackupOverdue"]


@with_database
async def test_a_backup_under_a_clock_that_was_ahead_is_not_called_new(rig):
    await rig.run("backup")
    configure(rig, schedule="@every 1h")
    await asyncio.sleep(5)
    ahead = rig.clock.now() + timedelta(days=30)
    last = msgspec.structs.replace(rig.last_backup(), attempted=ahead, succeeded=ahead)
    await rig.annotate(volume_backups.LAST_BACKUP, record_json.encode(last))
    (finding,) = found(rig, timedelta(hours=7))
    assert "so a clock was wrong" in finding.cause
    assert " ago" not in finding.cause


@pytest.mark.parametrize("scheduled", [False, True])
@pytest.mark.parametrize("withdrawn", [False, True])
@with_database
async def test_a_backup_that_keeps_starting_over_is_overdue_until_it_ends(rig, scheduled, withdrawn):
    rig.slow = {Step.BACK_UP: 40}
    if scheduled:
        configure(rig, schedule="@every 2m")
    else:
        await rig.submit("backup")
    for starts in (1, 2, 3):
        while len(rig.steps(Step.BACK_UP)) < starts:  # noqa: ASYNC110 - on virtual time
            await asyncio.sleep(1)
        assert reasons(rig) == (["BackupOverdue"] if starts == 3 else [])
        await rig.new_leader()
    if withdrawn:
        await rig.annotate(REQUEST, None)
        await rig.annotate(volume_backups.SCHEDULE, "never")
    else:
        await asyncio.sleep(60)
        assert rig.last_backup().succeeded
    assert reasons(rig) == []


def test_hung_backups_delay_those_behind_them_but_never_close_the_node():
    async def scenario():
        clock = Rig().clock
        turns, began, start = NodeTurns(clock), {}, clock.monotonic()

        async def back_up(name, seconds, node="n1"):
            async with turns.take(node):
                began[name] = round(clock.monotonic() - start)
                await asyncio.sleep(seconds)

        work = [("quick", 1), ("hung", 3600), ("behind", 1), ("next", 3600), ("last", 1), ("elsewhere", 1, "n2")]
        await asyncio.gather(*(back_up(*one) for one in work))
        return began

    assert run_virtual(scenario()) == {
        "quick": 0,
        "elsewhere": 0,
        "hung": 1,
        "behind": 1 + SLICE,
        "next": 2 + SLICE,
        "last": 2 + 3 * SLICE,
    }


@with_database
async def test_a_destructive_request_from_an_earlier_epoch_is_not_carried_out(rig):
    await rig.run("backup")
    (backup,) = listing(rig).backups

    async def note_revision():
        data = {"revision.1": str(rig.client.revision)}
        await rig.client.patch(resources.CONFIG_MAPS, backup_state.NAME, {"data": data}, SYSTEM)

    await note_revision()
    rig.client.revision += 10**9
    for request in (("remove", NAMESPACE, (backup.id,)), ("repair", NAMESPACE), ("take-over", "_owner")):
        assert "the store was restored" in (await ask(rig, *request)).message
    assert not (await ask(rig, "check", NAMESPACE)).failed
    assert listing(rig).backups == [backup]
    await note_revision()
    await ask(rig, "remove", NAMESPACE, (backup.id,))
    assert not listing(rig).backups


@with_database
async def test_scheduled_checks_read_one_share_after_the_other_and_a_request_reads_all(rig):
    await rig.run("backup")
    configure(rig, check_schedule="@every 5m")
    await asyncio.sleep(14.5 * 300)
    await ask(rig, "check", NAMESPACE)
    shares = [step.share for step in rig.steps(Step.CHECK) if step.repository.location.endswith(NAMESPACE)]
    assert shares == [*(f"{n}/13" for n in range(1, 14)), "1/13", ""]


@with_database
async def test_a_check_whose_downloads_fail_finds_no_damage_and_waits_a_day(rig, monkeypatch):
    await rig.run("backup")
    do = FakeRepository.do

    def refuse(self, request):
        if request.step == Step.CHECK:
            raise BackupError("a download has failed")
        return do(self, request)

    monkeypatch.setattr(FakeRepository, "do", refuse)
    configure(rig, check_schedule="@every 1h")
    # The nodes' heartbeats are most of the work of these hours.
    rig.agents.renew = 6
    await asyncio.sleep(6 * 3600)
    assert len([step for step in rig.steps(Step.CHECK) if step.repository.location.endswith(NAMESPACE)]) == 1
    assert not (await rig.run("backup")).warnings
    assert reasons(rig) == ["BackupUpkeepFailed"]


@with_database
async def test_a_retention_run_does_not_hide_a_check_that_keeps_failing(rig, monkeypatch):
    await rig.run("backup")
    do, broken = FakeRepository.do, [True]

    def refuse(self, request):
        if request.step == Step.CHECK and broken and request.repository.location.endswith(NAMESPACE):
            raise BackupError("a download has failed")
        return do(self, request)

    monkeypatch.setattr(FakeRepository, "do", refuse)
    configure(rig, check_schedule="@every 1h")
    assert (await ask(rig, "check", NAMESPACE)).failed
    configure(rig, keep_daily=9)
    await asyncio.sleep(schedule.RETRY_INTERVAL.total_seconds() + 60)
    assert "/9/" in backup_state.records(state(rig), backup_state.REPOSITORY, MaintenanceRecord)[NAMESPACE].policy
    assert reasons(rig) == ["BackupUpkeepFailed"]
    broken.clear()
    await ask(rig, "check", NAMESPACE)
    assert not reasons(rig)
