"""Images are built for the nodes, and one that no fitting node can run changes nothing."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from cli.compose.images import cluster_images, docker_builds, docker_images
from cli.compose.images.docker_images import LocalImage
from cli.compose.verbs.up import ApplyOptions
from kybern.api import resources
from kybern.api.errors import forbidden
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.wellknown import LABEL_ARCH
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.images.manifests import ListedImage
from tests.integration.control.compose_shop import Shop, fill_with_nothing, open_shop

ONE, TWO = (f"sha256:{digit * 64}" for digit in "12")


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        opened.world.agents.start = opened.world.agents.stop = 0
        await opened.world.client.patch(resources.NODES, "n1", {"metadata": {"labels": {LABEL_ARCH: "amd64"}}})
        yield opened


def nodes_report(shop: Shop, platform: str, node: str = "amd64", **more: Any) -> None:
    shop.world.agents.inspection["message"] = json.dumps({"platform": platform, "node": node, **more})


def have_data_in_docker(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(docker_builds, "has_docker", lambda: True)
    monkeypatch.setattr("cli.compose.execute.claim_import.fill", fill_with_nothing)
    monkeypatch.setattr("cli.compose.convert.storage.local_docker.containers", list)
    (shop.folder / "data").mkdir()
    (shop.folder / "data" / "rows").write_text("1")


def hide_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    real = ObjectsClient.list

    async def refuse(self: ObjectsClient, resource: Any, *arguments: Any, **options: Any) -> Any:
        if resource is resources.NODES:
            raise forbidden("nodes", "", "", "no")
        return await real(self, resource, *arguments, **options)

    monkeypatch.setattr(ObjectsClient, "list", refuse)


@pytest.mark.parametrize("is_tenant", [False, True])
async def test_a_registrys_image_for_another_processor_stops_the_apply(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, is_tenant: bool
) -> None:
    if is_tenant:
        hide_nodes(monkeypatch)
    nodes_report(shop, "linux/arm64")
    with pytest.raises(UserError, match="a is for linux/arm64, and its nodes are amd64"):
        await shop.apply("")
    assert not shop.has(resources.DEPLOYMENTS, "db")
    assert not shop.has(resources.NAMESPACES, "shop")


@pytest.mark.parametrize(("emulated", "force"), [(["arm64"], False), ([], True)])
async def test_an_emulator_or_force_lets_a_foreign_image_pass(shop: Shop, emulated: list[str], force: bool) -> None:
    nodes_report(shop, "linux/arm64", emulated=emulated)
    await shop.apply("", options=ApplyOptions(force=force))
    assert ("its nodes are amd64" in shop.said) is force
    # An image that runs already is not checked again.
    await shop.apply("")
    assert "deployment/db unchanged" in shop.said


async def test_a_tag_that_is_pushed_again_for_another_processor_replaces_no_pod(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    listed = [ListedImage("a:latest", ONE, 1, ["linux/amd64"], 1, datetime.now(UTC), "")]

    async def pushed_images(_client: object) -> list[ListedImage]:
        return listed

    monkeypatch.setattr(cluster_images, "pushed_images", pushed_images)
    await shop.apply("")
    before = shop.read(resources.DEPLOYMENTS, "db")["spec"]
    listed[0] = ListedImage("a:latest", TWO, 1, ["linux/arm64"], 1, datetime.now(UTC), "")
    # The nodes report no platform, like those of 0.5.0.
    with pytest.raises(UserError, match="docker build --platform linux/amd64"):
        await shop.apply("")
    assert shop.read(resources.DEPLOYMENTS, "db")["spec"] == before
    await shop.world.join("n2", labels={LABEL_ARCH: "arm64"})
    with pytest.raises(UserError, match="its nodes are amd64"):
        await shop.apply("deploy: {placement: {constraints: [node.hostname == n1]}}")
    await shop.apply("")
    assert "may land on amd64 nodes; set `platform: linux/arm64`" in shop.said


@pytest.mark.parametrize("is_tenant", [False, True])
async def test_a_build_is_for_the_nodes_also_if_the_master_differs(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, is_tenant: bool
) -> None:
    built: list[str] = []

    def build_images(builds: Any, _report: object) -> dict[str, str]:
        built.extend(builds[0].architectures)
        nodes_report(shop, f"linux/{built[-1]}", "riscv64")
        return {builds[0].image: "id"}

    async def add(*_arguments: object) -> str:
        return TWO if built[-1] == "riscv64" else ONE

    await shop.world.client.patch(resources.NODES, "n1", {"metadata": {"labels": {LABEL_ARCH: "riscv64"}}})
    if is_tenant:
        hide_nodes(monkeypatch)
    monkeypatch.setattr(docker_builds, "build_images", build_images)
    monkeypatch.setattr(docker_builds.Uploads, "add", add)
    await shop.apply("build: .", build=True)
    assert len(built) == (2 if is_tenant else 1)
    assert built[-1] == "riscv64"
    assert shop.read(resources.DEPLOYMENTS, "db")["spec"]["template"]["spec"]["containers"][0]["image"].endswith(TWO)


@pytest.mark.parametrize(
    ("node_pulls", "architecture", "image"),
    [(True, "arm64", f"a@{ONE}"), (False, "amd64", f"localhost/shop/db:moved@{TWO}"), (False, "arm64", "")],
)
async def test_a_move_asks_a_node_when_the_registry_refuses_this_computer(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, node_pulls: bool, architecture: str, image: str
) -> None:
    uploads = []

    async def of_copied_data(*_arguments: object) -> list[LocalImage]:
        return [LocalImage("db", "a", f"a@{ONE}", ONE, "HTTP 429", architecture)]

    async def add(*arguments: object, **_options: object) -> str:
        uploads.append(arguments)
        shop.world.agents.inspection = answer
        return TWO

    answer = shop.world.agents.inspection
    if not node_pulls:
        shop.world.agents.inspection = {"reason": "ErrImagePull", "message": "too many requests"}
    monkeypatch.setattr(docker_builds.Uploads, "add", add)
    monkeypatch.setattr(docker_images, "of_copied_data", of_copied_data)
    have_data_in_docker(shop, monkeypatch)
    if image:
        await shop.apply("volumes: ['./data:/data']")
        assert shop.read(STATEFUL_SETS, "db")["spec"]["template"]["spec"]["containers"][0]["image"] == image
        assert ("HTTP 429" in shop.said) is not node_pulls
    else:
        with pytest.raises(UserError, match=r"nothing was changed: .* HTTP 429"):
            await shop.apply("volumes: ['./data:/data']")
    assert len(uploads) == (":moved" in image)


async def test_a_platform_that_no_node_has_stops_the_apply_at_once(shop: Shop) -> None:
    with pytest.raises(UserError, match="it asks for arm64, and the nodes are amd64"):
        await shop.apply("platform: linux/arm64", options=ApplyOptions(timeout=5))
    assert not shop.has(resources.NAMESPACES, "shop")


async def test_a_move_sends_no_image_whose_name_was_pushed(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []

    async def pushed_images(_client: object) -> list[ListedImage]:
        return [ListedImage("a:latest", ONE, 1, ["linux/amd64"], 1, datetime.now(UTC), "")]

    async def of_copied_data(_converted: object, tags: dict[str, str], _claims: object) -> list[LocalImage]:
        asked.append(tags)
        return []

    monkeypatch.setattr(cluster_images, "pushed_images", pushed_images)
    monkeypatch.setattr(docker_images, "of_copied_data", of_copied_data)
    have_data_in_docker(shop, monkeypatch)
    await shop.apply("volumes: ['./data:/data']")
    assert asked == [{}]
