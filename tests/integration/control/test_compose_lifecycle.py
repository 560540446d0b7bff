"""`stop`, `start`, `restart` and `down`, on a real API server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from cli.compose import naming
from cli.compose.cluster.objects import RESOURCES, ProjectClient
from cli.compose.cluster.state import read_state
from cli.compose.cluster.status import find_services
from cli.compose.convert.https_choices import HttpsChoices, Site
from cli.compose.convert.service import one_off
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.project import LoadOptions, load
from cli.compose.notes import BlockedError
from cli.compose.verbs.attached import Ending
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from cli.compose.verbs.up import Applier, ApplyOptions
from cli.util.compose_logs import ServicePrinter, stay
from tests.integration.control.compose_shop import Shop, open_shop
from tests.waiting import eventually_async

WEB = "  web: {image: b, stop_grace_period: 1s, depends_on: [db], deploy: {replicas: %d}}\n"


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


def spec(shop: Shop, kind: str, name: str) -> Any:
    return shop.read(RESOURCES[kind], name)["spec"]


async def test_start_and_up_undo_a_stop_of_every_kind_and_leave_no_conflict(shop: Shop) -> None:
    rest, lifecycle = "  all: {image: c, stop_grace_period: 1s, deploy: {mode: global}}\n", Lifecycle(shop.client, shop)

    def running() -> tuple[object, ...]:
        selector = spec(shop, "DaemonSet", "all")["template"]["spec"].get("nodeSelector")
        return spec(shop, "Deployment", "db")["replicas"], spec(shop, "Deployment", "web")["replicas"], not selector

    await shop.apply("", WEB % 2 + rest)
    shop.said = ""
    await lifecycle.stop(Scope())
    assert shop.said.splitlines()[-2] == "deployment/db stopped"
    assert "keeps its volumes, and no other file" in shop.said
    assert running() == (0, 0, False)
    await lifecycle.start(Scope(["web"]))
    assert running() == (1, 2, False)
    await lifecycle.stop(Scope(["db"]))
    await shop.apply("", WEB % 3 + rest)
    assert running() == (1, 3, True)


async def test_down_ends_dependents_first_and_keeps_the_choices_of_hosts(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    await shop.apply("expose: [80]", WEB % 1, https=HttpsChoices((Site("db", "shop.example"),)))
    await eventually_async(lambda: shop.client.all("Pod", f"{naming.SERVICE}=web"))
    delete, pods_of_web = ProjectClient.delete, {}

    async def watched(client: ProjectClient, name: tuple[str, str], *more: Any) -> None:
        pods_of_web[name] = len(await client.all("Pod", f"{naming.SERVICE}=web"))
        await delete(client, name, *more)

    monkeypatch.setattr(ProjectClient, "delete", watched)
    await Lifecycle(shop.client, shop).down(Scope(), volumes=False, orphans=False)
    assert [pods_of_web[name] for name in (("Deployment", "web"), ("Deployment", "db"), ("Service", "db"))] == [1, 0, 0]
    await shop.apply("expose: [80]")
    assert [rule["host"] for each in await shop.client.all("Ingress") for rule in each["spec"]["rules"]] == [
        "shop.example"
    ]


async def test_down_of_a_service_takes_its_dependents_and_only_their_own_volumes(shop: Shop) -> None:
    rest = "  other: {image: c, stop_grace_period: 1s, volumes: ['both:/b']}\nvolumes: {own: , both: }"
    await shop.apply("volumes: ['own:/a', 'both:/b']", WEB % 1 + rest)
    project = load(LoadOptions([shop.folder], name="shop"))
    await Lifecycle(shop.client, shop).down(Scope(["db"], project), volumes=True, orphans=False)
    names = [("StatefulSet", "db"), ("Deployment", "web"), ("StatefulSet", "other")]
    names += [("PersistentVolumeClaim", "own"), ("PersistentVolumeClaim", "both")]
    assert [name for kind, name in names if shop.has(RESOURCES[kind], name)] == ["other", "both"]


async def test_rm_takes_only_what_is_stopped_and_no_volume(shop: Shop) -> None:
    await shop.apply("volumes: ['own:/a']", WEB % 1 + "volumes: {own: }")
    names = [("StatefulSet", "db"), ("Deployment", "web"), ("PersistentVolumeClaim", "own")]
    for stop, left in ((False, ["db", "web", "own"]), (True, ["web", "own"])):
        await Lifecycle(shop.client, shop).remove(Scope(["db"]), stop=stop)
        assert [name for kind, name in names if shop.has(RESOURCES[kind], name)] == left


async def test_what_was_prepared_for_a_run_is_no_orphan(shop: Shop) -> None:
    web = "  web: {image: b, environment: {PASSWORD: secret}}"
    await shop.apply("", web, ApplyOptions(services=["web"], idle=["web"]))
    await shop.apply("", web.replace("{image", "{profiles: [x], image"), ApplyOptions(prune=True))
    assert "removed" not in shop.said
    await shop.apply("", "", ApplyOptions(prune=True))
    assert "secret/web-environment removed" in shop.said


async def test_the_job_of_a_scheduled_task_is_not_taken_for_its_service(shop: Shop) -> None:
    await shop.apply("x-kybern: {schedule: {dump: {at: '0 3 * * *', command: dump}}}")
    job = spec(shop, "CronJob", "db-dump")["jobTemplate"]
    await shop.world.client.create(RESOURCES["Job"], {**job, "metadata": {"name": "db-dump-1"}}, "shop")
    assert (await find_services(shop.client, ["db"]))["db"]["kind"] == "Deployment"


async def test_an_attached_up_of_a_task_runs_it_each_time_and_leaves_its_dependency_running(shop: Shop) -> None:
    await shop.apply("", "  init: {image: b, restart: 'no', depends_on: [db]}", ApplyOptions(services=["db"]))
    project, runs = load(LoadOptions([shop.folder], name="shop")), set()
    printer = ServicePrinter(timestamps=False, coloured=False, prefix=False)
    for named in (["init"], ["init"], []):
        await Applier(shop.client, ApplyOptions(services=named), shop).apply(project, ConvertOptions())
        job = await shop.complete("init")
        runs.add(job["metadata"]["uid"])
    assert len(runs) == 3
    assert await stay(shop.client, shop, project, (), Ending(["init", "db"], named=["init"]), printer, None) == 0
    assert spec(shop, "Deployment", "db")["replicas"] == 1


async def test_tasks_are_suspended_until_their_own_service_starts(shop: Shop) -> None:
    db, web = "x-kybern: {schedule: {dump: {at: '0 3 * * *', command: dump}}}", "  web: {image: b}"
    await shop.apply(db, web)
    await Lifecycle(shop.client, shop).stop(Scope(["db"]))
    await shop.apply(db, web, ApplyOptions(services=["web"]))
    assert spec(shop, "CronJob", "db-dump")["suspend"]
    await shop.apply(db, web)
    assert not spec(shop, "CronJob", "db-dump")["suspend"]


@pytest.mark.parametrize(("names", "has_file"), [([], True), ([], False), (["db"], True)])
async def test_down_with_volumes_spares_what_docker_spares(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, names: list[str], *, has_file: bool
) -> None:
    db = "volumes: ['own:/a', './data:/b', 'bound:/c', /d], expose: [80]"
    rest = "  tool: {image: c, volumes: ['dumps:/a', /b]%s}\n"
    rest += "volumes: {own: , dumps: , bound: {driver_opts: {type: none, o: bind, device: ./bound}}}"
    monkeypatch.setattr("cli.compose.execute.claim_import.fill", AsyncMock(return_value=[]))
    options = ApplyOptions(services=["tool"], idle=["tool"])
    await shop.apply(db, rest % "", options)
    await shop.apply(db, rest % ", profiles: [tools]", https=HttpsChoices((Site("db", "shop.example"),)))
    lifecycle = Lifecycle(shop.client, shop)
    scope = Scope(names, load(LoadOptions([shop.folder], name="shop")) if has_file else None)

    async def left() -> set[str]:
        claims = (await read_state(shop.client)).claims
        names = (name for name in claims if shop.has(RESOURCES["PersistentVolumeClaim"], name))
        return {name.split("-")[-2] if name.startswith("anonymous") else name for name in names}

    assert await left() == {"own", "folder-data", "folder-bound", "db", "dumps", "tool"}
    await lifecycle.down(scope, volumes=True, orphans=False)
    assert await left() == {"folder-data", "folder-bound", *(("dumps", "tool") if has_file else ())}
    await shop.apply(db, rest % ", profiles: [tools]")
    assert await shop.client.all("Ingress")
    await lifecycle.down(Scope(), volumes=True, orphans=False, all_data=True)
    assert not shop.has(RESOURCES["Namespace"], "shop")


async def test_down_with_volumes_spares_those_of_the_services_that_it_takes_along(shop: Shop) -> None:
    rest = "  web: {image: b, depends_on: [db], volumes: ['uploads:/a', 'both:/b']}\n"
    rest += "  guest: {image: c, network_mode: 'service:db', volumes: ['films:/a']}\n"
    await shop.apply("volumes: ['rows:/a', 'both:/b']", rest + "volumes: {rows: , both: , uploads: , films: }")
    await Lifecycle(shop.client, shop).down(Scope(["db"]), volumes=True, orphans=False)
    claims = RESOURCES["PersistentVolumeClaim"]
    assert [name for name in ("rows", "both", "uploads", "films") if not shop.has(claims, name)] == ["rows"]
    again = Scope(["web"], load(LoadOptions([shop.folder], name="shop")))
    await Lifecycle(shop.client, shop).down(again, volumes=True, orphans=False)
    assert "web has no container, so its volume uploads stays" in shop.said


async def test_stop_ends_a_running_task_and_down_the_commands_of_a_service(shop: Shop) -> None:
    db = "volumes: ['own:/a'], x-kybern: {schedule: {dump: {at: '0 3 * * *', command: dump}}}"
    await shop.apply(db, "  other: {image: c}\nvolumes: {own: }")
    job = {**spec(shop, "CronJob", "db-dump")["jobTemplate"], "metadata": {"name": "tonight"}}
    await shop.world.client.create(RESOURCES["Job"], job, "shop")
    pod = one_off.template(shop.read(RESOURCES["StatefulSet"], "db"), "db")
    await shop.world.client.create(RESOURCES["Pod"], {**pod, "metadata": {**pod["metadata"], "name": "run"}}, "shop")

    async def one_offs() -> list[str]:
        return [each["metadata"]["name"] for each in await shop.client.all("Pod", naming.ONE_OFF)]

    async def both_exist() -> bool:
        return len(await one_offs()) >= 2

    await eventually_async(both_exist)
    await Lifecycle(shop.client, shop).stop(Scope(["db"]))
    assert await one_offs() == ["run"]
    assert not shop.has(RESOURCES["Job"], "tonight")
    await Lifecycle(shop.client, shop).down(Scope(["db"]), volumes=True, orphans=False)
    assert await one_offs() == []
    assert not shop.has(RESOURCES["PersistentVolumeClaim"], "own")


async def test_up_of_one_service_leaves_the_password_of_anothers_share(shop: Shop) -> None:
    rest = "  web: {image: b}\nvolumes: {v: {driver_opts: {type: cifs, device: //nas/v, o: 'user=u,password=%s'}}}"
    await shop.apply("volumes: ['v:/v']", rest % "old")
    await shop.apply("volumes: ['v:/v']", rest % "new", ApplyOptions(services=["web"]))
    assert shop.read(RESOURCES["Secret"], "smb-v-shop")["data"]["password"] == "b2xk"


async def test_removing_orphans_keeps_a_service_whose_profile_is_not_named(shop):
    await shop.apply("", "  web: {image: b}", ApplyOptions())
    await shop.apply("", "  web: {image: b, profiles: [x]}", ApplyOptions(prune=True))
    assert shop.has(RESOURCES["Deployment"], "web")


async def test_neither_a_rollback_nor_a_restart_ends_the_pod_that_holds_a_deleted_claim(shop):
    for version in "12":
        await shop.apply(f"volumes: ['rows:/data'], command: [v{version}]", "volumes: {rows: {}}")
    claims = RESOURCES["PersistentVolumeClaim"]
    await shop.client.api.patch(claims, "rows", {"metadata": {"finalizers": ["example.org/in-use"]}}, "shop")
    await shop.client.delete(("PersistentVolumeClaim", "rows"))
    for command in (shop.roll_back, lambda: Lifecycle(shop.client, shop, timeout=20).restart(Scope())):
        with pytest.raises(BlockedError) as refusal:
            await command()
        assert any("rows is being deleted" in note.text for note in refusal.value.notes)
