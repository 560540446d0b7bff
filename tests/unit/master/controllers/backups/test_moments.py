"""The claims of a project or a StatefulSet are read at one moment, or marked. Of the nodes, only the seats are real."""

import asyncio
import contextlib
from datetime import timedelta

import msgspec
import pytest

from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_IDENTITY
from kybern.api.records.backups.volume_backups import SCHEDULE
from kybern.api.records.backups.volume_transfers import MAX_GROUP
from kybern.api.types import Pod
from kybern.api.types.workloads import StatefulSet
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.backups import consistency, marks, retention
from kybern.backups.errors import BackupError
from kybern.client.interface import Propagation
from kybern.clock import run_virtual
from master.controllers.backups import moments
from master.controllers.util.volumes import Item
from node.backup.barrier import Seats, Stage
from tests.unit.master.cluster import NAMESPACE
from tests.unit.master.controllers.backups.rig import Rig, Step

A, B, C = CLAIMS = tuple(f"data-db-{number}" for number in range(3))


class Project(Rig):
    """Three pods on three nodes, each with a claim. `trouble` says what is wrong with the last.

    Either the label of a Compose project ties the claims together, or with `is_set` the pods' StatefulSet.
    """

    def __init__(self, trouble="", *, is_set=False):
        super().__init__()
        self.trouble, self.is_set, self.seats = trouble, is_set, Seats()
        # By claim, when each of its pauses began and ended.
        self.pauses = {name: list[tuple[float, float]]() for name in CLAIMS}

    @contextlib.asynccontextmanager
    async def started(self, labelled=CLAIMS):
        async with self.database():
            await self.client.patch(STATEFUL_SETS, "db", {"spec": {"replicas": 3}}, NAMESPACE)
            await self.until(lambda: len(self.ready()) == 3)
            assert len(set(map(self.node, CLAIMS))) == 3
            for name in CLAIMS:
                self.disks[self.node(name)][self.path(name)] = ("first", "rows")
                patch = {"metadata": {"annotations": {VOLUME_IDENTITY: "first"}}}
                await self.client.patch(PERSISTENT_VOLUMES, self.volume(name)["metadata"]["name"], patch)
                project = "shop" if name in labelled and not self.is_set else name
                patch = {"metadata": {"labels": {LABEL_COMPOSE_PROJECT: project}}}
                await self.client.patch(PERSISTENT_VOLUME_CLAIMS, name, patch, NAMESPACE)
            if not self.is_set:
                await self.client.delete(STATEFUL_SETS, "db", NAMESPACE, propagation=Propagation.ORPHAN)
                await asyncio.sleep(5)
            if self.trouble == "lost":
                await self.lose(self.node(C))
            yield self

    async def step_on(self, name, request):
        trouble = self.trouble if request.step in (Step.MEET, Step.BACK_UP) and name == self.node(C) else ""
        if trouble == "silent":
            await asyncio.sleep(60 if request.step == Step.MEET else 3000)
            raise StatusError(502, Reason.INTERNAL, "its agent does not answer")
        if request.step == Step.MEET:
            await asyncio.sleep(0.05)
            return await self.seats.answer(request)
        if trouble == "broken":
            raise BackupError("its disk fails")
        held_at = await self._read(request, trouble) if request.step == Step.BACK_UP else 0
        if trouble == "fails late":
            raise BackupError("a file cannot be read")
        response = await super().step_on(name, request)
        response.held_at = held_at
        return response

    async def _read(self, request, trouble):
        seat, pauses = self.seats.of(request), self.pauses[request.claim]
        await asyncio.sleep(3000 if trouble == "slow" else 20 * CLAIMS.index(request.claim))
        while True:
            await seat.meet(Stage.READY)
            await asyncio.sleep(30 if trouble == "late" or (trouble == "late once" and not pauses) else 0)
            began = self.clock.monotonic()
            held_at = await seat.hold(2)
            pauses.append((began, self.clock.monotonic()))
            await asyncio.sleep(3000 if trouble == "slow after its pause" else 0)
            if not await seat.end_round(again=not held_at):
                return held_at

    def backups(self):
        return marks.classify([one for one, _ in self.repositories["/mnt/backup/default", ""].snapshots]).backups


