"""A tag means one image until it is pulled, an unchanged service stays, and a failed update is rolled back."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from cli.compose import inspected
from cli.compose.cluster import rollout
from cli.compose.cluster.state import read_state, record_object
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage import local_docker
from cli.compose.images import docker_builds
from cli.compose.load.project import LoadOptions, load
from cli.compose.mounted import RULES
from cli.compose.verbs.up import Applier, ApplyOptions, Recreate
from cli.main import run
from kybern.api import resources
from kybern.api.helpers import sysctls
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.errors import UserError
from tests.integration.control.compose_shop import Shop, fill_with_nothing, open_shop

ONE, TWO = (f"sha256:{digit * 64}" for digit in "12")
UP = ApplyOptions()


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    monkeypatch.setattr("cli.compose.execute.pods.STEADY_SECONDS", 0)
    async with open_shop(tmp_path, monkeypatch) as opened:
        opened.world.agents.start = opened.world.agents.stop = 0
        yield opened


def tag_means(shop: Shop, digest: str) -> None:
    """Move the image's tag in the registry: each further inspection by a node reports this digest."""
    shop.world.agents.inspection["message"] = json.dumps({"digest": digest})


def image(shop: Shop) -> str:
    """Return the image in the workload of the service `db`."""
    stored = shop.read(resources.DEPLOYMENTS, "db") or shop.read(STATEFUL_SETS, "db")
    return str(stored["spec"]["template"]["spec"]["containers"][0]["image"])


async def pull(shop: Shop) -> None:
    project = load(LoadOptions([shop.folder / "compose.yaml"], name="shop"))
    await Applier(shop.client, UP, shop).pull(project, ConvertOptions())


async def test_a_tag_is_pinned_until_it_is_pulled_and_a_rollback_stays(shop: Shop) -> None:
    tag_means(shop, ONE)
    await shop.apply("", options=UP)
    # The tag moves. An edit keeps the pinned digest, and `pull` alone changes no service.
    tag_means(shop, TWO)
    await shop.apply("command: new", options=UP)
    await pull(shop)
    assert image(shop) == f"a@{ONE}"
    # The next deploy uses what was pulled.
    await shop.apply("command: new", options=UP)
    assert image(shop) == f"a@{TWO}"
    # A rollback brings the old pin back too, so deploying the same file does not undo it.
    await shop.roll_back()
    await shop.apply("command: new", options=UP)
    assert image(shop) == f"a@{ONE}"
    assert "deployment/db unchanged" in shop.said


