"""An update of a Compose project, and its rollback with the data, each killed after every one of its writes."""

import asyncio
import itertools
from unittest import mock

import pytest

from cli.compose.cluster.lock import read_journal
from cli.compose.cluster.objects import ProjectClient
from cli.compose.cluster.rollout import Rollout, RolloutError
from cli.compose.cluster.state import read_state
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.draft.options import Consent
from cli.compose.verbs import move_out_command, run_command
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from cli.compose.verbs.up import Applier, ApplyOptions
from cli.util.compose_project import TerminalOutput
from kybern.api import resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.errors import UserError
from tests.property.master.volumes import scenario
from tests.property.master.volumes.compose import PROJECT, File
from tests.property.master.volumes.ledger import Container, rows_in
from tests.property.master.volumes.mixtures import COMPOSE, UPDATES
from tests.property.master.volumes.rest import Rest

OLD, NEW = File(version=1), File(version=2)


async def last_number(rig):
    return (await read_state(ProjectClient(Rest(rig), PROJECT, PROJECT))).history.current.number


class Story:
    """The project runs the old image. `containers` has each one that has written a row."""

    def __init__(self, rig, shop):
        self.rig, self.shop, self.containers = rig, shop, set[Container]()
        commit = rig.commit

        def noting(machine, container):
            self.containers.add(container)
            commit(machine, container)

        rig.commit = noting

    async def run(self, file=None, *, killed_after=0, to=1, **options):
        """Apply a file, or else go back `to` a deploy with its data. A killed command reaches the API no more."""
        writes = 0

        async def command(api):
            ask = api.ask

            async def until_killed(method, path, query, *more, **keywords):
                nonlocal writes
                if writes == killed_after > 0:
                    raise UserError("killed")
                writes += method != "GET" and "dryRun" not in query
                return await ask(method, path, query, *more, **keywords)

            api.ask = until_killed
            chosen = ApplyOptions(restore=file is None, to=None if file else to, **options)
            applier = Applier(ProjectClient(api, PROJECT, PROJECT), chosen, TerminalOutput(all_notes=True))
            await (applier.apply(file.project(), ConvertOptions()) if file else applier.roll_back())

        return await self.shop.terminal.run(f"compose up {file or '--rollback --with-data'} {killed_after=}", command)

    async def running(self, file):
        """The rows of the database, once it runs this file's image and has written another."""

        def found():
            containers = (each for machine in self.rig.machines.values() for each in machine.containers.values())
            return [each for each in containers if each.image == f"postgres:{file.version}"]

        await self.rig.until(found)
        for machine in self.rig.machines.values():
            self.rig.commit_on(machine)
        return rows_in(found()[0].mounts[0].directory)

    def migrated(self):
        return {row for each in self.containers if each.image == "postgres:2" for rows in each.commits for row in rows}


@pytest.mark.parametrize("killed", ["update", "rollback"])
def test_one_command_brings_back_the_old_image_and_the_old_rows(killed):
    async def script(rig, shop):
        story = Story(rig, shop)
        await shop.redeploy()
        for step in itertools.count(1):
            before, number = await story.running(OLD), await last_number(rig)
            first = await story.run(NEW, killed_after=step if killed == "update" else 0)
            if not first.has_succeeded:
                await asyncio.sleep(step % 2 * 8)
                assert (await story.run(NEW)).has_succeeded
            assert await story.running(NEW) & story.migrated()
            started = {each for each in story.containers if each.image == "postgres:2"}
            if killed == "rollback":
                first = await story.run(killed_after=step, to=number)
                await asyncio.sleep(step % 2 * 8)
            last = await story.run(to=number)
            assert last.has_succeeded
            assert first.says("is restored to the backup") or last.says("is restored to the backup")
            rows = await story.running(OLD)
            assert before - rows == set()
            assert rows & story.migrated() == set()
            assert {each for each in story.containers if each.image == "postgres:2"} == started
            # The command is typed once more, and what the old image has written since stays.
            assert (await story.run(to=number)).says("restored already")
            assert await story.running(OLD) >= rows
            if first.has_succeeded:
                assert step > 5
                return

    scenario.play(0, script, COMPOSE)


def test_the_noted_backup_outlasts_retention_and_an_update_needs_its_backup():
    async def script(rig, shop):
        story = Story(rig, shop)
        await shop.redeploy()
        await story.running(OLD)
        assert (await story.run()).says("no backup was made")
        await story.run(NEW)
        await story.running(NEW)
        await story.run(File(version=3))
        for _ in range(5):
            await shop.back_up_all()
            await asyncio.sleep(20)
        assert (await story.run()).has_succeeded
        assert not await story.running(OLD) & story.migrated()

        await rig.power_off(next(name for name, machine in rig.machines.items() if machine.containers))
        await asyncio.sleep(60)
        assert (await story.run(NEW)).says("cannot be backed up")
        assert "postgres:2" not in str(rig.client.read(STATEFUL_SETS, "db", PROJECT)["spec"])
        await shop.bring_all_back()
        await story.running(OLD)
        number = await last_number(rig)
        assert (await story.run(NEW, backup=False)).has_succeeded
        assert (await story.run(to=number)).says("no backup was made")

    scenario.play(0, script, COMPOSE)


