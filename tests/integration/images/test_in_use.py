"""Images that workloads name: they outlive their tag, and removing them warns."""

import gzip
from unittest.mock import Mock

import pytest

from cli.compose.cluster.history import Entry, History
from cli.compose.cluster.revisions import Revision
from cli.compose.convert.converted import Workload
from cli.compose.execute.records import RecordDeploy
from cli.compose.images.cluster_images import keeping_images
from cli.compose.images.docker_builds import Uploads
from cli.compose.mounted import Record
from kybern.api.resources import DEPLOYMENTS, SECRETS
from kybern.images import push as client
from kybern.images.manifests import UNUSED_TIMEOUT, digest_of
from kybern.images.references import parse
from master.images.pinned import CHECK_INTERVAL
from tests.image_archives import config, saved, saved_files, tar
from tests.unit.cli.compose.buildkit import build

ONE, TWO = b"one" * 1000, b"two" * 2000


@pytest.mark.parametrize("written", ["app@{}", "docker.io/library/app:1@{}"])
async def test_an_image_stays_while_a_workload_names_its_digest(world, written):
    digest = (await world.push(saved("app:1", ONE))).digest
    await world.deploy("shop", written.format(digest))
    await world.push(saved("app:1", TWO))
    for _ in range(3):
        await world.maintain(after=CHECK_INTERVAL)
    assert await world.copies() == {"app:1": 2, f"app@{digest}": 2}
    assert (await world.images.pushed.catalog.find(parse(written.format(digest)))).digest == digest

    await world.client.delete(DEPLOYMENTS, "shop", "default")
    await world.maintain(after=CHECK_INTERVAL)
    assert f"app@{digest}" in await world.copies()
    await world.maintain(after=CHECK_INTERVAL)
    await world.maintain(after=UNUSED_TIMEOUT)
    assert await world.copies() == {"app:1": 2}
    assert world.holders(ONE) == []


async def test_an_image_stays_for_the_rollback_of_a_compose_project(world):
    digest = (await world.push(saved("app:1", ONE))).digest
    await world.deploy("shop", "app:1")
    workload = {"metadata": {}, "spec": {"template": {"spec": {"containers": [{"name": "main", "image": "app:1"}]}}}}
    await world.client.patch(
        DEPLOYMENTS, "shop", keeping_images(workload, None, {"main": f"app:1@{digest}"}), "default"
    )
    await world.push(saved("app:1", TWO))
    assert f"app@{digest}" in await world.copies()


async def test_an_image_stays_for_the_rollback_of_a_compose_project_that_is_down(world):
    async def create(document, **_options):
        await world.client.create(SECRETS, document, "default")

    digest = (await world.push(saved("localhost/default/app:1", ONE))).digest
    pod = {"containers": [{"name": "app", "image": f"localhost/default/app:1@{digest}"}]}
    workload = Workload(
        {"kind": "Job", "metadata": {"name": "app"}, "spec": {"template": {"metadata": {}, "spec": pod}}}, {}
    )
    history = History(Entry(Revision([], [workload], Record(), []).pack()))
    await RecordDeploy("", history).run(Mock(client=Mock(project="shop", apply=create), history=History(), backups={}))
    await world.push(saved("localhost/default/app:1", TWO))
    assert f"localhost/default/app@{digest}" in await world.copies()


async def test_the_same_digest_in_another_repository_keeps_nothing(world):
    digest = (await world.push(saved("app:1", ONE))).digest
    await world.deploy("shop", f"other@{digest}")
    await world.push(saved("app:1", TWO))
    assert await world.copies() == {"app:1": 2}


async def test_removing_an_image_that_is_in_use_warns(world):
    digest = (await world.push(saved("app:1", ONE))).digest
    await world.push(saved("app:10", TWO))
    await world.deploy("by-tag", "app:1")
    await world.deploy("by-digest", f"app@{digest}")
    assert await client.remove_image(world.api, "app:10") == []
    assert await client.remove_image(world.api, "app:1") == [
        "app:1 is in use by deployment/by-tag in default; new pods look for it in a registry",
        f"the image stays as app@{digest} while a workload names that digest",
    ]
    (warning,) = await client.remove_image(world.api, f"app@{digest}")
    assert "in use by deployment/by-digest in default" in warning
    assert await world.copies() == {}


@pytest.mark.parametrize("goes_ahead", [False, True])
async def test_an_upload_of_a_compose_project_moves_its_tag_only_if_the_apply_goes_ahead(
    world, monkeypatch, goes_ahead
):
    async def docker_save(_image, file):
        file.write(saved("", TWO))
        file.seek(0)

    monkeypatch.setattr(client, "_docker_save", docker_save)
    old = (await world.push(saved("app:1", ONE))).digest
    uploads = Uploads(world.api, print)
    new = await uploads.add("built", "app:1")
    assert (await world.images.pushed.catalog.find(parse(f"app:1@{new}"))).digest == new
    if goes_ahead:
        await uploads.name_all()
    await uploads.close()
    assert {each.name: each.digest for each in await client.list_images(world.api)} == {
        "app:1": new if goes_ahead else old
    }


async def test_an_image_is_saved_from_docker_only_once(world, monkeypatch, tmp_path):
    saves, image_id = [], "sha256:" + "1" * 64

    async def docker_save(image, file):
        saves.append(image)
        file.write(saved("", TWO))
        file.seek(0)

    async def add(source, name="app:1", present=()):
        digest = await (uploads := Uploads(world.api, print)).add(source, name, present)
        await uploads.name_all()
        await uploads.close()
        return digest

    monkeypatch.setattr(client, "_docker_save", docker_save)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    digest = await add(image_id)
    assert await add(image_id, present=[digest]) == await add(image_id, "worker:1") == digest
    assert saves == [image_id]
    (tmp_path / "kybern/images" / ("1" * 64)).write_text("[{")
    # A name may stand for another image each time.
    assert [await add(source) for source in (image_id, "named", "named")] == [digest] * 3
    assert saves == [image_id, image_id, "named", "named"]


async def test_a_build_reads_only_its_new_layers_and_docker_replaces_a_damaged_one(world, monkeypatch, tmp_path):
    saves, uploads = [], Uploads(world.api, print)

    def archive(*layers):
        return tar(
            saved_files(["a:1"], [gzip.compress(each, mtime=0) for each in layers]) | {"config.json": config(layers)}
        )

    async def docker_save(image, file):
        saves.append(image)
        file.write(archive(ONE))
        file.seek(0)

    def damage(file):
        file.write_bytes(bytes(file.stat().st_size))

    monkeypatch.setattr(client, "_docker_save", docker_save)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    damage(base := build("app:1", ONE))
    await uploads.add(digest_of(ONE), "app:1")
    assert saves == [digest_of(ONE)]
    assert not base.exists()

    build("app:1", ONE, TWO)
    # Whatever read this layer would notice.
    damage(base)
    assert await uploads.add(digest_of(TWO), "app:1") == (await world.push(archive(ONE, TWO))).digest
    assert saves == [digest_of(ONE)]
