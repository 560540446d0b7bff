"""The marks of consistency, their findings, and the claims that are backed up together."""

import asyncio
import functools

import msgspec

from kybern.api.records.backups import volume_backups
from kybern.backups import marks
from kybern.clock import run_virtual
from kybern.config.models import Cluster
from master.explain.cluster_state import AnyObject
from master.explain.kinds import backups
from tests.unit.master.controllers.backups.rig import CLAIM, Rig, Step

LOG = "log-db-0"


def on_virtual_time(test):
    @functools.wraps(test)
    def run():
        run_virtual(test())

    return run


def configure(rig, pause="auto", **fields):
    settings = msgspec.structs.replace(rig.settings.current.volume_backup, **fields)
    rig.settings.set(Cluster(volume_backup=settings, volume_backup_pause=pause))


def stored(rig):
    snapshots = rig.repositories["/mnt/backup/default", ""].snapshots
    return marks.classify([snapshot for snapshot, _ in snapshots]).backups


def findings(rig):
    claims = [msgspec.convert(rig.claim(), AnyObject)]
    volumes = [msgspec.convert(rig.volume(), AnyObject)]
    cluster = rig.settings.current
    found = backups.findings({}, claims, volumes, cluster.volume_backup, rig.clock.now(), cluster.volume_backup_pause)
    return {finding.reason: finding.next.command for finding in found}


@on_virtual_time
async def test_a_cluster_without_pauses_marks_a_torn_backup_and_names_the_command_that_switches_the_pause_on():
    async with Rig().database() as rig:
        rig.busy = True
        configure(rig, pause="never")
        result = await rig.run("backup")
        assert result.warnings[0].startswith("not consistent")
        command = "kybern config set volume_backup_pause=auto"
        assert findings(rig) == {"BackupNotConsistent": command}
        assert "not consistent" in (await rig.run("restore", overwrite=True)).warnings[0]
        configure(rig, pause="auto")
        assert findings(rig) == {"BackupNotConsistent": f"kybern backup volume run {CLAIM}"}
        await rig.until(lambda: bool(rig.ready()))
        await rig.run("backup")
        assert [backup.consistent for backup in stored(rig)] == [False, True]
        assert findings(rig) == {}


@on_virtual_time
async def test_a_schedule_backs_up_the_claims_of_a_pod_at_one_moment_and_only_once():
    async with Rig().database(volumes=("data", "log")) as rig:
        configure(rig, schedule="@every 10m")
        await asyncio.sleep(800)
        assert len(rig.steps(Step.BACK_UP)) == 1
        data, log = sorted(stored(rig), key=lambda backup: backup.claim)
        assert data.together == (LOG,)
        assert log.together == (CLAIM,)
        assert data.moment == log.moment != ""
        assert rig.last_backup(LOG).id == log.id


@on_virtual_time
async def test_a_claim_that_fails_or_wants_no_backups_does_not_keep_another_from_its_backup():
    async with Rig().database(volumes=("data", "log", "cache")) as rig:
        await rig.annotate(volume_backups.SCHEDULE, "never", "cache-db-0")
        del rig.disks[rig.node(LOG)][rig.path(LOG)]
        result = await rig.run("backup")
        assert result.phase == "Succeeded"
        assert [(b.claim, b.together) for b in stored(rig)] == [(CLAIM, ())]
        assert f"not of one moment with {LOG}: {LOG} was not backed up" in result.warnings
        assert "data is missing" in rig.last_backup(LOG).error


@on_virtual_time
async def test_an_older_agent_is_not_asked_to_pause_and_its_backups_are_of_unknown_consistency():
    async with Rig().database(volumes=("data", "log")) as rig:
        rig.old_agents = True
        configure(rig, schedule="@every 10m")
        await asyncio.sleep(800)
        assert not any(hook.pause for request in rig.steps(Step.BACK_UP) for hook in request.hooks)
        assert sorted((b.claim, b.consistent, b.together) for b in stored(rig)) == [(CLAIM, None, ()), (LOG, None, ())]