@pytest.mark.parametrize(("trouble", "is_set"), [("", False), ("late once", False), ("", True)])
def test_a_schedule_reads_a_project_or_a_stateful_set_once_and_at_one_moment(trouble, is_set):
    async def story():
        async with Project(trouble, is_set=is_set).started() as rig:
            for name in CLAIMS:
                await rig.annotate(SCHEDULE, "@every 10m", name)
            await asyncio.sleep(900)
            assert [(b.apart, len(b.together), b.warnings) for b in rig.backups()] == [((), 2, ())] * 3
            starts, ends = zip(*(pauses[-1] for pauses in rig.pauses.values()), strict=True)
            assert max(starts) <= min(ends)

    run_virtual(story())


@pytest.mark.parametrize(
    ("trouble", "reason"),
    [
        ("late", "could not be paused at the same time"),
        # These wait for long timeouts.
        pytest.param("slow", "not ready within", marks=pytest.mark.slow),
        pytest.param("silent", "did not answer", marks=pytest.mark.slow),
        ("broken", "was not backed up"),
        ("lost", "was not backed up"),
    ],
)
def test_the_others_go_on_without_a_claim_in_trouble_and_are_marked(trouble, reason):
    async def story():
        async with Project(trouble).started() as rig:
            await rig.submit("backup")
            await asyncio.sleep(900)
            backups = [backup for backup in rig.backups() if backup.claim != C]
            assert [(consistency.word(backup), backup.apart) for backup in backups] == [("alone", (C,))] * 2
            assert f"not of one moment with {C}" in next(consistency.restore_warnings(backups, backups))
            assert all(end - start < consistency.MAX_AUTOMATIC_PAUSE for start, end in rig.pauses[A])
            if trouble in ("slow", "silent"):
                await asyncio.sleep(3000)
            result = await rig.result()
            assert result.phase == "Succeeded"
            assert reason in result.warnings[0]
            is_saved = trouble in ("late", "slow")
            assert [backup.apart for backup in rig.backups() if backup.claim == C] == [(A, B)] * is_saved

    run_virtual(story())


@pytest.mark.parametrize("trouble", ["late", "lost"])
def test_a_stateful_set_goes_on_without_a_member_in_trouble_and_is_marked(trouble):
    async def story():
        async with Project(trouble, is_set=True).started() as rig:
            await rig.submit("backup")
            await asyncio.sleep(400)
            marked = [(consistency.word(backup), backup.apart) for backup in rig.backups() if backup.claim != C]
            assert marked == [("alone", (C,))] * 2
            assert len(rig.pauses[A]) <= 3
            assert all(end - start < consistency.MAX_AUTOMATIC_PAUSE for start, end in rig.pauses[A])

    run_virtual(story())


@pytest.mark.parametrize(("replicas", "saved"), [(2, [A, B]), (0, [A, B, C])])
def test_a_scaled_down_member_stays_out_unless_the_whole_stateful_set_is_stopped(replicas, saved):
    async def story():
        async with Project(is_set=True).started() as rig:
            await rig.client.patch(STATEFUL_SETS, "db", {"spec": {"replicas": replicas}}, NAMESPACE)
            await asyncio.sleep(120)
            await rig.run("backup")
            assert [(backup.claim, backup.apart) for backup in rig.backups()] == [(name, ()) for name in saved]

    run_virtual(story())


