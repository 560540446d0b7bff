"""`restart` within the pods, and `start` after a failed migration, on a real API server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from cli.compose.cluster.objects import RESOURCES
from cli.compose.execute import restarts
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from cli.compose.verbs.up import ApplyOptions
from kybern.api.records.compose import restart_requests
from kybern.api.records.compose.docker_network import REPLACING_SINCE
from kybern.api.resources import ENDPOINT_SLICES, PODS
from kybern.api.types import Pod
from kybern.errors import UserError
from tests.integration.control.compose_shop import Shop, open_shop
from tests.unit.master.cluster import ENDS, IMAGE_THAT_FAILS
from tests.waiting import eventually_async

WAIT = ApplyOptions(wait=True)
SITE = "restart: always, expose: [80], x-kybern: {https: shop.example}"


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


def pods(shop: Shop) -> list[Pod]:
    return [msgspec.convert(each, Pod) for each in shop.world.client.all(PODS)]


def restarts_of(shop: Shop) -> dict[str, int]:
    return {pod.name: sum(each.restart_count for each in pod.status.container_statuses) for pod in pods(shop)}


async def restart(shop: Shop) -> None:
    await Lifecycle(shop.client, shop, timeout=60).restart(Scope())


async def test_replicas_restart_one_at_a_time_within_their_pods(shop: Shop) -> None:
    await shop.apply(f"{SITE}, scale: 3", options=WAIT)
    before, generation = restarts_of(shop), shop.read(RESOURCES["Deployment"], "db")["metadata"]["generation"]
    ready, work = set(), asyncio.create_task(restart(shop))
    while not (await asyncio.wait([work], timeout=0.02))[0]:
        ready.add(sum(pod.ready for pod in pods(shop)))
    await work
    assert min(ready) == 2
    assert restarts_of(shop) == dict.fromkeys(before, 1)
    assert shop.read(RESOURCES["Deployment"], "db")["metadata"]["generation"] == generation


async def test_the_requests_of_a_site_with_a_volume_are_held_during_its_restart(shop: Shop) -> None:
    await shop.apply(f"{SITE}, volumes: ['rows:/data']", "volumes: {rows: {}}", WAIT)

    def states() -> set[tuple[bool, bool]]:
        slices = (each for each in shop.world.client.all(ENDPOINT_SLICES) if "ready-only" in str(each["metadata"]))
        return {
            (
                any(e["conditions"].get("serving") for e in s["endpoints"] or ()),
                REPLACING_SINCE in s["metadata"]["labels"],
            )
            for s in slices
        }

    await eventually_async(lambda: states() == {(True, False)})
    seen, work = set(), asyncio.create_task(restart(shop))
    while not (await asyncio.wait([work], timeout=0.02))[0]:
        seen |= states()
    await work
    assert seen == {(True, False), (False, True)}
    await eventually_async(lambda: states() == {(True, False)})


async def test_a_restart_leaves_the_old_container_that_serves_for_a_broken_release(shop: Shop) -> None:
    web = "  web: {image: %s, restart: always, expose: [80]}"
    await shop.apply("scale: 0", web % "b", WAIT)
    [old] = restarts_of(shop)
    with pytest.raises(UserError, match="web has not started"):
        await shop.apply("scale: 0", web % IMAGE_THAT_FAILS, ApplyOptions(timeout=2))
    await Lifecycle(shop.client, shop).restart(Scope(["web"]))
    assert restarts_of(shop)[old] == 0
    assert "no container of web's newest release has started" in shop.said


async def test_a_node_that_does_not_answer_holds_up_no_other_and_keeps_no_request(shop: Shop, monkeypatch) -> None:
    monkeypatch.setattr(restarts, "_MARGIN", 3.0)
    await shop.world.join("n2")
    await shop.apply(f"{SITE}, deploy: {{mode: global}}", options=WAIT)
    lost, other = sorted(pods(shop), key=lambda pod: pod.name)
    shop.world.agents.down.add(lost.spec.node_name)
    with pytest.raises(UserError, match=f"not restarted: {lost.name} on {lost.spec.node_name}$"):
        await restart(shop)
    assert restarts_of(shop) == {lost.name: 0, other.name: 1}
    assert not any(map(restart_requests.is_pending, pods(shop)))
    assert "db restarted" not in shop.said


async def test_a_restart_of_several_services_at_once_fails_if_their_node_does_not_answer(
    shop: Shop, monkeypatch
) -> None:
    monkeypatch.setattr(restarts, "_MARGIN", 0.5)
    await shop.apply("restart: always", "  web: {image: b, restart: always}", WAIT)
    shop.world.agents.down.update(pod.spec.node_name for pod in pods(shop))
    with pytest.raises(UserError, match=r"not restarted: db-.* web-"):
        await Lifecycle(shop.client, shop).restart(Scope(), 0)
    assert not any(map(restart_requests.is_pending, pods(shop)))


async def test_suspended_scheduled_tasks_stay_suspended_unless_their_service_was_stopped(shop: Shop) -> None:
    tasks = RESOURCES["CronJob"]
    await shop.apply("restart: always, x-kybern: {schedule: {mail: {at: '0 3 * * *', command: m}}}", options=WAIT)
    await shop.client.api.patch(tasks, "db-mail", {"spec": {"suspend": True}}, "shop")
    await restart(shop)
    assert shop.read(tasks, "db-mail")["spec"]["suspend"]
    await Lifecycle(shop.client, shop).stop(Scope())
    await restart(shop)
    assert not shop.read(tasks, "db-mail")["spec"]["suspend"]
    assert shop.read(RESOURCES["Deployment"], "db")["spec"]["replicas"] == 1


SUCCEEDS, FAILS = (next(image for image, end in ENDS.items() if end == phase) for phase in ("Succeeded", "Failed"))
MIGRATED = "restart: always, depends_on: {migrate: {condition: service_completed_successfully}}"


async def test_start_brings_back_the_site_that_a_failed_migration_has_left_running(shop: Shop) -> None:
    lifecycle = Lifecycle(shop.client, shop, timeout=30)
    await shop.apply(MIGRATED, f"  migrate: {{image: {SUCCEEDS}}}", WAIT)
    with pytest.raises(UserError, match="migrate has failed"):
        await shop.apply(f"{MIGRATED}, command: new", f"  migrate: {{image: {FAILS}}}", WAIT)
    await lifecycle.stop(Scope())
    await lifecycle.start(Scope())
    spec = shop.read(RESOURCES["Deployment"], "db")["spec"]
    assert (spec["replicas"], spec["template"]["spec"]["containers"][0].get("args")) == (1, None)


@pytest.mark.parametrize("later", ["environment: {NEW_NAME: a}", "command: other"])
async def test_the_old_container_can_restart_after_a_broken_release_has_renamed_or_dropped_its_variable(
    shop: Shop, later: str
) -> None:
    web = "  web: {image: %s, restart: always, expose: [80], %s}"
    await shop.apply("scale: 0", web % ("b", "environment: {OLD_NAME: a}"), WAIT)
    last = {"exitCode": 1, "reason": "Error"}
    shop.world.agents.waits["crashes"] = {"reason": "CrashLoopBackOff"}
    broken = asyncio.create_task(shop.apply("scale: 0", web % ("crashes", later), ApplyOptions(prune=True)))
    [new] = await eventually_async(
        lambda: [
            p for p in pods(shop) if p.spec.containers[0].name == "web" and p.status.container_statuses and not p.ready
        ]
    )
    status = {**msgspec.to_builtins(new.status.container_statuses[0]), "lastState": {"terminated": last}}
    await shop.world.client.patch(
        PODS, new.name, {"status": {"containerStatuses": [status]}}, "shop", subresource="status"
    )
    await broken
    assert "OLD_NAME" in shop.read(RESOURCES["Secret"], "web-environment").get("data", ())