async def test_a_pulled_image_takes_the_place_of_a_build_until_the_next_one(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def add(*_arguments: object) -> str:
        return ONE

    async def image_after(*lines: str) -> str:
        for line in lines:
            words = ["compose", "-f", str(shop.folder), "--kubeconfig", str(shop.kubeconfig), *line.split()]
            assert await asyncio.to_thread(run, words) == 0
        return image(shop)

    (shop.folder / "compose.yaml").write_text("name: shop\nservices: {db: {image: acme/db, build: .}}")
    monkeypatch.setattr(docker_builds, "has_docker", lambda: True)
    monkeypatch.setattr(docker_builds, "build_images", lambda builds, _: {each.image: "id" for each in builds})
    monkeypatch.setattr(docker_builds.Uploads, "add", add)
    tag_means(shop, TWO)
    built, pulled = f"localhost/shop/db:latest@{ONE}", f"acme/db@{TWO}"
    assert await image_after("pull", "up -d") == pulled
    assert await image_after("up -d --build", "up -d") == built
    assert await image_after("pull", "up -d") == pulled
    assert await image_after("build", "pull --ignore-buildable", "up -d") == built
    shop.world.agents.inspection = {"reason": "ErrImagePull", "message": "not found"}
    assert await image_after("pull") == built


async def test_a_pin_needs_no_registry_and_an_older_one_keeps_its_pods(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def policy_after(more: str = "") -> str:
        await shop.apply(f"pull_policy: always, {more}", options=UP)
        return str(
            shop.read(resources.DEPLOYMENTS, "db")["spec"]["template"]["spec"]["containers"][0]["imagePullPolicy"]
        )

    tag_means(shop, ONE)
    # An earlier release left the pull policy of a pinned image at Always.
    with monkeypatch.context() as released:
        released.setattr("cli.compose.images.registry_images.pulled_once", lambda converted, *_: converted)
        assert await policy_after() == "Always"
    # Changing that would replace the pods, so it stays until they are replaced anyway.
    assert await policy_after() == "Always"
    assert await policy_after("scale: 2") == "Always"
    tag_means(shop, TWO)
    assert await policy_after() == "IfNotPresent"
    assert await policy_after() == "IfNotPresent"


async def test_a_service_without_a_pin_goes_back_to_the_image_that_it_ran(shop: Shop) -> None:
    await shop.apply("", options=ApplyOptions(wait=True))
    # The node has named no digest, so only the pod's status says which one runs.
    (pod,) = await shop.client.labelled("Pod")
    statuses = [{**pod["status"]["containerStatuses"][0], "imageID": f"docker.io/library/a@{ONE}"}]
    patch = {"status": {"containerStatuses": statuses}}
    await shop.world.client.patch(resources.PODS, pod["metadata"]["name"], patch, "shop", subresource="status")
    tag_means(shop, ONE)
    await pull(shop)
    tag_means(shop, TWO)
    await pull(shop)
    await shop.apply("", options=UP)
    await shop.roll_back()
    assert image(shop) == f"a@{ONE}"


async def test_other_rules_touch_only_a_service_that_has_changed(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    service, web = "volumes: ['./conf:/conf:ro'], env_file: db.env", "  web: {image: b, command: %s}"
    (shop.folder / "conf").write_text("one")
    (shop.folder / "db.env").write_text("PASSWORD=one")
    await shop.apply(service, web % "one")
    # Another version of Kybern would give every pod a further sysctl. Only the service that is edited is replaced.
    monkeypatch.setitem(sysctls.DOCKER_SYSCTLS, "net.ipv4.tcp_syncookies", "1")
    for rules in ("1", "2"):
        monkeypatch.setattr("cli.compose.draft.unchanged.RULES", int(rules))
        await shop.apply(service, web % "one")
        await shop.apply(service, web % f"new{rules}")
        assert "deployment/db unchanged" in shop.said
        assert "deployment/web changed" in shop.said
    # An edit of a mounted file or of an env_file counts as an edit of the service, under any number of the rules.
    for file in ("conf", "db.env"):
        monkeypatch.setattr("cli.compose.draft.unchanged.RULES", len(file))
        (shop.folder / file).write_text("PASSWORD=two")
        await shop.apply(service, web % "new2")
        assert "deployment/db changed" in shop.said
    # --force-recreate converts an unchanged service by the present rules.
    monkeypatch.delitem(sysctls.DOCKER_SYSCTLS, "net.ipv4.tcp_syncookies")
    await shop.apply(service, web % "new2", ApplyOptions(services=["db"], recreate=Recreate.ALWAYS))
    assert "syncookies" not in str(shop.read(resources.DEPLOYMENTS, "db"))

    # A project that needs newer rules is refused.
    record = (await read_state(shop.client)).record
    await shop.client.apply(record_object("shop", msgspec.structs.replace(record, rules=RULES + 1)), force=True)
    with pytest.raises(UserError, match="a newer kybern has applied shop"):
        await shop.apply(service)


@pytest.mark.parametrize("has_run", [False, True])
async def test_a_failed_update_goes_back_unless_its_image_has_run_on_a_volume(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, *, has_run: bool
) -> None:
    service = "volumes: ['db:/db'], deploy: {update_config: {failure_action: rollback}}", "volumes: {db: }"
    bound = {"spec": {"volumeName": "v"}}

    async def fail(_self: object, names: list[Any], **_options: object) -> None:
        """Fail the wait for the new image, and leave a pod whose status says whether that image has started."""
        if names and image(shop) == f"a@{TWO}":
            template = shop.read(STATEFUL_SETS, "db")["spec"]["template"]
            await shop.world.client.create(
                resources.PODS, {**template, "metadata": {**template["metadata"], "name": "new"}}, "shop"
            )
            status = {"name": "db", "image": "a", "imageID": "", "ready": False, "restartCount": int(has_run)}
            patch = {"status": {"containerStatuses": [status]}}
            await shop.world.client.patch(resources.PODS, "new", patch, "shop", subresource="status")
            raise rollout.RolloutError("db is not healthy", None, "", "db")

    monkeypatch.setattr(rollout.Rollout, "wait", fail)
    tag_means(shop, ONE)
    await shop.apply(*service, UP)
    await shop.world.client.patch(PERSISTENT_VOLUME_CLAIMS, "db", bound, "shop")
    tag_means(shop, TWO)
    with pytest.raises(UserError, match="db is not healthy"):
        await shop.apply(*service, ApplyOptions(pull="always", backup=False))
    assert image(shop) == f"a@{TWO if has_run else ONE}"


async def test_a_move_keeps_the_image_of_dockers_container(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    labels = {"com.docker.compose.project": "shop", "com.docker.compose.service": "db"}
    container = local_docker.Container("shop-db-1", False, labels, [], "a:latest", "id")
    monkeypatch.setattr(docker_builds, "has_docker", lambda: True)
    monkeypatch.setattr(local_docker, "containers", lambda: [container])
    monkeypatch.setattr(local_docker, "repository_digests", lambda name: [f"a@{ONE if name == 'id' else TWO}"])
    monkeypatch.setattr("cli.compose.execute.claim_import.fill", fill_with_nothing)
    (shop.folder / "data").mkdir()
    (shop.folder / "data" / "rows").write_text("1")
    await shop.apply("volumes: ['./data:/data']")
    assert image(shop) == f"a@{ONE}"


async def test_an_apply_that_the_inspection_refuses_names_no_image(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    named = []

    async def add(*_arguments: object) -> str:
        return ONE

    async def name_all(_self: object) -> list[str]:
        named.append(True)
        return []

    await shop.apply("")
    # The service runs as an earlier release started it, without a claim for its image's VOLUME.
    as_released = {"metadata": {"annotations": {inspected.ANNOTATION: None}}}
    await shop.client.api.patch(resources.DEPLOYMENTS, "db", as_released, "shop")
    shop.world.agents.inspection["message"] = '{"volumes": ["/uploads"]}'
    monkeypatch.setattr(docker_builds, "build_images", lambda builds, _: {each.image: "id" for each in builds})
    monkeypatch.setattr(docker_builds.Uploads, "add", add)
    monkeypatch.setattr(docker_builds.Uploads, "names", ["db"])
    monkeypatch.setattr(docker_builds.Uploads, "name_all", name_all)
    with pytest.raises(UserError, match="only the running container has the data in /uploads"):
        await shop.apply("build: .", build=True)
    assert not named
    await shop.apply("build: .", options=ApplyOptions(force=True), build=True)
    assert named == [True]
    assert image(shop) == f"localhost/shop/db:latest@{ONE}"


async def test_a_new_service_needs_its_upload_although_another_runs_the_same_build(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    uploaded = []

    async def add(_self: object, _source: str, name: str, present: set[str]) -> str:
        if ONE not in present:
            uploaded.append(name)
        return ONE

    monkeypatch.setattr(docker_builds, "has_docker", lambda: True)
    monkeypatch.setattr(docker_builds, "build_images", lambda builds, _: {each.image: "id" for each in builds})
    monkeypatch.setattr(docker_builds.Uploads, "add", add)
    for more in ("", "worker: {build: .}"):
        (shop.folder / "compose.yaml").write_text(f"name: shop\nservices: {{web: {{build: .}}, {more}}}")
        words = ["compose", "-f", str(shop.folder), "--kubeconfig", str(shop.kubeconfig), "up", "-d"]
        assert await asyncio.to_thread(run, words) == 0
    assert uploaded == ["localhost/shop/web:latest", "localhost/shop/worker:latest"]
