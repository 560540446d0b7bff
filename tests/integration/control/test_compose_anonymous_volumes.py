"""`run` and `up -V` treat anonymous volumes as Docker does, and leave named ones alone."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from cli.compose.cluster.objects import CLAIM, RESOURCES
from cli.compose.convert.service import anonymous
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.project import LoadOptions, load
from cli.compose.mounted import locations_of
from cli.compose.notes import BlockedError
from cli.compose.verbs import run_command
from cli.compose.verbs.up import Applier, ApplyOptions, Recreate
from kybern.errors import UserError
from tests.integration.control.compose_shop import Shop, open_shop

UP = ApplyOptions()
RENEW = replace(UP, recreate=Recreate.ALWAYS, renews_volumes=True, services=["db"])
MOUNTS = "volumes: [/code, 'uploads:/uploads']"
TOP = "volumes: {uploads: }\n"
BORROWER = "  dump: {image: b, stop_grace_period: 1s, volumes_from: [db]}\n"
CODE = anonymous.claim_name("db", "/code")
OLD_DATA = anonymous.claim_name("db", "/db/data")


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


async def up_again(shop, options):
    project = load(LoadOptions([shop.folder / "compose.yaml"], name="shop"))
    return await Applier(shop.client, options, shop).apply(project, ConvertOptions())


async def claims_of_a_run(shop, service):
    converted = await up_again(shop, replace(UP, idle=[service]))
    name, _ = await run_command.run_once(shop.client, converted, run_command.Run(service), None, shop)
    places = locations_of({"spec": {"template": shop.read(RESOURCES["Pod"], name)}})[service]
    return {place.claim for place in places.values()}


async def renewed_by(shop, options):
    async def uids():
        return {each["metadata"]["name"]: each["metadata"]["uid"] for each in await shop.client.all(CLAIM)}

    before = await uids()
    await up_again(shop, options)
    after = await uids()
    return {name for name, uid in before.items() if after[name] != uid}


@pytest.mark.parametrize("replicas", [1, 2])
async def test_run_shares_only_named_volumes_and_those_of_volumes_from(shop, replicas):
    await shop.apply(f"{MOUNTS}, scale: {replicas}", BORROWER + TOP, UP)
    assert await claims_of_a_run(shop, "db") == {"uploads"}
    assert await claims_of_a_run(shop, "dump") == {"uploads", CODE}


async def test_a_renamed_service_still_knows_its_anonymous_volume(shop):
    await shop.apply(MOUNTS, TOP, UP)
    await shop.apply(MOUNTS, TOP, replace(UP, renames={"db": "store"}), name="store")
    assert await claims_of_a_run(shop, "store") == {"uploads"}
    assert await renewed_by(shop, replace(RENEW, services=[])) == {CODE}


async def test_renew_replaces_the_anonymous_volumes_of_the_named_service_alone(shop):
    task = "x-kybern: {schedule: {dump: {at: '0 0 29 2 *', command: dump}}}"
    dependency = "  queue: {image: b, stop_grace_period: 1s, volumes: [/code]}\n"
    await shop.apply(f"{MOUNTS}, scale: 2, depends_on: [queue], {task}", dependency + TOP, UP)
    assert await renewed_by(shop, replace(RENEW, dry_run=True)) == set()
    assert f"{CODE} would be removed" in shop.said
    assert await renewed_by(shop, RENEW) == {CODE, f"{CODE[:-1]}1"}
    assert shop.has(RESOURCES["StatefulSet"], "db")
    assert shop.has(RESOURCES["CronJob"], "db-dump")


async def test_renew_stops_for_another_user_of_the_volume(shop):
    await shop.apply(MOUNTS, BORROWER + TOP, UP)
    with pytest.raises(BlockedError) as refusal:
        await up_again(shop, RENEW)
    assert any("while statefulset/dump uses" in note.text for note in refusal.value.notes)
    assert shop.has(RESOURCES[CLAIM], CODE)
    assert await renewed_by(shop, replace(RENEW, services=["db", "dump"])) == {CODE}


async def test_up_after_down_says_that_the_old_files_are_back(shop):
    await shop.apply(MOUNTS, TOP, UP)
    assert "has kept" not in shop.said
    await shop.delete(volumes=False)
    await shop.apply(MOUNTS, TOP, UP)
    assert "`down` has kept the files in /code" in shop.said


@pytest.mark.parametrize("is_down", [False, True])
async def test_a_volume_that_moves_to_another_path_stops_the_apply_also_after_down(shop, is_down):
    await shop.apply("volumes: [/db/data]", options=UP)
    await shop.world.until(lambda: shop.read(RESOURCES[CLAIM], OLD_DATA).get("status", {}).get("phase") == "Bound")
    if is_down:
        await shop.delete(volumes=False)
    with pytest.raises(UserError, match=f"the data in {OLD_DATA} would be left behind"):
        await shop.apply("volumes: [/db]", options=UP)
