"""What the commands of a Compose project with several services back up, stop, restore and delete."""

import asyncio
import json
from typing import Any

import pytest

from cli.compose.cluster.objects import ProjectClient
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.project import LoadOptions, load
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from cli.compose.verbs.up import Applier, ApplyOptions
from cli.util.compose_project import TerminalOutput
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.records.backups.volume_backups import ROLLBACK_BACKUP, SCHEDULE
from tests.property.master.volumes import scenario
from tests.property.master.volumes.compose import PROJECT
from tests.property.master.volumes.mixtures import COMPOSE


class Project:
    """`web` depends on `api`, and that on `db`. `mail` stands alone. Each has a volume of its own name."""

    def __init__(self, rig, shop, folder):
        self.rig, self.terminal, self.file = rig, shop.terminal, folder / "compose.yaml"
        self.services: dict[str, Any] = {
            name: {"image": f"{name}:1", "restart": "always", "volumes": [f"{name}:/{name}"], "depends_on": after}
            for name, after in {"web": ["api"], "api": ["db"], "db": [], "mail": []}.items()
        }
        self.volumes: dict[str, Any] = {name: {} for name in self.services}
        self.requests = list[Any]()

    def load(self):
        self.file.write_text(json.dumps({"services": self.services, "volumes": self.volumes}))
        return load(LoadOptions([self.file], name=PROJECT))

    async def type(self, title, work, *, fails=False):
        async def command(api):
            ask = api.ask

            async def noting(method, path, query, *more, **keywords):
                self.requests.append((method, path, more))
                return await ask(method, path, query, *more, **keywords)

            api.ask = noting
            await work(ProjectClient(api, PROJECT, PROJECT), TerminalOutput(all_notes=True))

        outcome = await self.terminal.run(f"compose {title}", command)
        assert outcome.has_succeeded != fails
        return outcome

    async def up(self, *updated, fails=False, **options):
        for name in updated:
            self.services[name]["image"] += "1"
        chosen, project = ApplyOptions(**options), self.load()
        outcome = await self.type(
            "up", lambda c, o: Applier(c, chosen, o).apply(project, ConvertOptions()), fails=fails
        )
        await asyncio.sleep(10)
        return outcome

    async def roll_back(self, *, fails=False, **options):
        chosen = ApplyOptions(**options)
        outcome = await self.type("up --rollback", lambda c, o: Applier(c, chosen, o).roll_back(), fails=fails)
        await asyncio.sleep(10)
        return outcome

    async def down(self, *names, volumes=True, **options):
        """The ledger is told that any claim may go, so a test asserts which have."""
        for claim in self.claims().values() if volumes else ():
            self.rig.ledger.delete(claim["uid"])
        scope = Scope(names, self.load())
        return await self.type(
            "down", lambda c, o: Lifecycle(c, o).down(scope, volumes=volumes, orphans=False, **options)
        )

    def claims(self):
        stored = self.rig.client.stored(PERSISTENT_VOLUME_CLAIMS, PROJECT)
        return {c["metadata"]["name"]: c["metadata"] for c in stored if "deletionTimestamp" not in c["metadata"]}

    def backed_up(self):
        return {name for name, metadata in self.claims().items() if ROLLBACK_BACKUP in metadata.get("annotations", ())}

    def running(self):
        return {each.image: each for machine in self.rig.machines.values() for each in machine.containers.values()}


def play(folder, story):
    async def script(rig, shop):
        project = Project(rig, shop, folder)
        await project.up()
        await story(project)

    scenario.play(0, script, COMPOSE)


@pytest.mark.parametrize(("updated", "reached"), [("web", {"web", "api", "db"}), ("db", {"db"})])
def test_an_update_backs_up_and_restores_the_databases_that_it_depends_on(tmp_path, updated, reached):
    async def story(project):
        before = project.running()
        await project.up(updated)
        assert project.backed_up() == reached
        after = project.running()
        said = await project.roll_back(restore=True, to=1, dry_run=True)
        assert {name for name in project.volumes if said.says(f"volume {name} is restored to")} == reached
        assert project.running() == after
        await project.roll_back(restore=True, to=1)
        assert {name for name in project.services if project.running()[f"{name}:1"] != before[f"{name}:1"]} == reached

    play(tmp_path, story)


def test_a_volume_that_is_left_out_of_the_backup_is_named(tmp_path):
    async def story(project):
        never = {"metadata": {"annotations": {SCHEDULE: "never"}}}
        for claim in ("web", "api"):
            await project.rig.client.patch(PERSISTENT_VOLUME_CLAIMS, claim, never, PROJECT)
        project.volumes["mail"] = {"external": True, "name": f"{PROJECT}_mail"}
        said = await project.up("web", "mail")
        assert project.backed_up() == {"db"}
        assert said.says("web is not backed up before the update: its annotation")
        assert said.says("mail is not backed up before the update: it is external")
        assert said.says("api is not backed up")

    play(tmp_path, story)


@pytest.mark.parametrize("verb", ["stop", "down", "down db"])
@pytest.mark.parametrize(("grace", "sent"), [(0, "1"), (3, "3")])
def test_a_timeout_of_zero_does_not_make_the_api_forget_a_pod_that_may_still_write(tmp_path, verb, grace, sent):
    async def story(project):
        async def work(client, output):
            lifecycle, scope = Lifecycle(client, output), Scope(verb.split()[1:])
            if verb == "stop":
                await lifecycle.stop(scope, grace)
            else:
                await lifecycle.down(scope, volumes=False, orphans=False, grace=grace)

        await project.type(verb, work)
        deletions = [rest[0] for method, path, rest in project.requests if method == "DELETE" and "/pods/" in path]
        assert {str(json.loads(body)["gracePeriodSeconds"]) for body in deletions} == {sent}
        assert list(project.running()) == (["mail:1"] if verb == "down db" else [])
        assert project.claims().keys() == project.volumes.keys()

    play(tmp_path, story)


def test_down_deletes_only_the_volumes_that_were_asked_for_and_says_which_stay(tmp_path):
    async def story(project):
        assert (await project.down("api")).says("Kept: the volume web of web, which you have not named")
        assert project.claims().keys() == {"db", "mail", "web"}
        assert project.running().keys() == {"db:1", "mail:1"}
        await project.up()
        said = await project.down("api", "web")
        assert project.claims().keys() == {"db", "mail"}
        assert project.running().keys() == {"db:1", "mail:1"}
        assert all(said.says(f"Deleting the volume shop/{name} ") for name in ("api", "web"))
        del project.services["web"], project.services["api"]
        project.services["mail"]["volumes"] = []
        assert (await project.up()).says("no longer gets the volume mail, which stays")
        said = await project.down(volumes=False)
        assert said.says("persistentvolumeclaim/mail. --volumes --all-data removes them")
        assert project.claims().keys() == {"db", "mail"}
        assert (await project.down()).says("Kept, with their data: persistentvolumeclaim/mail. As in Docker")
        assert project.claims().keys() == {"mail"}
        await project.down(all_data=True)
        assert not project.claims()

    play(tmp_path, story)


def test_a_rollback_without_the_data_leaves_it_and_keeps_the_way_back(tmp_path):
    async def story(project):
        await project.up("db")
        assert (await project.roll_back()).says("The data in db stays as it is")
        assert "db:1" in project.running()
        assert (await project.roll_back(restore=True, to=1)).says("volume db is restored to")
        assert (await project.roll_back(restore=True, to=1)).says("restored already")
        assert "db:1" in project.running()

    play(tmp_path, story)
