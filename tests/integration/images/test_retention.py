"""Old builds expire, and what a workload, a rollback or a backup needs stays."""

import asyncio
from datetime import timedelta
from unittest.mock import AsyncMock, Mock

import pytest

from kybern import reasons
from kybern.api.kinds.apps import REPLICA_SETS
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.resources import DEPLOYMENTS
from kybern.bootstrap.cluster_file import parse_settings
from kybern.config.models import Cluster, VolumeBackup
from kybern.images import push as client
from kybern.images.manifests import UNUSED_TIMEOUT, Blob, digest_of
from kybern.images.references import parse
from kybern.problems import PROBLEMS, Problems, problems
from master.images.expiry import BackupNeeds, Tag, backup_tag
from master.images.pinned import CHECK_INTERVAL
from node.images import blob_store
from tests.image_archives import saved

DAY = 86_400.0
TTL = Cluster().image_ttl


@pytest.fixture
async def builds(world):
    """The builds app:1 to app:4, an hour apart, in a cluster that keeps one."""
    world.dialer.keeps = True
    world.server.settings.set(Cluster(image_keep_last=1))
    for number in range(1, 5):
        await world.push(saved(f"app:{number}", b"layer %d" % number))
        await world.maintain(after=3600)
    return world


async def left_after(world, seconds):
    await world.maintain(after=CHECK_INTERVAL)
    # Later days change nothing, so they pass at once.
    for _ in range(days := min(int(seconds // DAY), 4)):
        await world.maintain(after=DAY)
    await world.maintain(after=seconds - days * DAY)
    await world.maintain(after=CHECK_INTERVAL)
    return sorted(await world.copies())


async def reported(world):
    token = PROBLEMS.set(Problems(world.clock.monotonic))
    await world.maintain(after=CHECK_INTERVAL)
    await world.maintain(after=CHECK_INTERVAL)
    found = {finding.reason: finding for finding in problems().current()}
    PROBLEMS.reset(token)
    return found


async def back_up(world, *earlier):
    """Returns a new backup of the cluster, which is kept together with the earlier ones."""
    key, _, codes = backup_tag(await world.images.pushed.retention.running()).partition("=")
    backup = Backup("1", "cluster", world.clock.now(), tags={key: codes})
    await world.images.pushed.catalog.note_backups(BackupNeeds.of([*earlier, backup]))
    return backup


def set_clock(world, monkeypatch, days):
    now = type(world.clock).now
    monkeypatch.setattr(world.clock, "now", lambda: now(world.clock) + timedelta(days=days))


async def keep_revision(world, image):
    owner = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "shop", "uid": "1", "controller": True}
    template = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "main", "image": image}]}}
    spec = {"replicas": 0, "selector": {"matchLabels": {"a": "b"}}, "template": template}
    await world.client.create(
        REPLICA_SETS, {"metadata": {"name": "shop-1", "ownerReferences": [owner]}, "spec": spec}, "default"
    )


async def test_old_builds_and_their_layers_go_after_their_time(builds):
    await builds.push(saved("other:1", b"other"))
    assert len(await left_after(builds, TTL - DAY)) == 5
    assert await left_after(builds, DAY) == ["app:4", "other:1"]
    await builds.maintain(after=UNUSED_TIMEOUT)
    assert (builds.holders(b"layer 1"), builds.holders(b"layer 4")) == ([], ["n1", "n2"])


async def test_what_a_workload_or_its_revision_names_stays(builds):
    digests = {image.name: image.digest for image in await client.list_images(builds.api)}
    await builds.deploy("shop", f"app@{digests['app:1']}")
    await keep_revision(builds, "docker.io/library/app:2")
    assert await left_after(builds, 400 * DAY) == ["app:1", "app:2", "app:4"]
    assert not any(image.unused for image in await client.list_images(builds.api))


async def test_the_time_begins_again_when_a_workload_has_run_the_image(builds):
    await builds.deploy("shop", "app:1")
    await left_after(builds, 30 * DAY)
    await builds.client.delete(DEPLOYMENTS, "shop", "default")
    assert await left_after(builds, TTL - DAY) == ["app:1", "app:4"]
    assert await left_after(builds, DAY) == ["app:4"]


async def test_a_kept_backup_keeps_what_ran_when_it_was_made(builds):
    await builds.deploy("shop", "app:2")
    await keep_revision(builds, "app:1")
    await left_after(builds, DAY)
    await back_up(builds)
    await builds.client.delete(DEPLOYMENTS, "shop", "default")
    await builds.client.delete(REPLICA_SETS, "shop-1", "default")
    assert await left_after(builds, 200 * DAY) == ["app:2", "app:4"]
    await back_up(builds)
    assert await left_after(builds, 0) == ["app:4"]