def test_a_second_attempt_at_an_update_keeps_the_backup_from_before_the_first(monkeypatch):
    async def fail(_rollout, names, **_options):
        if names:
            raise RolloutError("db is not healthy", None, "")

    async def script(rig, shop):
        story = Story(rig, shop)
        await shop.redeploy()
        await story.running(OLD)
        with monkeypatch.context() as patched:
            patched.setattr(Rollout, "wait", fail)
            for file in (NEW, File(version=3)):
                outcome = await story.run(file, wait=True)
                assert outcome.says("not healthy")
                assert outcome.says("volume data backed up")
                await story.running(file)
        assert (await story.run()).has_succeeded
        assert not await story.running(OLD) & story.migrated()

    scenario.play(0, script, COMPOSE)


async def take_down(story):
    async def command(api):
        lifecycle = Lifecycle(ProjectClient(api, PROJECT, PROJECT), TerminalOutput(all_notes=True))
        await lifecycle.down(Scope(), volumes=False, orphans=False)

    assert (await story.shop.terminal.run("compose down", command)).has_succeeded


async def start_command(story, file, service="db"):
    """As `kybern compose stop` and `run --detach`. The command goes on writing."""

    async def command(api):
        client, options = (
            ProjectClient(api, PROJECT, PROJECT),
            ApplyOptions(services=[service], idle=[service]),
        )
        await Lifecycle(client, TerminalOutput(all_notes=True)).stop(Scope())
        converted = await Applier(client, options, TerminalOutput(all_notes=True)).apply(
            file.project(), ConvertOptions()
        )
        await client.apply(
            run_command.pod_of(
                run_command.workload_of(converted, service), run_command.Run(service, name="command"), {}
            ),
            force=False,
        )

    assert (await story.shop.terminal.run(f"compose run {file}", command)).has_succeeded
    assert await story.running(file) & story.migrated()


@pytest.mark.parametrize("service", ["db", "migrate"])
@pytest.mark.parametrize("then", ["runs", "ends", "up"])
def test_a_migration_by_run_is_undone_and_nothing_before_it(service, then):
    async def script(rig, shop):
        story = Story(rig, shop)
        # An earlier update has left a backup too, which lacks the rows since.
        await story.run(File(version=0))
        await story.running(File(version=0))
        await story.run(OLD)
        before = await story.running(OLD)
        number = await last_number(rig)
        await start_command(story, File(version=2, tool=service != "db"), service)
        if then != "runs":
            await rig.client.delete(resources.PODS, "command", PROJECT)
            await asyncio.sleep(40)
        if then == "up":
            assert (await story.run(NEW)).says("backed up")
        assert (await story.run(to=number)).has_succeeded
        await type_verb(story, Lifecycle.start)
        await asyncio.sleep(60)
        assert not [pod for pod in rig.client.stored(resources.PODS, PROJECT) if pod["metadata"]["name"] == "command"]
        rows = await story.running(OLD)
        assert before - rows == set()
        assert rows & story.migrated() == set()

    scenario.play(0, script, COMPOSE)


@pytest.mark.parametrize("options", [{"renames": {"db": "database"}}, {"prune": True}])
def test_an_update_that_renames_its_service_has_a_way_back(options):
    async def script(rig, shop):
        story = Story(rig, shop)
        await shop.redeploy()
        before = await story.running(OLD)
        await story.run(File(service="database", version=2), **options)
        await story.running(NEW)
        assert (await story.run()).says("nothing was changed, because that deploy needs db")
        assert (await story.run(NEW, renames={"database": "db"})).has_succeeded
        assert (await story.run()).has_succeeded
        rows = await story.running(OLD)
        assert before - rows == set()
        assert rows & story.migrated() == set()

    scenario.play(0, script, COMPOSE)


