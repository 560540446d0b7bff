"""Data moves to another class, to a project's new name and into a staging copy, and is cut off at every step."""

import asyncio
import itertools
import json
from functools import partial
from unittest import mock

import pytest

from cli.commands import volume
from cli.compose import naming
from cli.compose.cluster.lock import read_journal
from cli.compose.cluster.objects import CLAIM, RESOURCES, ProjectClient
from cli.compose.execute.base import Plan
from cli.compose.execute.objects import Delete
from cli.compose.execute.parent_data import Inherit
from cli.compose.images import pull_secret
from cli.compose.notes import Weight
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import path_in
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES, PROVISIONER
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.records.backups.volume_backups import SCHEDULE
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from tests.property.master.volumes import scenario
from tests.property.master.volumes.mixtures import COMPOSE
from tests.property.master.volumes.store import VOLUMES_DIR
from tests.property.master.volumes.typed_commands import Connection, Killed, Owner, _folder  # noqa: F401 - a fixture

DISK = f"{VOLUMES_DIR}/disk2"
PASSWORD = {"nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "users"}
SITE = {"ports": ["8080:80"], "x-kybern": {"https": "shop.example.com"}}
NFS = {"nas": {"driver_opts": {"type": "nfs", "o": "addr=nas.example.com", "device": ":/a"}}}
EVERY_STEP = [pytest.mark.slow, pytest.mark.timeout(900)]
# `make test` cuts the command off at a spread of its steps, and `make test-slow` each victim at every step.
CUTS = [("command", 17), *(pytest.param(victim, 1, marks=EVERY_STEP) for victim in ("command", "master", "agents"))]


def edit(owner, web=None, **sections):
    owner.edit()
    file = json.loads((path := owner.folder / "compose.yaml").read_text())
    file["services"]["web"] |= SITE | (web or {})
    path.write_text(json.dumps(file | {key: file.get(key, {}) | value for key, value in sections.items()}))


async def running_shop(rig, folder, web=None, **sections):
    rig.client.put(resources.NAMESPACES, {"metadata": {"name": "kube-system"}})
    edit(shop := Owner(rig, folder), web, **sections)
    assert (await shop.type("up --wait"))[-1] == "shop is up"
    return shop


def writing(rig):
    """Let all containers commit, and return their namespaces."""
    for machine in rig.machines.values():
        rig.commit_on(machine)
    containers = (each for machine in rig.machines.values() for each in machine.containers.values())
    return {mount.database.partition(":")[0] for each in containers for mount in each.mounts}


def rows(rig, project):
    return rig.ledger.last_rows(f"{project}:/var/lib/db") | rig.ledger.last_rows(f"{project}:/uploads")


async def published(owner):
    services = [each["spec"] for each in await owner.client.all("Service")]
    ports = [port["port"] for spec in services if spec.get("type") == "LoadBalancer" for port in spec["ports"]]
    return [*ports, *(each["spec"]["rules"][0]["host"] for each in await owner.client.all("Ingress"))]


async def refusal(owner, line):
    """Why a command has refused or failed; empty if it has not."""
    errors = [text for text in await owner.type(line) if text.startswith("error")]
    return " ".join((*errors, *(note.text for note in owner.notes if note.weight is Weight.BLOCKS)))


async def crash(rig, victim, calls, command):
    """Run a command, and kill daemons after so many of their calls. Returns whether the command was still running."""
    task = asyncio.create_task(command)
    await rig.history.after("call", calls, within=60)
    if has_struck := not task.done():
        for name in rig.machines if victim == "agents" else ():
            await rig.kill_agent(name)
            rig.start_agent(name)
        if victim == "master":
            await rig.new_leader()
        if victim == "command":
            task.cancel()
    await asyncio.wait([task])
    assert task.cancelled() or task.result()
    return has_struck


async def cut_off(rig, owner, line, victim, step):
    if victim != "command":
        return await crash(rig, victim, 1 + 4 * step, owner.type(line))
    await owner.type(line, connection := Connection(rig, "kill", step))
    return connection.has_struck


async def finish(owner, line):
    if deploy := (await read_journal(owner.client))[0].abandoned().unfinished:
        assert deploy.command.has_known_options
        line = str(deploy.command)
    assert not await refusal(owner, line)
    await asyncio.sleep(15)


def sweep(story, stride):
    """Play a story for each step, until the command ends before its fault."""
    struck = []

    async def script(step, rig, actions):
        struck.append(await story(step, rig, actions))

    for step in itertools.count(0, stride):
        scenario.play(0, partial(script, step), COMPOSE)
        if not struck[-1]:
            break
    print(f"cut off at {sum(struck)} steps")
    assert sum(struck) > 1


@pytest.mark.parametrize(("victim", "stride"), CUTS)
def test_a_move_to_another_class_that_is_cut_off_loses_no_row(tmp_path, victim, stride):
    async def story(step, rig, actions):
        shop = await running_shop(rig, tmp_path)
        kind = {"metadata": {"name": "big"}, "provisioner": PROVISIONER, "parameters": {"path": DISK}}
        rig.client.put(STORAGE_CLASSES, kind)
        edit(shop, volumes={name: {"x-kybern": {"class": "big"}} for name in ("data", "uploads")})
        assert "`kybern volume move shop/data --class big`" in await refusal(shop, "up -d")
        before, run = rows(rig, "shop"), actions.terminal.volume_command
        move = partial(run, "volume move", volume.move, ["data", "uploads"], namespace="shop", storage_class="big")
        has_struck = await crash(rig, victim, 1 + 4 * step, move())
        await asyncio.sleep(40)
        objects = [*await shop.client.all(CLAIM), *rig.client.stored(PERSISTENT_VOLUMES)]
        assert len({each["spec"]["storageClassName"] for each in objects}) == 1
        assert (await move()).has_succeeded
        assert not await refusal(shop, "up --wait")
        assert all(path_in(each["spec"]).startswith(DISK) for each in rig.client.stored(PERSISTENT_VOLUMES))
        assert writing(rig) == {"shop"}
        assert before < rows(rig, "shop")
        return has_struck

    sweep(story, stride)


@pytest.mark.parametrize(("victim", "stride"), CUTS)
def test_a_rename_that_is_cut_off_loses_no_row_and_has_one_writer(tmp_path, victim, stride):
    async def story(step, rig, _actions):
        shop, store = await running_shop(rig, tmp_path), Owner(rig, tmp_path, "store")
        line = "up -d --rename-from shop"
        has_struck = await cut_off(rig, store, line, victim, step)
        await asyncio.sleep(15 * (step % 2))
        assert len(writing(rig)) < 2
        written = rows(rig, "store")
        await finish(store, line)
        assert writing(rig) == {"store"}
        # A container commits as it stops, so one that had outlasted the last backup would show here.
        assert rows(rig, "shop") | written < rows(rig, "store")
        assert await published(shop) == []
        assert await published(store) == [8080, "shop.example.com"]
        assert "was renamed to store" in await refusal(shop, "up -d")
        assert not [each for each in rig.client.stored(resources.SECRETS) if "grant" in each["metadata"]["name"]]
        return has_struck

    sweep(story, stride)


@pytest.mark.parametrize(
    ("victim", "is_refresh", "stride"),
    [
        ("command", True, 17),
        pytest.param("command", False, 1, marks=EVERY_STEP),
        *(pytest.param(victim, True, 1, marks=EVERY_STEP) for victim in ("command", "master", "agents")),
    ],
)
def test_a_staging_copy_that_is_cut_off_leaves_the_original_alone(tmp_path, victim, is_refresh, stride):
    async def story(step, rig, _actions):
        shop, staging = await running_shop(rig, tmp_path), Owner(rig, tmp_path, "staging")
        line, pods = "up -d --copy-from shop", await shop.client.all("Pod")
        if is_refresh:
            await finish(staging, line)
        writing(rig)
        before, tried = rows(rig, "shop"), rows(rig, "staging") - rows(rig, "shop")
        has_struck = await cut_off(rig, staging, line, victim, step)
        await asyncio.sleep(15 * (step % 2))
        await finish(staging, line)
        assert not await refusal(staging, "up -d")
        assert writing(rig) == {"shop", "staging"}
        assert rows(rig, "shop") & rows(rig, "staging") == before
        assert not tried & rows(rig, "staging")
        assert await published(staging) == []
        assert await shop.client.all("Pod") == pods
        return has_struck

    sweep(story, stride)


def play(script):
    scenario.play(0, lambda rig, _actions: script(rig), COMPOSE)


@pytest.mark.parametrize("option", ["--rename-from", "--copy-from"])
def test_the_dry_run_lists_the_move_and_the_site_keeps_its_password(tmp_path, option):
    async def script(rig):
        shop, new = await running_shop(rig, tmp_path), Owner(rig, tmp_path, "new")
        (ingress,) = await shop.client.all("Ingress")
        ingress["metadata"]["annotations"] |= PASSWORD
        ingress["metadata"]["managedFields"][0] |= {"operation": "Apply", "fieldsV1": {"f:metadata": {"f:labels": {}}}}
        rig.client.put(RESOURCES["Ingress"], ingress)
        for name in ("users", "unrelated"):
            rig.client.put(
                resources.SECRETS, {"metadata": {"name": name, "namespace": "shop"}, "data": {"auth": "eA=="}}
            )
        line = f"up -d {option} shop --https web=new.example.com"
        announced = await new.type(f"--dry-run {line}")
        assert "data, uploads would get the files of shop" in announced
        await new.type(line, connection := Connection(rig))
        assert announced == list(Plan(connection.executed).describe())  # type: ignore[arg-type]
        assert "new.example.com" in await published(new)
        assert all(PASSWORD.items() <= e["metadata"]["annotations"].items() for e in await new.client.all("Ingress"))
        assert [bool(await new.client.find(("Secret", name))) for name in ("users", "unrelated")] == [True, False]

    play(script)


def test_a_renamed_project_that_starts_empty_is_told_the_command(tmp_path):
    async def script(rig):
        await running_shop(rig, tmp_path)
        await (store := Owner(rig, tmp_path, "store")).type("up -d --no-start")
        (advice,) = (note.text for note in store.notes if "--rename-from" in note.text)
        assert "data of its own" in await refusal(store, "up -d --rename-from shop")
        for line in advice.split("`")[1].split("; "):
            await finish(store, line.removeprefix("kybern compose "))
        assert rows(rig, "shop") < rows(rig, "store")

    play(script)


def test_a_rename_is_called_off_and_taken_up_again(tmp_path):
    async def script(rig):
        shop, store = await running_shop(rig, tmp_path), Owner(rig, tmp_path, "store")
        with mock.patch.object(Delete, "run", side_effect=Killed):
            await store.type("up -d --rename-from shop")
        assert "has not finished" in await refusal(store, "up -d")
        await finish(shop, "up -d --no-data")
        assert writing(rig) == {"shop"}
        with mock.patch.object(Inherit, "run", side_effect=Killed):
            await store.type("up -d --rename-from shop")
        await finish(store, "up -d --rename-from shop")
        assert rows(rig, "shop") < rows(rig, "store")
        await finish(shop, "up -d --no-data")
        await shop.type("down")
        assert "was started again since" in await refusal(store, "up -d --rename-from shop")

    play(script)


def test_a_copy_stays_apart_from_the_original_at_later_applies(tmp_path):
    async def script(rig):
        outside = {"volumes": {"uploads": {"name": "shop_uploads"}}, "networks": {"default": {"name": "all"}}}
        shop, staging = await running_shop(rig, tmp_path, **outside), Owner(rig, tmp_path, "staging")
        await finish(staging, "up -d --copy-from shop")
        assert rows(rig, "shop") < rows(rig, "staging")
        assert naming.SHARED_NETWORK not in json.dumps(await staging.client.labelled("Pod", "Service"))
        assert "data of its own" in await refusal(shop, "up -d --copy-from staging")
        assert "data of its own" in await refusal(staging, "up -d --rename-from shop")
        assert "is a copy" in await refusal(Owner(rig, tmp_path, "test"), "up -d --rename-from staging")
        assert "a host of the original" in await refusal(staging, "up -d --https web=shop.example.com")
        for web, option, words in (
            ({"volumes": ["nas:/nas"]}, "", "would write to nas.example.com:/a"),
            ({"volumes": ["./a:/a"]}, "--mount ./a=n1:/srv/a", "would write to /srv/a"),
            ({"network_mode": "host"}, "", "the original's ports"),
        ):
            edit(staging, web, volumes=NFS)
            assert words in await refusal(staging, f"up -d {option}")
        for line in ("down", "down --volumes"):
            for claim in await staging.client.all(CLAIM):
                rig.ledger.delete(claim["metadata"]["uid"])
            edit(staging, **outside)
            await finish(staging, line)
            await finish(staging, "up -d --no-data")
            assert await published(staging) == []

    play(script)


def test_a_move_that_cannot_work_is_refused_before_any_change(tmp_path):
    async def script(rig):
        shop, store = await running_shop(rig, tmp_path), Owner(rig, tmp_path, "store")
        assert "there is no project shoq" in await refusal(store, "up -d --rename-from shoq")
        assert "same namespace" in await refusal(shop, "up -d --copy-from shop")
        edit(store, {"volumes": ["media:/uploads"]}, volumes={"media": {}})
        assert "media would start empty" in await refusal(store, "up -d --rename-from shop")
        edit(store)
        with mock.patch.object(rig, "settings", LiveSettings(Cluster())):
            assert "volume_backup.destination" in await refusal(store, "up -d --rename-from shop")
        with mock.patch.object(ProjectClient, "apply", side_effect=StatusError(403, Reason.FORBIDDEN, "forbidden")):
            assert "only an administrator" in await refusal(store, "up -d --rename-from shop")
        assert writing(rig) == {"shop"}
        assert rig.client.read(resources.NAMESPACES, "store") is None

    play(script)


def test_the_old_name_does_not_start_on_a_share_that_the_new_name_writes_to(tmp_path):
    async def script(rig):
        shop = await running_shop(rig, tmp_path)
        edit(shop, {"volumes": ["nas:/nas"], "deploy": {"replicas": 0}}, volumes=NFS)
        await finish(shop, "up -d")
        await finish(Owner(rig, tmp_path, "store"), "up -d --rename-from shop")
        assert "which writes to the same folders" in await refusal(shop, "up -d --no-deps web")

    play(script)


def test_a_rename_does_not_leave_per_node_volumes_behind_unasked(tmp_path):
    async def script(rig):
        shop = await running_shop(rig, tmp_path)
        edit(shop, {"volumes": ["cache:/cache"], "deploy": {"mode": "global"}}, volumes={"cache": {}})
        await finish(shop, "up -d --leave-behind uploads")
        store = Owner(rig, tmp_path, "store")
        assert "/shop/shop-cache continues without it" in await refusal(store, "up -d --rename-from shop")
        await finish(store, "up -d --copy-from shop")
        assert "/store/store-cache" in json.dumps(await store.client.all("DaemonSet"))

    play(script)


async def half_renamed(rig, folder):
    """The new name has the files, and its record does not say so yet."""
    shop, store = await running_shop(rig, folder), Owner(rig, folder, "store")
    with mock.patch.object(Delete, "run", side_effect=Killed):
        await store.type("up -d --rename-from shop")
    return shop, store


async def delete_with_data(owner):
    for claim in await owner.client.all(CLAIM):
        owner.rig.ledger.delete(claim["metadata"]["uid"])
    assert not await refusal(owner, "down --volumes --all-data")
    await asyncio.sleep(15)


def test_a_store_that_is_restored_into_a_rename_costs_the_new_name_no_row(tmp_path):
    async def script(rig):
        _, store = await half_renamed(rig, tmp_path)
        snapshot = rig.client.states[-1]
        with mock.patch.object(Inherit, "run"):
            await finish(store, "up -d --rename-from shop")
        written = rows(rig, "store")
        await rig.restore_store(snapshot)
        await finish(store, "up -d --rename-from shop")
        assert written < rows(rig, "store")

    play(script)


def test_a_rename_that_has_the_files_is_finished_without_the_old_name(tmp_path):
    async def script(rig):
        shop, store = await half_renamed(rig, tmp_path)
        written = rows(rig, "shop")
        await delete_with_data(shop)
        await finish(store, "up -d --rename-from shop")
        assert any("shop is gone" in note.text for note in store.notes)
        assert written < rows(rig, "store")

    play(script)


def test_a_deleted_project_is_not_refilled_from_its_old_name_unasked(tmp_path):
    async def script(rig):
        await running_shop(rig, tmp_path)
        await finish(store := Owner(rig, tmp_path, "store"), line := "up -d --rename-from shop")
        await delete_with_data(store)
        consent = "--copy-again data --copy-again uploads"
        assert consent in await refusal(store, line)
        await finish(store, f"{line} {consent}")
        assert rows(rig, "shop") < rows(rig, "store")

    play(script)


@pytest.mark.parametrize("option", ["--rename-from", "--copy-from"])
def test_a_claim_without_a_schedule_comes_along_at_the_same_moment(tmp_path, option):
    async def script(rig):
        await running_shop(rig, tmp_path)
        await rig.client.patch(RESOURCES[CLAIM], "uploads", {"metadata": {"annotations": {SCHEDULE: "never"}}}, "shop")
        await finish(Owner(rig, tmp_path, "new"), f"up -d {option} shop")
        assert rows(rig, "shop") < rows(rig, "new")

    play(script)


@pytest.mark.parametrize("kind", ["NetworkPolicy", "Ingress"])
def test_a_rename_drops_no_restriction_or_route_that_was_made_by_hand(tmp_path, kind):
    async def script(rig):
        await running_shop(rig, tmp_path)
        store = Owner(rig, tmp_path, "store")
        document = {"metadata": {"name": "own", "namespace": "shop"}, "spec": {}}
        rig.client.put(RESOURCES[kind], document)
        consent = f"--leave-behind {kind.lower()}/{document['metadata']['name']}"
        assert consent in await refusal(store, "up -d --rename-from shop")
        await finish(store, f"up -d --rename-from shop {consent}")

    play(script)


def test_a_renamed_project_keeps_the_source_ranges_of_its_port(tmp_path):
    async def script(rig):
        shop, store = await running_shop(rig, tmp_path), Owner(rig, tmp_path, "store")
        (document,) = (each for each in await shop.client.all("Service") if each["spec"].get("type") == "LoadBalancer")
        document["spec"]["loadBalancerSourceRanges"] = ["192.0.2.0/24"]
        rig.client.put(RESOURCES["Service"], document)
        await finish(store, "up -d --rename-from shop")
        renamed = await store.client.find(("Service", document["metadata"]["name"])) or {}
        assert renamed["spec"]["loadBalancerSourceRanges"] == ["192.0.2.0/24"]
        assert not await shop.client.all("Service")

    play(script)


def test_a_namespace_that_only_warns_gets_the_enforced_pod_security_level(tmp_path):
    async def script(rig):
        await running_shop(rig, tmp_path)
        enforce, warn = ({f"pod-security.kubernetes.io/{mode}": "baseline"} for mode in ("enforce", "warn"))
        await rig.client.patch(resources.NAMESPACES, "shop", {"metadata": {"labels": enforce}})
        await rig.client.create(resources.NAMESPACES, {"metadata": {"name": "store", "labels": warn}})
        await finish(Owner(rig, tmp_path, "store"), "up -d --rename-from shop")
        assert (enforce | warn).items() <= rig.client.read(resources.NAMESPACES, "store")["metadata"]["labels"].items()

    play(script)


@pytest.mark.parametrize("option", ["--rename-from", "--copy-from"])
def test_a_new_name_and_a_copy_get_the_registry_logins(tmp_path, option):
    async def story(rig, _):
        shop, new = await running_shop(rig, tmp_path), Owner(rig, tmp_path, "store")
        name, data = ("Secret", pull_secret.NAME), {".dockerconfigjson": "eyJhdXRocyI6eyJyIjp7fX19"}
        rig.client.put(resources.SECRETS, {"metadata": {"name": name[1], "namespace": "shop"}, "data": data})
        assert not await refusal(new, f"up -d {option} {shop.client.project}")
        assert (await new.client.find(name) or {})["data"] == data
        account = json.loads(await rig.client.get(resources.SERVICE_ACCOUNTS, "default", "store"))
        assert account["imagePullSecrets"] == [{"name": pull_secret.NAME}]

    scenario.play(0, story, COMPOSE)
