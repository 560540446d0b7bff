"""An apply asks a node about each image, and reports what CRI-O and older applies mean for the services."""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cli.compose import inspected, naming
from cli.compose.cluster.objects import RESOURCES
from cli.compose.convert.service import anonymous
from cli.compose.notes import BlockedError
from cli.compose.verbs.up import ApplyOptions
from kybern.api import resources
from kybern.api.wellknown import COMPOSE_PULL_SECRET
from kybern.errors import UserError
from tests.integration.control.compose_shop import Shop, open_shop

OLDER_NODE = {"metadata": {"name": "old"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


async def test_an_images_volume_gets_a_claim_unless_a_container_has_its_data(shop: Shop) -> None:
    await shop.apply("")
    shop.world.agents.inspection["message"] = '{"volumes": ["/db"]}'
    await shop.apply("")
    assert "deployment/db unchanged" in shop.said
    as_released = {"metadata": {"annotations": {inspected.ANNOTATION: None}}}
    await shop.client.api.patch(resources.DEPLOYMENTS, "db", as_released, "shop")
    await shop.apply("", options=ApplyOptions(force=True))
    assert "deployment/db unchanged" in shop.said
    with pytest.raises(UserError, match="only the running container has the data in /db"):
        await shop.apply("command: new")
    await shop.apply("command: new", options=ApplyOptions(force=True))
    assert shop.claims() == {"/db": anonymous.claim_name("db", "/db")}


@pytest.mark.parametrize("mount", ["./data:/data", "./absent.conf:/conf", ""])
async def test_an_unchanged_service_of_an_older_version_stays_as_it_runs(shop: Shop, mount: str) -> None:
    (shop.folder / "data").mkdir()
    await shop.world.client.create(resources.NAMESPACES, {"metadata": {"name": "shop"}})
    if not mount:
        await shop.world.client.create(resources.NODES, OLDER_NODE)
    labels = {naming.PROJECT: "shop", naming.SERVICE: "db"}
    container = {"name": "db", "image": "a", "env": [{"name": "APP_KEY", "value": "one"}]}
    pod = {"containers": [container], "enableServiceLinks": False, "automountServiceAccountToken": False}
    spec = {
        "replicas": 1,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }
    released = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "db", "labels": labels}}
    await shop.client.apply({**released, "spec": spec}, force=False)
    service = f"volumes: [{mount}], environment: {{APP_KEY: one}}"
    for _ in range(2):
        await shop.apply(service)
        assert "deployment/db unchanged" in shop.said
        assert not await shop.client.all("PersistentVolumeClaim")
    for changed in (service.replace("one", "two"), f"{service}, cap_drop: [ALL]", f"{service}, tmpfs: /t"):
        with pytest.raises(UserError, match="nothing was changed"):
            await shop.apply(changed)


async def test_a_bad_image_and_a_node_without_the_features_are_reported_before_anything_runs(shop: Shop) -> None:
    shop.world.agents.inspection = {"reason": "ErrImagePull", "message": "not found"}
    with pytest.raises(UserError, match="no node gets the image of db, a: not found"):
        await shop.apply("")
    await shop.world.client.create(resources.NODES, OLDER_NODE)
    with pytest.raises(UserError, match="old would not carry it out"):
        await shop.apply("tmpfs: '/t:noexec'")
    assert not shop.has(resources.DEPLOYMENTS, "db")
    await shop.apply("tmpfs: /t")
    assert "CRI-O runs on old" in shop.said


async def test_a_namespace_with_limits_does_not_stop_the_apply(shop: Shop) -> None:
    await shop.world.client.create(resources.NAMESPACES, {"metadata": {"name": "shop"}})
    limits = {"metadata": {"name": "least"}, "spec": {"limits": [{"type": "Container", "min": {"memory": "8Mi"}}]}}
    await shop.world.client.create(RESOURCES["LimitRange"], limits, "shop")
    await shop.apply("mem_limit: 16m, mem_reservation: 16m")
    assert inspected.recorded([shop.read(resources.DEPLOYMENTS, "db")])
    quota = {"metadata": {"name": "full"}, "spec": {"hard": {"pods": "0"}}}
    await shop.world.client.create(RESOURCES["ResourceQuota"], quota, "shop")
    with pytest.raises(UserError, match="has not started"):
        await shop.apply("", "  extra: {image: b}", ApplyOptions(timeout=1))
    assert "no VOLUME of a new image gets a claim" in shop.said
    assert shop.has(resources.DEPLOYMENTS, "extra")


async def test_a_rollback_does_not_replace_a_container_that_an_older_node_kept_uninspected(shop: Shop) -> None:
    await shop.world.client.create(resources.NODES, OLDER_NODE)
    (shop.folder / "db.conf").write_text("setting")
    service = "volumes: ['./db.conf:/conf:ro']"
    await shop.apply(service)
    await shop.apply(service, "  extra: {image: b, stop_grace_period: 1s}")
    await shop.roll_back()
    await shop.apply(f"{service}, command: new", options=ApplyOptions(force=True))
    with pytest.raises(BlockedError) as blocked:
        await shop.roll_back()
    assert any("may have a VOLUME" in note.text for note in blocked.value.notes)


async def test_the_volume_of_an_image_that_came_beside_an_older_node_is_not_emptied_later(shop: Shop) -> None:
    await shop.apply("", "  web: {image: one, stop_grace_period: 1s}")
    await shop.world.client.create(resources.NODES, OLDER_NODE)
    await shop.apply("", "  web: {image: two, stop_grace_period: 1s}")
    changed = "  web: {image: two, stop_grace_period: 1s, command: new}"
    with pytest.raises(UserError, match="may have a VOLUME"):
        await shop.apply("", changed)
    await shop.world.client.delete(resources.NODES, "old")
    shop.world.agents.inspection["message"] = '{"volumes": ["/db"]}'
    with pytest.raises(UserError, match="only the running container has the data in /db"):
        await shop.apply("", changed)


async def test_a_refusal_names_the_option_that_sends_only_the_projects_logins(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(shop.folder))
    logins = {"reg.example": {"auth": "dTpw"}, "unrelated.example": {"auth": "dTpx"}}
    (shop.folder / "config.json").write_text(json.dumps({"auths": logins}))
    await shop.apply("")
    web, answer = "  web: {image: reg.example/web}", shop.world.agents.inspection
    for message, advice in (("401 Unauthorized", "private image"), ("429 Too Many Requests", "try again later")):
        shop.world.agents.inspection = {"reason": "ErrImagePull", "message": message}
        with pytest.raises(UserError) as refusal:
            await shop.apply("", web)
        assert all(words in refusal.value.hint for words in (advice, "login reg.example", "--with-registry-auth"))
    assert not shop.has(resources.SECRETS, COMPOSE_PULL_SECRET)
    shop.world.agents.inspection = answer
    account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}}
    await shop.client.apply({**account, "imagePullSecrets": [{"name": "own"}]}, force=False, manager="user")
    for sends in (True, True, False):
        await shop.apply("", web, options=ApplyOptions(with_registry_auth=sends, prune=True))
        assert "deployment/db unchanged" in shop.said
    (stored,) = shop.read(resources.SECRETS, COMPOSE_PULL_SECRET)["data"].values()
    assert json.loads(base64.b64decode(stored)) == {"auths": {"reg.example": {"auth": "dTpw"}}}
    secrets = shop.read(resources.SERVICE_ACCOUNTS, "default")["imagePullSecrets"]
    assert secrets == [{"name": "own"}, {"name": COMPOSE_PULL_SECRET}]