def test_a_pod_that_would_make_the_restore_fail_stops_the_rollback_before_the_services():
    async def script(rig, shop):
        story = Story(rig, shop)
        await shop.redeploy()
        await story.running(OLD)
        await story.run(NEW)
        await story.running(NEW)
        spec = rig.client.read(STATEFUL_SETS, "db", PROJECT)["spec"]["template"]["spec"]
        # It stays unscheduled, because the ledger allows no second writer.
        debug = {"metadata": {"name": "debug"}, "spec": {**spec, "nodeSelector": {"no": "node"}}}
        await rig.client.create(resources.PODS, debug, PROJECT)
        assert (await story.run()).says("nothing was changed, because the pod debug")
        assert rig.client.read(STATEFUL_SETS, "db", PROJECT)["spec"]["replicas"] == 1
        await rig.client.delete(resources.PODS, "debug", PROJECT)
        labels = {"app": "other"}
        template = {"metadata": {"labels": labels}, "spec": spec}
        other = {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}
        await rig.client.create(STATEFUL_SETS, {"metadata": {"name": "other"}, "spec": other}, PROJECT)
        await asyncio.sleep(40)
        assert (await story.run()).says("what statefulset/other has written to the volume data is lost too")

    scenario.play(0, script, COMPOSE)


@pytest.mark.parametrize("steps", ["down up", "up down up", "down run down up", "fail down newer"])
def test_the_way_back_outlasts_down(steps, monkeypatch):
    async def fail(_rollout, names, **_options):
        if names:
            raise RolloutError("db is not healthy", None, "")

    async def script(rig, shop):
        story = Story(rig, shop)
        await shop.redeploy()
        before = await story.running(OLD)
        for step in steps.split():
            if step == "down":
                with monkeypatch.context() as patched:
                    patched.setattr(Rollout, "wait", fail)
                    await take_down(story)
            elif step == "run":
                await start_command(story, NEW)
            else:
                file = File(version=3) if step == "newer" else NEW
                with monkeypatch.context() as patched:
                    patched.setattr(Rollout, "wait", fail)
                    assert (await story.run(file, wait=step == "fail")).has_succeeded != (step == "fail")
                await story.running(file)
        assert (await story.run()).has_succeeded
        rows = await story.running(OLD)
        assert before - rows == set()
        assert rows & story.migrated() == set()

    scenario.play(0, script, COMPOSE)


async def type_verb(story, verb):
    async def command(api):
        await verb(Lifecycle(ProjectClient(api, PROJECT, PROJECT), TerminalOutput(all_notes=True)), Scope())

    return await story.shop.terminal.run(f"compose {verb.__name__}", command)


async def move_out(story):
    """Docker and the transfer of the files are left out."""

    async def command(api):
        client = ProjectClient(api, PROJECT, PROJECT)

        async def receive(*_):
            holder = (await read_journal(client))[0].holder
            assert holder is not None, "the project is not locked during the copy"
            return mock.Mock(warnings=[])

        exports.receive = receive
        await move_out_command.move_out(client, OLD.project(), TerminalOutput(all_notes=True), set_aside=True)

    exports = mock.Mock(check=mock.AsyncMock())
    volumes = mock.Mock(ASIDE="-before-", unfinished=lambda *_: {})
    with mock.patch.multiple(
        move_out_command, exports=exports, docker_volumes=volumes, blockers=mock.Mock(), has_docker=lambda: True
    ):
        assert (await story.shop.terminal.run("compose move-out", command)).has_succeeded


@pytest.mark.parametrize("choice", ["start", "no data", "move in"])
def test_after_move_out_no_apply_starts_on_the_stale_claim_unasked(choice):
    async def script(rig, shop):
        story = Story(rig, shop)
        await story.run(File(version=0))
        await story.running(File(version=0))
        await story.run(OLD)
        before = await story.running(OLD)
        await move_out(story)
        if choice != "start":
            await take_down(story)
        assert not (await story.run()).has_succeeded
        for idle in ([], ["db"]):
            outcome = await story.run(OLD, idle=idle)
            assert not outcome.has_succeeded
            assert outcome.says("move-out")
        assert not any(machine.containers for machine in rig.machines.values())
        if choice == "move in":
            rig.ledger.delete(rig.client.read(PERSISTENT_VOLUME_CLAIMS, "data", PROJECT)["metadata"]["uid"])
            await rig.client.delete(PERSISTENT_VOLUME_CLAIMS, "data", PROJECT)
            await rig.until(lambda: not rig.client.stored(PERSISTENT_VOLUME_CLAIMS, PROJECT))
            assert (await story.run(OLD, consent=Consent(copy_again=["data"]))).says("copying Docker")
        else:
            chosen = type_verb(story, Lifecycle.start) if choice == "start" else story.run(OLD, with_data=False)
            assert (await chosen).says("move-out")
            assert await story.running(OLD) >= before
        assert (await story.run(OLD)).has_succeeded

    scenario.play(0, script, COMPOSE)


@pytest.mark.slow
def test_updates_are_undone_among_other_edits_and_faults():
    assert sum(scenario.play(seed, None, UPDATES).effects["compose: rolled back with data"] for seed in range(40)) > 5
