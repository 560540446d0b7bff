"""A service without `restart` that has exited with 0 stays finished, on a real API server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cli.compose import naming
from cli.compose.cluster.objects import RESOURCES
from cli.compose.cluster.rollout import pending
from cli.compose.verbs.containers import containers
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from cli.compose.verbs.up import ApplyOptions
from kybern.api.records.compose import finished_pods
from kybern.api.resources import PODS
from kybern.document import Document
from tests.integration.control.compose_shop import Shop, open_shop
from tests.waiting import DEFAULT_INTERVAL

SERVER = "expose: [80]"


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


def db(shop: Shop) -> Document:
    return shop.read(RESOURCES["Deployment"], "db")


def restart_of(shop: Shop) -> str | None:
    return db(shop)["spec"]["template"]["metadata"]["annotations"].get(finished_pods.RESTART)  # type: ignore[no-any-return]


async def finish(shop: Shop) -> None:
    """Report what a node reports once the program has exited with 0, until the controller has stopped the workload."""
    ended = {"terminated": {"exitCode": 0, "finishedAt": "2026-01-01T00:00:00Z"}}
    container = {"name": "db", "image": "a", "imageID": "", "ready": False, "restartCount": 0, "state": ended}
    status = {"status": {"reason": finished_pods.FINISHED, "containerStatuses": [container]}}
    while db(shop)["spec"]["replicas"]:
        for pod in await shop.client.all("Pod", f"{naming.SERVICE}=db"):
            if pod["status"].get("phase") == "Running" and pod["status"].get("reason") != finished_pods.FINISHED:
                await shop.world.client.patch(PODS, pod["metadata"]["name"], status, "shop", subresource="status")
        await asyncio.sleep(DEFAULT_INTERVAL)
    while await shop.client.all("Pod", f"{naming.SERVICE}=db"):  # noqa: ASYNC110
        await asyncio.sleep(DEFAULT_INTERVAL)


async def test_each_up_runs_the_tasks_and_a_rollback_does_not(shop):
    async def runs_again(command):
        job = await shop.complete("migrate")
        await command
        return shop.read(RESOURCES["Job"], "migrate")["metadata"]["uid"] != job["metadata"]["uid"]

    rest = "  migrate: {image: b, restart: 'no'}\n  web: {image: c, restart: always, command: '%s'}"
    await shop.apply("", rest % "old")
    await finish(shop)
    assert await runs_again(shop.apply("", rest % "old"))
    assert db(shop)["spec"]["replicas"] == 1
    assert await runs_again(shop.apply("", rest % "new"))
    assert not await runs_again(shop.roll_back())
    assert not await runs_again(shop.apply("", rest % "new", ApplyOptions(services=["web"])))


async def test_a_task_of_an_earlier_release_runs_again_only_if_it_is_named_or_edited(shop, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(naming, "RUNS_AT_UP", "compose.kybern.io/other")
        await shop.apply("")
    await finish(shop)
    assert [each.state for each in await containers(shop.client)] == ["exited"]

    await shop.apply("")
    assert "db has finished; `kybern compose up -d db` runs it again" in shop.said
    await Lifecycle(shop.client, shop).start(Scope())
    await Lifecycle(shop.client, shop).restart(Scope())
    assert db(shop)["spec"]["replicas"] == 0

    await shop.apply("", options=ApplyOptions(services=["db"]))
    assert db(shop)["spec"]["replicas"] == 1
    await finish(shop)
    await Lifecycle(shop.client, shop).start(Scope(["db"]))
    assert db(shop)["spec"]["replicas"] == 1
    await finish(shop)
    await shop.apply("scale: 2")
    assert db(shop)["spec"]["replicas"] == 2


async def test_a_server_that_has_finished_is_down_until_the_next_up(shop: Shop) -> None:
    await shop.apply(SERVER)
    await finish(shop)
    assert pending(db(shop)) == "has exited"
    await shop.apply(SERVER)
    assert db(shop)["spec"]["replicas"] == 1
    assert finished_pods.ENDING not in db(shop)["metadata"]["annotations"]


async def test_a_service_that_has_always_restarted_keeps_that_rule_until_its_file_names_one(shop: Shop) -> None:
    await shop.apply(f"{SERVER}, restart: always")
    await shop.apply(SERVER)
    assert restart_of(shop) is None
    assert "write `restart: on-failure` to let it finish" in shop.said
    await shop.apply(f"{SERVER}, restart: on-failure")
    assert restart_of(shop) == finished_pods.ON_FAILURE


async def test_a_service_whose_exit_a_command_awaits_is_not_restarted_after_a_failure(shop: Shop) -> None:
    await shop.apply(SERVER, run_once=frozenset({"db"}))
    assert restart_of(shop) == finished_pods.NEVER


async def test_maintenance_does_not_become_the_target_of_a_rollback_because_a_task_has_run(shop):
    task = "  migrate: {image: b, restart: 'no'}"
    for command, maintenance in (("old", "false"), ("new", "false"), ("new", "true")):
        site = f"x-kybern: {{https: {{host: a.test, maintenance: {maintenance}}}}}"
        await shop.apply(f"{SERVER}, restart: always, command: {command}, {site}", task)
        await shop.complete("migrate")
    await shop.roll_back()
    assert db(shop)["spec"]["template"]["spec"]["containers"][0]["args"] == ["old"]
