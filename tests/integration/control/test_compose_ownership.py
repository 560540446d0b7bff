"""What `kybern compose up` and `down` change and delete, on a real API server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from cli.compose import naming
from cli.compose.cluster.rollout import Rollout
from cli.compose.execute.objects import Apply
from cli.compose.verbs.up import ApplyOptions
from kybern.api import resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.batch import JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.errors import UserError
from tests.integration.control.compose_shop import Shop, open_shop

CLAIMS = PERSISTENT_VOLUME_CLAIMS
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


async def test_apply_right_after_delete_waits_until_the_project_is_gone(shop: Shop) -> None:
    await shop.apply("volumes: ['data:/data']", "volumes: {data: }")
    await shop.world.client.patch(CLAIMS, "data", {"metadata": {"finalizers": ["example.org/slow"]}}, "shop")
    await shop.delete()
    with pytest.raises(UserError, match="is still being removed"):
        await shop.apply("scale: 1", options=ApplyOptions(timeout=0))
    await shop.world.client.patch(CLAIMS, "data", {"metadata": {"finalizers": None}}, "shop")
    await shop.apply("volumes: ['data:/data']", "volumes: {data: }")
    assert shop.has(CLAIMS, "data")


async def test_delete_keeps_what_apply_did_not_create(shop: Shop) -> None:
    await shop.apply("ports: ['81:80']")
    await shop.world.client.create(CLAIMS, {"metadata": {"name": "data"}, "spec": CLAIM}, "shop")
    copy = {"metadata": {"name": "backup", "labels": {naming.PROJECT: "shop"}}, "spec": CLAIM}
    await shop.world.client.create(CLAIMS, copy, "shop")
    await shop.world.client.create(resources.SECRETS, {"metadata": {"name": "db-environment"}}, "shop")
    with pytest.raises(UserError, match="secret/db-environment: it exists"):
        await shop.apply("environment: {PASSWORD: x}")
    await shop.apply("volumes: ['data:/data']", "volumes: {data: }")
    # Without --prune: the old workload would run beside the new one, and the port would stay open.
    assert not shop.has(resources.DEPLOYMENTS, "db")
    assert not shop.has(resources.SERVICES, "db-published")
    await shop.delete()
    assert not shop.has(STATEFUL_SETS, "db")
    assert [shop.has(CLAIMS, "data"), shop.has(CLAIMS, "backup"), shop.has(resources.NAMESPACES, "shop")] == [True] * 3


@pytest.mark.parametrize("existing", [False, True])
async def test_namespace_is_deleted_only_if_apply_created_it(shop: Shop, existing: bool) -> None:
    if existing:
        await shop.world.client.create(resources.NAMESPACES, {"metadata": {"name": "shop"}})
    await shop.apply("ports: ['81:80'], volumes: ['data:/data']", "volumes: {data: }")
    with pytest.raises(UserError, match="nothing was changed"):
        await shop.apply("volumes: ['data:/data'], dns_search: ['not a domain']", "volumes: {data: }")
    assert shop.has(STATEFUL_SETS, "db")
    await shop.delete()
    assert shop.has(resources.NAMESPACES, "shop") == existing


async def test_service_stays_with_its_host_folders(shop: Shop) -> None:
    await shop.apply("volumes: ['/srv/db:/data:ro']", folders_on="n1")
    await shop.apply("volumes: ['/srv/db:/data']", folders_on="n1")
    deployment = shop.world.client.read(resources.DEPLOYMENTS, "db", "shop")
    assert deployment is not None
    assert deployment["spec"]["strategy"] == {"type": "Recreate"}
    await shop.delete(volumes=False)
    with pytest.raises(UserError, match="has its data in n1:/srv/db"):
        await shop.apply("volumes: ['/srv/db:/data']", folders_on="n2")
    await shop.apply("volumes: ['/srv/db:/data']", options=ApplyOptions(all_notes=True))
    assert "n1:/srv/db is not backed up" in shop.said


async def test_apply_stops_before_a_service_starts_without_its_mount(shop: Shop) -> None:
    for mount in ("./absent.conf:/conf", "/proc:/host:ro", "/var/run/docker.sock:/socket"):
        with pytest.raises(UserError, match="cannot be mounted"):
            await shop.apply(f"volumes: ['{mount}']")
    with pytest.raises(UserError, match="dnsConfig"):
        await shop.apply("dns_search: ['not a domain']")
    with pytest.raises(UserError, match="no storage class fats"):
        await shop.apply("volumes: ['data:/data']", "volumes: {data: {x-kybern: {class: fats}}}")
    assert not shop.has(resources.NAMESPACES, "shop")
    await shop.apply("volumes: ['/proc:/host:ro']", skipped=frozenset(["/proc"]))
    assert shop.has(resources.DEPLOYMENTS, "db")


async def test_mount_stays_its_claim_whatever_appears_on_the_local_disk(shop: Shop) -> None:
    service = "volumes: ['./a:/a', './b:/b:ro', './c:/c']"
    await shop.apply(service)
    (shop.folder / "a").mkdir()
    (shop.folder / "b").mkdir()
    (shop.folder / "c").touch()
    await shop.apply(service)
    with pytest.raises(UserError, match="/a has its data in the volume folder-a"):
        await shop.apply(service, folders_on="n1")
    with pytest.raises(UserError, match="/a has its data in the volume folder-a"):
        await shop.apply(service.replace("./a", "./elsewhere/a"))
    assert shop.claims() == {"/a": "folder-a", "/b": "folder-b", "/c": "folder-c"}


async def test_copied_files_are_not_replaced_by_an_empty_volume(shop: Shop) -> None:
    (shop.folder / "rules").write_text("deny")
    await shop.apply("volumes: ['./rules:/rules:ro']")
    (shop.folder / "rules").unlink()
    with pytest.raises(UserError, match="this computer does not have it"):
        await shop.apply("volumes: ['./rules:/rules:ro']")


async def test_dry_run_shows_the_difference_and_rollback_undoes_it(shop: Shop) -> None:
    async def apply(version: str, rest: str = "", **options) -> None:
        (shop.folder / "app.conf").write_text(version)
        service = f"volumes: ['./app.conf:/conf:ro'], environment: {{V: {version}, PASSWORD: secret-{version}}}"
        await shop.apply(service, rest, ApplyOptions(**options))

    def applied() -> tuple[object, ...]:
        secret, spec = shop.read(resources.SECRETS, "db-environment"), shop.read(resources.DEPLOYMENTS, "db")["spec"]
        return (
            spec["template"]["spec"]["volumes"],
            spec["template"]["spec"]["containers"][0]["env"][0],
            secret["data"]["V"],
        )

    await apply("one")
    first = applied()
    with pytest.raises(UserError, match="no deploy from before"):
        await shop.roll_back()
    await apply("two", dry_run=True)
    assert "env[V]: changed\n" in shop.said
    assert 'data.app.conf: "one" -> "two"' in shop.said
    assert "env[PASSWORD]: changed\n" in shop.said
    assert applied() == first
    for _ in range(2):
        await apply("two", "  extra: {image: a, stop_grace_period: 1s}")
    assert {line.split()[-1] for line in shop.said.splitlines()} == {"unchanged"}
    await shop.roll_back()
    assert applied() == first
    (volume,) = shop.read(resources.DEPLOYMENTS, "db")["spec"]["template"]["spec"]["volumes"]
    assert shop.read(resources.CONFIG_MAPS, volume["configMap"]["name"])["data"] == {"app.conf": "one"}


async def test_a_failed_job_runs_again(shop: Shop) -> None:
    await shop.apply("deploy: {mode: replicated-job}")
    uid = shop.read(JOBS, "db")["metadata"]["uid"]
    await shop.world.client.patch(JOBS, "db", {"spec": {"activeDeadlineSeconds": 1}}, "shop")
    with pytest.raises(UserError, match="db has failed"):
        await Rollout(shop.client, 60, print).wait([("Job", "db")], to_complete=True)
    await shop.apply("deploy: {mode: replicated-job}")
    assert shop.read(JOBS, "db")["metadata"]["uid"] != uid


async def test_an_interrupted_rollback_can_be_repeated(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        raise InterruptedError

    def command() -> object:
        return shop.read(resources.DEPLOYMENTS, "db")["spec"]["template"]["spec"]["containers"][0]["args"]

    await shop.apply("command: good")
    await shop.apply("command: bad")
    with monkeypatch.context() as patch:
        patch.setattr(Apply, "run", interrupt)
        with pytest.raises(InterruptedError):
            await shop.roll_back()
    await shop.roll_back()
    assert command() == ["good"]
    await shop.roll_back()
    assert command() == ["good"]


async def test_rollback_works_in_a_namespace_that_was_restored_under_another_name(shop: Shop) -> None:
    await shop.apply("command: one")
    await shop.apply("command: two")
    await shop.world.client.create(resources.NAMESPACES, {"metadata": {"name": "copy"}})
    copy = replace(shop, client=replace(shop.client, namespace="copy"))
    for document in await shop.client.labelled("Secret", "Deployment"):
        metadata = {key: document["metadata"][key] for key in ("name", "labels")}
        await copy.client.apply({**document, "metadata": metadata}, force=False)
    await copy.roll_back()
    deployments = [*await copy.client.all("Deployment"), *await shop.client.all("Deployment")]
    assert [each["spec"]["template"]["spec"]["containers"][0]["args"] for each in deployments] == [["one"], ["two"]]
