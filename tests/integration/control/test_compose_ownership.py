"""What `kybern apply --compose` and `kybern delete --compose` change and delete, on a real API server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from kybern.admin.compose import naming
from kybern.admin.compose.apply import Applier, ApplyOptions, delete_project, read_mounted
from kybern.admin.compose.converting import convert
from kybern.admin.compose.mounted import claims_by_target
from kybern.admin.compose.project import LoadOptions, load
from kybern.admin.compose.service.pod_builder import ConvertOptions
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.resources import Resource
from kybern.client.kubeconfig import read_access
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from tests.integration.control.served import ServedWorld, serving
from tests.integration.rest.serving import serve

CLAIMS = PERSISTENT_VOLUME_CLAIMS
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}


@dataclass
class Shop:
    world: ServedWorld
    client: ObjectsClient
    folder: Path

    async def apply(self, service: str, rest: str = "", *, folders_on: str = "", skip: str = "") -> None:
        file = self.folder / "compose.yaml"
        file.write_text(f"services: {{db: {{image: a, stop_grace_period: 1s, {service}}}}}\n{rest}")
        mounted = await read_mounted(self.client, "shop", "shop")
        options = ConvertOptions(folders_on=folders_on, skipped=frozenset([skip]), mounted=mounted)
        converted = convert(load(LoadOptions([file], name="shop")), options)
        await Applier(converted, ApplyOptions(), lambda _: None)(self.client)

    async def delete(self) -> None:
        await delete_project(self.client, "shop", "shop", volumes=True, report=lambda _: None)

    def claims(self) -> dict[str, str]:
        return claims_by_target(self.world.client.read(STATEFUL_SETS, "db", "shop") or {})

    def has(self, resource: Resource, name: str) -> bool:
        document = self.world.client.read(resource, name, "shop" if resource.namespaced else "")
        return document is not None and "deletionTimestamp" not in document["metadata"]


@pytest.fixture
async def shop(tmp_path: Path) -> AsyncIterator[Shop]:
    async with (
        serving(1) as world,
        world.reign("m1"),
        serve(world.server.handlers, world.server.authenticator, tmp_path) as served,
        ObjectsClient(read_access([served.kubeconfig()])) as client,
    ):
        yield Shop(world, client, tmp_path)


async def test_delete_keeps_what_apply_did_not_create(shop: Shop) -> None:
    await shop.apply("ports: ['81:80']")
    await shop.world.client.create(CLAIMS, {"metadata": {"name": "data"}, "spec": CLAIM}, "shop")
    copy = {"metadata": {"name": "backup", "labels": {naming.PROJECT: "shop"}}, "spec": CLAIM}
    await shop.world.client.create(CLAIMS, copy, "shop")
    await shop.world.client.create(resources.SECRETS, {"metadata": {"name": "db-environment"}}, "shop")
    with pytest.raises(UserError, match="secret/db-environment exists"):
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
    with pytest.raises(StatusError):
        await shop.apply("volumes: ['data:/data'], dns: [nonsense]", "volumes: {data: }")
    assert shop.has(STATEFUL_SETS, "db")
    await shop.delete()
    assert shop.has(resources.NAMESPACES, "shop") == existing


async def test_service_stays_with_its_host_folders(shop: Shop) -> None:
    await shop.apply("volumes: ['/srv/db:/data:ro']", folders_on="n1")
    await shop.apply("volumes: ['/srv/db:/data']", folders_on="n1")
    deployment = shop.world.client.read(resources.DEPLOYMENTS, "db", "shop")
    assert deployment is not None
    assert deployment["spec"]["strategy"] == {"type": "Recreate"}
    for node in ("", "n2"):
        with pytest.raises(UserError, match="db has its host folders on n1"):
            await shop.apply("volumes: ['/srv/db:/data']", folders_on=node)


async def test_apply_stops_before_a_service_starts_without_its_mount(shop: Shop) -> None:
    (shop.folder / "data/tables").mkdir(parents=True)
    (shop.folder / "large.db").write_bytes(bytes(2_000_000))
    for mount in ("./data:/data", "./data:/data:ro", "./large.db:/db", "./absent.d:/data", "bound:/data"):
        with pytest.raises(UserError, match="would start without files"):
            await shop.apply(f"volumes: ['{mount}']", "volumes: {bound: {driver_opts: {o: bind, device: ./data}}}")
    assert not shop.has(resources.NAMESPACES, "shop")
    await shop.apply("volumes: ['./data:/data']", skip=str(shop.folder / "data"))
    assert shop.has(resources.DEPLOYMENTS, "db")
    with pytest.raises(UserError, match="kybern volume import folder-data "):
        await shop.apply("volumes: ['./data:/data']")
    await shop.world.client.create(CLAIMS, {"metadata": {"name": "folder-data"}, "spec": CLAIM}, "shop")
    await shop.apply("volumes: ['./data:/data']")
    assert shop.claims() == {"/data": "folder-data"}


async def test_mount_stays_its_claim_whatever_appears_on_the_local_disk(shop: Shop) -> None:
    service = "volumes: ['./a:/a', './b:/b:ro', './c:/c']"
    await shop.apply(service)
    (shop.folder / "a").mkdir()
    (shop.folder / "b").mkdir()
    (shop.folder / "c").touch()
    await shop.apply(service)
    with pytest.raises(UserError, match="db keeps /a in the volume folder-a"):
        await shop.apply(service, folders_on="n1")
    with pytest.raises(UserError, match="db keeps /a in the volume folder-a"):
        await shop.apply(service.replace("./a", "./elsewhere/a"))
    assert shop.claims() == {"/a": "folder-a", "/b": "folder-b", "/c": "folder-c"}


async def test_copied_files_are_not_replaced_by_an_empty_volume(shop: Shop) -> None:
    (shop.folder / "rules").write_text("deny")
    await shop.apply("volumes: ['./rules:/rules:ro']")
    (shop.folder / "rules").unlink()
    with pytest.raises(UserError, match="would be replaced by the volume folder-rules"):
        await shop.apply("volumes: ['./rules:/rules:ro']")