async def test_nothing_goes_while_the_backups_are_not_known(builds):
    builds.server.settings.set(Cluster(image_keep_last=1, volume_backup=VolumeBackup("/mnt/backup")))
    assert len(await left_after(builds, 2 * TTL)) == 4
    assert set(await reported(builds)) == {reasons.IMAGE_EXPIRY_WAITING}


async def test_nothing_goes_while_the_gate_is_closed(builds):
    builds.images.pushed.retention._may_purge = AsyncMock(return_value=False)
    assert len(await left_after(builds, 2 * TTL)) == 4


async def test_a_shorter_retention_that_comes_back_with_a_snapshot_removes_nothing(builds):
    builds.server.settings.set(Cluster(image_keep_last=3), {"image_keep_last": 2})
    builds.server.settings.set(Cluster(image_keep_last=1), {"image_keep_last": 1})
    assert await left_after(builds, 2 * TTL) == ["app:2", "app:3", "app:4"]


async def test_a_tag_that_is_pushed_again_meanwhile_stays(builds):
    catalog = builds.images.pushed.catalog
    (stale,), _ = await catalog.all("docker.io/library/app:1")
    await builds.push(saved("app:1", b"new"))
    assert not await catalog.expire(Tag.of(stale))
    assert "app:1" in await builds.copies()


async def test_a_clock_that_jumps_ahead_counts_one_day(builds, monkeypatch):
    set_clock(builds, monkeypatch, 3650)
    assert len(await left_after(builds, 0)) == 4
    set_clock(builds, monkeypatch, 0)
    assert len(await left_after(builds, DAY)) == 4
    assert await left_after(builds, DAY) == ["app:4"]


async def test_a_boot_with_an_old_clock_takes_no_image_from_a_backup(builds, monkeypatch):
    await builds.deploy("shop", "app:2")
    await left_after(builds, DAY)
    await back_up(builds)
    await builds.client.delete(DEPLOYMENTS, "shop", "default")
    for days in (0, -270, 0):
        set_clock(builds, monkeypatch, days)
        await left_after(builds, 0)
    assert await left_after(builds, 2 * TTL) == ["app:2", "app:4"]


async def test_a_backup_keeps_a_tag_that_was_pushed_again_later(builds):
    await builds.deploy("shop", "app:2")
    await back_up(builds)
    await builds.client.delete(DEPLOYMENTS, "shop", "default")
    for number in (2, 4):
        await builds.maintain(after=3600)
        await builds.push(saved(f"app:{number}", b"layer %d" % number))
    assert await left_after(builds, 2 * TTL) == ["app:2", "app:4"]


async def test_a_backup_of_an_earlier_release_keeps_all_that_was_pushed_before_it(builds):
    await back_up(builds, Backup("0", "cluster", builds.clock.now() - timedelta(hours=2.5)))
    assert await left_after(builds, 2 * TTL) == ["app:1", "app:2", "app:4"]


@pytest.mark.parametrize("event", ["deploy", "backup"])
async def test_what_happens_while_the_gate_waits_keeps_an_image(builds, event):
    async def gate():
        builds.images.pushed.retention._may_purge = AsyncMock(return_value=False)
        await builds.deploy("shop", "app:2")
        if event == "backup":
            await back_up(builds)
            await builds.client.delete(DEPLOYMENTS, "shop", "default")
        return True

    builds.images.pushed.retention._may_purge = gate
    assert await left_after(builds, TTL) == ["app:2", "app:4"]


async def test_images_of_one_second_count_as_the_newest_together(world, monkeypatch):
    world.server.settings.set(Cluster(image_keep_last=1, image_ttl=0))
    monkeypatch.setattr(world.clock, "now", Mock(return_value=world.clock.now()))
    for name in ("app:1", "app:2"):
        await world.push(saved(name, b"layer"))
    assert await left_after(world, 0) == ["app:1", "app:2"]


async def test_an_image_that_has_had_its_time_causes_no_more_writes(builds):
    await keep_revision(builds, "app:1")
    await left_after(builds, TTL)
    revision = await builds.store.revision()
    await left_after(builds, TTL)
    assert await builds.store.revision() == revision


async def test_an_upgraded_cluster_keeps_all_and_is_offered_the_retention(builds):
    assert parse_settings([]).image_keep_last == 10
    builds.server.settings.set(Cluster(image_keep_last=5000))
    assert not await reported(builds)
    for number in range(5, 12):
        builds.clock.skipped += 60
        await builds.push(saved(f"app:{number}", b"layer"))
    assert len(await left_after(builds, 400 * DAY)) == 11
    assert (await reported(builds))[reasons.IMAGE_RETENTION_OFF].next.command == "kybern config set image_keep_last=10"


