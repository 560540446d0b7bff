"""Which backup `--rollback --with-data` takes after other rollbacks, and after commands that have not ended well."""

import asyncio
import json
import random
from unittest import mock

import pytest

from cli.compose.cluster.lock import read_journal
from cli.compose.cluster.objects import images_of, replicas_of
from cli.compose.cluster.rollout import RolloutError
from cli.compose.cluster.state import read_state
from cli.compose.execute.data import Restore
from cli.compose.execute.objects import Apply
from cli.compose.execute.pods import AwaitHealthy, RequireStopped
from cli.data.volumes.volume_requests import VolumeRequests
from tests.property.master.volumes import scenario
from tests.property.master.volumes.mixtures import COMPOSE
from tests.property.master.volumes.typed_commands import Killed, Owner, _folder  # noqa: F401 - a fixture


def failing_at(operation, error):
    return mock.patch.object(operation, "run", side_effect=error)


async def deploy(owner, *versions):
    for version in versions:
        owner.edit(version)
        await owner.type("up --wait")


async def write(owner):
    """All rows, after the services have written further ones."""
    await asyncio.sleep(15)
    for machine in owner.rig.machines.values():
        owner.rig.commit_on(machine)
    return owner.rows()


async def last_number(owner):
    return (await read_state(owner.client)).history.current.number


async def image(owner):
    return images_of((await read_state(owner.client)).workloads)["db"]


@pytest.mark.parametrize("operation", [Apply, AwaitHealthy])
def test_a_rollback_that_was_given_up_does_not_hide_a_later_way_back(tmp_path, operation):
    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        await deploy(owner, 1, 2, 3)
        with failing_at(operation, RolloutError("too old", None, "")):
            await owner.type("up --rollback --to 1 --wait")
        await deploy(owner, 3)
        before, number = await write(owner), await last_number(owner)
        await deploy(owner, 4)
        await owner.type(f"up --rollback --to {number} --with-data --wait")
        assert before - owner.rows() == set()
        assert await image(owner) == "postgres:3"

    scenario.play(0, script, COMPOSE)


def test_a_stopped_service_does_not_bring_its_newer_image_to_restored_data(tmp_path):
    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        await deploy(owner, 1, 2)
        await owner.type("stop")
        assert "db would stay stopped" in (await owner.type("up --rollback --to 1 --with-data"))[-1]
        await owner.type("start db")
        await owner.type("up --rollback --to 1 --with-data")
        assert await image(owner) == "postgres:1"

    scenario.play(0, script, COMPOSE)


def test_an_edit_that_was_never_applied_is_no_way_back(tmp_path):
    async def script(rig, _shop):
        owner, file = Owner(rig, tmp_path), tmp_path / "compose.yaml"
        await deploy(owner, 1)
        file.write_text(file.read_text().replace('"restart"', '"command": "untried", "restart"'))
        with failing_at(Apply, Killed):
            await owner.type("up --wait")
        await deploy(owner, 2)
        await owner.type("up --rollback")
        assert "untried" not in str((await read_state(owner.client)).workloads)

    scenario.play(0, script, COMPOSE)


def test_a_backup_that_hangs_does_not_hold_up_a_rollback(tmp_path):
    async def hang(*_arguments, **_options):
        await asyncio.Event().wait()

    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        await deploy(owner, 1, 2)
        with mock.patch.object(VolumeRequests, "back_up", hang):
            await asyncio.wait_for(owner.type("up --rollback --wait-timeout 10"), 100)
        assert await image(owner) == "postgres:1"

    scenario.play(0, script, COMPOSE)


@pytest.mark.parametrize(
    ("line", "operation"), [("stop", RequireStopped), ("up --rollback --to 1 --with-data", Restore)]
)
def test_nobody_is_told_to_finish_what_start_has_called_off(tmp_path, line, operation):
    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        await deploy(owner, 1, 2)
        with failing_at(operation, Killed):
            await owner.type(line)
        assert (await read_journal(owner.client))[0].unfinished
        await owner.type("start")
        assert not (await read_journal(owner.client))[0].unfinished

    scenario.play(0, script, COMPOSE)


def test_a_rollback_needs_no_backup_from_a_lost_node(tmp_path):
    async def script(rig, shop):
        owner = Owner(rig, tmp_path)
        await deploy(owner, 1, 2)
        await rig.power_off(next(name for name, machine in rig.machines.items() if machine.containers))
        await owner.type("up --rollback")
        assert await image(owner) == "postgres:1"
        await shop.bring_all_back()

    scenario.play(0, script, COMPOSE)


def test_a_full_history_does_not_drop_the_target_of_a_rollback(tmp_path):
    async def script(rig, _shop):
        owner, file = Owner(rig, tmp_path), tmp_path / "compose.yaml"
        (tmp_path / "blob").write_bytes(random.Random(0).randbytes(500_000))
        for version in (1, 2):
            owner.edit(version)
            project = json.loads(file.read_text()) | {"secrets": {"blob": {"file": "blob"}}}
            project["services"]["web"]["secrets"] = ["blob"]
            file.write_text(json.dumps(project))
            await owner.type("up --wait")
        await owner.type("up --rollback --to 1 --with-data")
        assert await image(owner) == "postgres:1"

    scenario.play(0, script, COMPOSE)


def test_a_restore_is_repeated_once_its_rollback_was_given_up(tmp_path):
    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        await deploy(owner, 1, 2)
        with failing_at(Apply, Killed):
            await owner.type("up --rollback --to 1 --with-data")
        await owner.type("start")
        await owner.type("up -d")
        assert any("volume data: restored" in line for line in await owner.type("up --rollback --to 1 --with-data"))

    scenario.play(0, script, COMPOSE)


def test_atomic_goes_back_at_its_second_attempt_if_its_rollback_was_killed(tmp_path):
    apply = Apply.run

    async def until_the_rollback(operation, context):
        if context.history.current.steps_back:
            raise Killed
        await apply(operation, context)

    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        await deploy(owner, 1)
        owner.edit(debug=1)
        with failing_at(AwaitHealthy, RolloutError("db crashes", None, "")):
            with mock.patch.object(Apply, "run", until_the_rollback):
                await owner.type("up --atomic")
            assert any(line.startswith("Returning to deploy 1") for line in await owner.type("up --atomic"))

    scenario.play(0, script, COMPOSE)


def test_a_rollback_that_was_cut_off_does_not_start_what_was_stopped_since(tmp_path):
    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        await deploy(owner, 1, 2)
        with failing_at(Apply, Killed):
            await owner.type("up --rollback")
        await owner.type("stop web")
        await owner.type("up --rollback")
        assert [replicas_of(each) for each in (await read_state(owner.client)).workloads] == [1, 0]

    scenario.play(0, script, COMPOSE)


def test_the_oldest_backup_outlasts_two_rollbacks_to_its_deploy(tmp_path):
    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        await deploy(owner, *range(1, 12))
        await owner.type("up --rollback --to 1 --wait")
        assert any("data: restored" in line for line in await owner.type("up --rollback --to 1 --with-data --wait"))

    scenario.play(0, script, COMPOSE)
