"""`stop`, `start`, `restart` and `down`, on a real API server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from kybern.admin.compose import naming
from kybern.admin.compose.apply import ApplyOptions
from kybern.admin.compose.applying.objects import RESOURCES, ProjectClient
from kybern.admin.compose.https_choices import HttpsChoices, Site
from kybern.admin.compose.project import LoadOptions, load
from kybern.admin.compose.verbs.lifecycle import Lifecycle, Scope
from tests.integration.control.compose_shop import Shop, open_shop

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
    assert shop.said.splitlines()[-1] == "deployment/db stopped"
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
    while not await shop.client.all("Pod", f"{naming.SERVICE}=web"):
        await shop.client.owned()
    delete, pods_of_web = ProjectClient.delete, {}

    async def watched(client: ProjectClient, name: tuple[str, str], *more: Any) -> None:
        pods_of_web[name] = len(await client.all("Pod", f"{naming.SERVICE}=web"))
        await delete(client, name, *more)

    monkeypatch.setattr(ProjectClient, "delete", watched)
    await shop.delete(volumes=False)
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


async def test_what_was_prepared_for_a_run_is_no_orphan(shop: Shop) -> None:
    web = "  web: {image: b, environment: {PASSWORD: secret}}"
    await shop.apply("", web, ApplyOptions(services=["web"], idle=["web"], like_up=True))
    await shop.apply("", web.replace("{image", "{profiles: [x], image"), ApplyOptions(prune=True, like_up=True))
    assert "removed" not in shop.said
    await shop.apply("", "", ApplyOptions(prune=True, like_up=True))
    assert "secret/web-environment removed" in shop.said


async def test_tasks_are_suspended_until_their_own_service_starts(shop: Shop) -> None:
    db, web = "x-kybern: {schedule: {dump: {at: '0 3 * * *', command: dump}}}", "  web: {image: b}"
    await shop.apply(db, web)
    await Lifecycle(shop.client, shop).stop(Scope(["db"]))
    await shop.apply(db, web, ApplyOptions(services=["web"]))
    assert spec(shop, "CronJob", "db-dump")["suspend"]
    await shop.apply(db, web)
    assert not spec(shop, "CronJob", "db-dump")["suspend"]