async def test_the_list_says_which_images_are_unused(builds):
    await builds.deploy("shop", "app:2")
    assert [image.name for image in await client.list_images(builds.api) if image.unused] == ["app:1", "app:3"]


async def test_a_build_that_has_lost_its_tag_is_unused_once_nothing_names_its_digest(world):
    old = f"app@{(await world.push(saved('app:latest', b'old'))).digest}"
    await world.deploy("shop", old)
    await world.push(saved("app:latest", b"new"))
    assert [image.unused for image in await client.list_images(world.api)] == [False, False]
    await world.api.ask("DELETE", "/apis/apps/v1/namespaces/default/deployments/shop", {})
    assert [image.name for image in await client.list_images(world.api) if image.unused] == [old]
    await client.remove_image(world.api, old)
    assert list(await world.copies()) == ["app:latest"]


async def test_an_idle_round_reads_no_images_and_still_notices_a_lost_layer(builds, monkeypatch):
    monkeypatch.setattr(blob_store, "_TIME_STEP", 0.0)
    await builds.maintain(after=15)
    catalog = builds.images.pushed.catalog
    monkeypatch.setattr(catalog, "all", reads := AsyncMock(wraps=catalog.all))
    revision = await builds.store.revision()
    for _ in range(3):
        await builds.maintain(after=CHECK_INTERVAL)
    assert (reads.call_count, await builds.store.revision()) == (0, revision)
    # The kernel's clock for files has steps of some milliseconds.
    await asyncio.sleep(0.02)
    builds.path("n1", b"layer 4").unlink()
    await builds.maintain(after=15)
    assert builds.holders(b"layer 4") == ["n1", "n2"]


async def test_a_fault_that_lasts_stays_reported_and_is_looked_at_less_and_less_often(builds, monkeypatch):
    monkeypatch.setattr(blob_store, "_TIME_STEP", 0.0)
    for node in ("n1", "n2"):
        builds.path(node, b"layer 4").unlink()
    catalog = builds.images.pushed.catalog
    monkeypatch.setattr(catalog, "all", reads := AsyncMock(wraps=catalog.all))
    for _ in range(40):
        await builds.maintain(after=15)
    assert 2 < reads.call_count < 10
    assert set(await reported(builds)) == {reasons.IMAGE_LAYERS_MISSING}
    builds.path("n1", b"layer 4").write_bytes(b"layer 4")
    await builds.maintain(after=15)
    assert (builds.holders(b"layer 4"), await reported(builds)) == (["n1", "n2"], {})


async def test_an_idle_master_connects_only_to_nodes_that_have_layers(world, monkeypatch):
    monkeypatch.setattr(blob_store, "_TIME_STEP", 0.0)
    dialer = world.images._dialer
    monkeypatch.setattr(dialer, "connect", connect := AsyncMock(wraps=dialer.connect))

    async def asked_at_rest():
        for _ in range(3):
            connect.reset_mock()
            await world.maintain(after=15)
        return sorted(call.args[0].node for call in connect.call_args_list)

    async def layer():
        yield b"abandoned"

    await world.images.pushed.catalog.begin_push(parse("app:1"))
    assert await asked_at_rest() == []
    await world.images.pushed.upload(parse("app:1"), Blob(digest_of(b"abandoned"), 9), layer())
    assert await asked_at_rest() == ["n1"]
    await world.maintain(after=UNUSED_TIMEOUT)
    assert (await asked_at_rest(), world.files()) == ([], [])
    await world.push(saved("app:1", b"layer"))
    assert await asked_at_rest() == ["n1", "n2"]
    await world.set_ready("n2", ready=False)
    assert await asked_at_rest() == ["n1", "n3"]


async def test_layers_that_wait_for_their_removal_cause_no_rounds_until_then(builds, monkeypatch):
    monkeypatch.setattr(blob_store, "_TIME_STEP", 0.0)
    await builds.push(saved("app:5", b"five"))
    await client.remove_image(builds.api, "app:5")
    await builds.maintain()
    catalog = builds.images.pushed.catalog
    monkeypatch.setattr(catalog, "all", reads := AsyncMock(wraps=catalog.all))
    await builds.maintain(after=UNUSED_TIMEOUT - 1)
    assert reads.call_count == 0
    await builds.maintain(after=1)
    assert builds.holders(b"five") == []


async def test_a_catalog_near_its_limit_is_reported(builds, monkeypatch):
    monkeypatch.setattr("master.images.store.MAX_IMAGES", 4)
    assert set(await reported(builds)) == {reasons.IMAGE_CATALOG_FILLING}