def member(owner: str, *claims: str) -> Pod:
    """A pod of a StatefulSet that writes to these claims."""
    spec = {
        "containers": [{"name": "db", "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in claims]}],
        "volumes": [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims],
    }
    reference = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": owner, "uid": owner, "controller": True}
    return msgspec.convert({"metadata": {"ownerReferences": [reference]}, "spec": spec}, Pod)


def test_a_member_counts_without_its_pod_and_while_it_is_being_scaled_down():
    spec = {"replicas": 2, "ordinals": {"start": 1}, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}
    sets = [msgspec.convert({"metadata": {"name": "db", "uid": "db"}, "spec": spec}, StatefulSet)]
    names = [*(f"data-db-{number}" for number in range(5)), "data-db-01", "data-db-1-1", "shared"]
    claims = [msgspec.convert({"metadata": {"name": name}}, Item) for name in names]
    pods = [member("db", "data-db-3", "shared"), member("db-1", "data-db-1-1")]
    assert moments.of_one_moment(["data-db-2"], claims, pods, sets) == ["data-db-2", "data-db-1", "data-db-3", "shared"]


def test_a_large_set_is_read_in_fixed_batches_that_part_no_pod():
    own = [[f"{kind}-db-{number}" for kind in ("data", "log", "wal")] for number in range(50)]
    names, pods = [name for claims in own for name in claims], [member("db", *claims) for claims in own]
    batches = {name: moments.batch([name, *sorted(set(names) - {name})], pods) for name in names}
    assert all(batch[0] == name for name, batch in batches.items())
    # So one round of backups pauses each pod once.
    assert sorted(map(len, set(map(frozenset, batches.values())))) == [24, 63, 63]
    assert all(set(claims) <= set(batches[claims[0]]) for claims in own)
    assert len(moments.batch(names, [member("db", *names)])) == MAX_GROUP


def test_a_long_upload_after_the_pause_does_not_part_the_claims():
    async def story():
        async with Project("slow after its pause").started() as rig:
            await rig.submit("backup")
            await asyncio.sleep(3300)
            assert [(backup.apart, backup.warnings) for backup in rig.backups()] == [((), ())] * 3

    run_virtual(story())


def test_the_retries_of_a_broken_claim_push_out_no_backups_of_the_others():
    async def story():
        async with Project("broken").started() as rig:
            assert (await rig.run("backup", C)).phase == "Failed"
            assert rig.backups() == []

    run_virtual(story())


@pytest.mark.parametrize(("group", "saved"), [((), [A, B]), ((C,), [A, B, C])])
def test_another_project_takes_part_only_on_request(group, saved):
    async def story():
        async with Project().started(labelled=(A, B)) as rig:
            await rig.run("backup", group=group)
            assert [(backup.claim, backup.apart) for backup in rig.backups()] == [(name, ()) for name in saved]

    run_virtual(story())


def test_retention_spares_the_newest_backup_of_one_moment():
    async def story():
        async with Project().started() as rig:
            await rig.run("backup")
            return rig.backups()[0]

    whole = run_virtual(story())
    later = [msgspec.structs.replace(whole, id=str(n), sequence=n, apart=(B,), own=True) for n in (8, 9)]
    assert retention.expired([whole, *later], {"last": 1}) == later[:1]


def test_a_rarer_schedule_stays_rare_and_its_backups_are_of_one_moment():
    async def story():
        async with Project().started() as rig:
            for name, minutes in ((A, 10), (B, 10), (C, 35)):
                await rig.annotate(SCHEDULE, f"@every {minutes}m", name)
            await asyncio.sleep(2300)
            apart = {name: [b.apart for b in rig.backups() if b.claim == name] for name in (A, C)}
            assert apart == {A: [(C,), (C,), ()], C: [()]}

    run_virtual(story())


@pytest.mark.slow
def test_the_retries_of_a_broken_claim_cease_to_pause_the_others():
    async def story():
        async with Project("fails late").started() as rig:
            for name in CLAIMS:
                await rig.annotate(SCHEDULE, "@every 2h", name)
            await asyncio.sleep(3 * 3600)
            assert len(rig.pauses[A]) == 2
            assert len(rig.pauses[C]) > 4

    run_virtual(story())


def test_retention_keeps_the_backup_of_each_day_that_fits_a_rarer_claim():
    async def story():
        async with Project().started() as rig:
            await rig.run("backup")
            return rig.backups()[0]

    first, replace = run_virtual(story()), msgspec.structs.replace
    hourly = [
        replace(first, id=str(n), sequence=n, time=first.time + timedelta(hours=n), apart=() if n % 24 == 3 else (B,))
        for n in range(1, 72)
    ]
    assert retention.retained(hourly, {"last": 1, "daily": 3}) == {"3", "27", "51", "71"}
