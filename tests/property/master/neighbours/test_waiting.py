"""How commands wait for the cluster, and how work ends that makes no progress."""

import asyncio

import pytest

from cli.commands import requests as listing
from cli.data.backups import backup_requests, full_backup
from cli.data.volumes.volume_requests import VolumeRequests
from cli.shared.requests import read_record, write_record
from kybern.api import errors
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records import record_json
from kybern.api.records.backups import backup_state, recovery, volume_backups
from tests.property.master.volumes import mixtures, programs, scenario
from tests.property.master.volumes.cluster import SETTINGS, Traits
from tests.property.master.volumes.rest import Rest
from tests.property.master.volumes.tenants import Tenants

_TRAITS = Traits(("n1",), has_replicas=False, nodes_leave=False, has_commands=True)
_PLAIN = mixtures.Mixture("plain", Tenants, lambda _: _TRAITS, mixtures.TRASH.begin, 0, {})


def play(script):
    async def with_tenants(rig, tenants):
        await tenants.add_tenant("blue", 1)
        await tenants.add_tenant("red", 1)
        await asyncio.sleep(20)
        await script(rig, tenants)

    scenario.play(0, with_tenants, _PLAIN)


async def answer_for_the_masters(api, saved):
    """Stand in for the backups of the cluster's state, and note their times."""
    while True:
        await asyncio.sleep(1)
        data = await read_record(api, recovery.BACKUPS)
        if (request := data.get(recovery.REQUEST, "")) != recovery.status_of(data).request:
            saved.append(asyncio.get_running_loop().time())
            await write_record(api, recovery.BACKUPS, {recovery.STATUS: record_json.encode(recovery.Status(request))})


@pytest.fixture
def destination(monkeypatch):
    class Settings:
        def effective(self):
            return {"volume_backup": {"destination": SETTINGS.volume_backup.destination}}

    monkeypatch.setattr("kybern.bootstrap.settings_editor.read", lambda _: asyncio.sleep(0, Settings()))


@pytest.mark.usefixtures("destination")
def test_a_backup_of_everything_passes_a_namespace_whose_import_hangs(monkeypatch, capsys):
    monkeypatch.setattr(programs, "_IDLE_TIMEOUT", 900)

    async def script(rig, tenants):
        tenants.namespace, saved, said = "blue", list[float](), list[str]()
        await tenants.create_filled("upload", "local", "import", {})
        masters = asyncio.create_task(answer_for_the_masters(Rest(rig), saved))
        command = asyncio.create_task(full_backup.back_up_everything(Rest(rig), said.append, said.append))
        await asyncio.sleep(20)
        assert any(line.startswith("red/data-db-0: backup") and " is in " in line for line in said)
        await tenants.terminal.volume_command("requests", listing.requests, namespace="")
        assert [line.split()[:4] for line in rig.history.story[-1].splitlines()[1:]] == [
            ["blue", "pvc/upload", "import", "running"],
            ["blue", "pvc/data-db-0", "backup", "waiting"],
        ]
        assert await asyncio.wait_for(command, 60) == ["blue/data-db-0"]
        assert len(saved) == 1
        assert any("for the import of claim upload" in line for line in said)
        masters.cancel()

    play(script)


@pytest.mark.usefixtures("destination")
def test_the_state_is_saved_while_a_slow_backup_goes_on_and_again_after_it():
    async def script(rig, _tenants):
        original, saved = rig.step_on, list[float]()

        async def slow_for_blue(name, request):
            await asyncio.sleep(600 if request.step == request.BACK_UP and "_blue_" in request.directory.path else 0)
            return await original(name, request)

        rig.step_on, began = slow_for_blue, asyncio.get_running_loop().time()
        masters = asyncio.create_task(answer_for_the_masters(Rest(rig), saved))
        assert await full_backup.back_up_everything(Rest(rig), print, print) == []
        assert [time - began > 600 for time in saved] == [False, True]
        masters.cancel()

    play(script)


@pytest.mark.usefixtures("destination")
def test_a_backup_of_everything_waits_for_another_commands_slow_backup():
    async def script(rig, tenants):
        original = rig.step_on
        await tenants.deploy("large", ["files"], "local")
        await asyncio.sleep(20)

        async def slow_once(name, request):
            if request.step == request.BACK_UP and "_red_files" in request.directory.path:
                rig.step_on = original
                await asyncio.sleep(90)
            return await original(name, request)

        rig.step_on = slow_once
        masters = asyncio.create_task(answer_for_the_masters(Rest(rig), []))
        other = asyncio.create_task(VolumeRequests(Rest(rig), "red", print).back_up("files-large-0", set()))
        await asyncio.sleep(5)
        assert await full_backup.back_up_everything(Rest(rig), print, print) == []
        assert (await other).phase == "Succeeded"
        masters.cancel()

    play(script)


def without_backup_state(get):
    async def failing(resource, name, *arguments, **options):
        if name == backup_state.NAME:
            raise errors.unavailable("the store is slow")
        return await get(resource, name, *arguments, **options)

    return failing


def test_a_request_that_keeps_starting_over_names_the_cause_and_ends():
    async def script(rig, _tenants):
        get, said = rig.client.get, list[str]()
        rig.client.get = without_backup_state(get)
        result = await asyncio.wait_for(VolumeRequests(Rest(rig), "red", said.append).back_up("data-db-0", set()), 900)
        rig.client.get = get
        assert "data-db-0: retrying: the store is slow" in said
        assert (result.phase, result.message) == ("Failed", "it has made no progress for 300 s: the store is slow")

    play(script)


def test_a_scheduled_backup_that_keeps_starting_over_records_the_cause():
    async def script(rig, _tenants):
        get = rig.client.get
        rig.client.get = without_backup_state(get)
        await rig.annotate(volume_backups.SCHEDULE, "* * * * *", "data-db-0", "red")
        await asyncio.sleep(100)
        rig.client.get = get
        last = volume_backups.last_backup(rig.annotations("data-db-0", "red"))
        assert last is not None
        assert last.error == "it keeps starting over: the store is slow"

    play(script)


def test_an_interrupted_command_leaves_no_request_behind():
    async def script(rig, _tenants):
        await rig._leader.kill()
        api, volumes = Rest(rig), rig.client.stored(PERSISTENT_VOLUMES)
        claims = VolumeRequests(api, "red", print)
        for work in (
            claims.back_up("data-db-0", set()),
            backup_requests.ask(api, backup_state.Request("check", "red")),
        ):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(work, 10)
        assert not [key for key in await backup_requests.state(api) if key.startswith(backup_state.REQUEST)]
        await rig.new_leader()
        await asyncio.sleep(20)
        assert (rig.snapshots(), rig.client.stored(PERSISTENT_VOLUMES)) == ({}, volumes)

    play(script)
