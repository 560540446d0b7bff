"""No move of a namespace loses data, or passes an empty claim off as one that has its files."""

# ruff: noqa: ASYNC240

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

import msgspec
import pytest

from cli.data.moving import folder, namespace_export, sources, stopped_workloads
from cli.data.moving.namespace_import import Importer, Options
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, VOLUME_HOLD
from kybern.api.kinds.rbac import CLUSTER_ROLES
from kybern.api.records.backups import recovery
from kybern.api.records.backups.volume_transfers import hold_for, new_claim
from kybern.api.records.import_marks import IMPORTED_FROM
from kybern.errors import UserError
from tests.integration.logs.site import make
from tests.integration.moving.other_cluster import OtherNodes, Said
from tests.integration.moving.rig import Site
from tests.integration.ui.cluster import token

pytestmark = [pytest.mark.needs("namespaces"), pytest.mark.slow]


@pytest.fixture
async def shop(site: Site) -> Site:
    await site.namespace("shop")
    for claim in ("one", "two"):
        ((await site.claim("shop", claim)) / "rows").write_text("old")
    template = {"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"name": "main", "image": "db"}]}}
    spec = {"selector": {"matchLabels": {"app": "db"}}, "template": template}
    await make(site.world, resources.DEPLOYMENTS, {"metadata": {"name": "db"}, "spec": spec}, "shop")
    return site


async def export(site: Site, path: Path, *, stop: bool = False, skip: Collection[str] = (), bearer: str = "") -> str:
    said = Said()
    async with site.api(bearer) as api:
        stopper = (lambda own: stopped_workloads.stop(api, "shop", own, said)) if stop else None
        await namespace_export.export(sources.Cluster(api, "shop", "tar", said), path, said, skip=skip, stop=stopper)
    return said.text


async def interrupted(site: Site, path: Path, monkeypatch: pytest.MonkeyPatch, *, stop: bool = False) -> None:
    """Export the first claim, and fail at the second."""
    (nodes := OtherNodes(site.folder / "volumes", {"two"})).install(monkeypatch)
    with pytest.raises(UserError, match="the disk has failed"):
        await export(site, path, stop=stop)
    nodes.failing.clear()


def replicas(site: Site) -> object:
    return (site.world.client.read(resources.DEPLOYMENTS, "db", "shop") or {})["spec"]["replicas"]


async def test_stop_does_not_let_go_of_a_deleted_claim_that_its_pod_keeps(shop: Site, out: Path) -> None:
    kept = {"metadata": {"finalizers": ["kubernetes.io/pvc-protection"]}}
    await shop.world.client.patch(PERSISTENT_VOLUME_CLAIMS, "one", kept, "shop")
    await shop.world.client.delete(PERSISTENT_VOLUME_CLAIMS, "one", "shop")
    with pytest.raises(UserError, match="claim one is being deleted"):
        await export(shop, out / "shop", stop=True)
    assert replicas(shop) == 1
    assert list(out.iterdir()) == []


async def test_a_claim_whose_data_is_missing_is_not_exported_as_an_empty_one(shop: Site, out: Path) -> None:
    held = new_claim("lost", "1Gi")
    held["metadata"]["annotations"] = {VOLUME_HOLD: recovery.NO_BACKUP}
    await make(shop.world, PERSISTENT_VOLUME_CLAIMS, held, "shop")
    with pytest.raises(UserError, match="claim lost cannot be exported"):
        await export(shop, out / "shop", stop=True)
    assert replicas(shop) == 1
    assert list(out.iterdir()) == []
    assert "must supply the claim lost" in await export(shop, out / "shop", skip=["lost"])


@pytest.mark.parametrize("is_kybern", [True, False])
async def test_stop_changes_nothing_for_a_user_who_may_not_read_the_files(
    shop: Site, out: Path, monkeypatch: pytest.MonkeyPatch, is_kybern: bool
) -> None:
    if not is_kybern:
        OtherNodes(shop.folder / "volumes").install(monkeypatch)
    rule = {"apiGroups": ["*"], "resources": ["*"], "verbs": ["get", "list", "patch"]}
    await make(shop.world, CLUSTER_ROLES, {"metadata": {"name": "stopper"}, "rules": [rule]})
    with pytest.raises(StatusError, match="forbidden"):
        await export(shop, out / "shop", stop=True, bearer=await token(shop.world, "stopper", "stopper"))
    assert replicas(shop) == 1
    assert list(out.iterdir()) == []


async def test_stop_changes_nothing_while_a_node_cannot_send_the_files(shop: Site, out: Path) -> None:
    await shop.agent.stop(0)
    with pytest.raises((StatusError, UserError), match="on node n1"):
        await export(shop, out / "shop", stop=True)
    assert replicas(shop) == 1
    assert list(out.iterdir()) == []


async def test_both_commands_name_the_workloads_that_an_earlier_export_has_stopped(shop: Site, out: Path) -> None:
    warning = "exported with 0 replicas: deployment/db"
    assert warning not in await export(shop, out / "first", stop=True)
    assert warning in await export(shop, out / "second")
    assert warning in (out / "second" / folder.REPORT).read_text()
    async with shop.api() as api:
        await Importer(api, out / "second", Options("copy", dry_run=True), said := Said()).run()
    assert warning in said.text


async def test_stop_names_the_pods_that_go_on_writing(shop: Site, out: Path) -> None:
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": "one"}}]
    container = {"name": "main", "image": "db", "volumeMounts": [{"name": "v", "mountPath": "/data"}]}
    spec = {"nodeName": "n1", "containers": [container], "volumes": volumes}
    await make(shop.world, resources.PODS, {"metadata": {"name": "writer"}, "spec": spec}, "shop")
    assert "--stop does not end writer" in await export(shop, out / "shop", stop=True)


async def test_stop_reads_again_although_the_workloads_were_stopped_by_hand(
    shop: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await interrupted(shop, out / "shop", monkeypatch)
    (shop.folder / "volumes/shop-one/rows").write_text("the last write")
    await shop.world.client.patch(resources.DEPLOYMENTS, "db", {"spec": {"replicas": 0}}, "shop")
    await export(shop, out / "shop", stop=True)
    assert b"the last write" in (out / "shop/volumes/one.tar").read_bytes()


async def test_an_export_does_not_go_on_without_a_claim_that_has_got_data_since(
    shop: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await interrupted(shop, out / "shop", monkeypatch)
    await shop.claim("shop", "three")
    with pytest.raises(UserError, match="three has got data"):
        await export(shop, out / "shop", stop=True)
    assert replicas(shop) == 1
    assert "must supply the claim three" in await export(shop, out / "shop", skip=["three"])


async def test_an_export_that_goes_on_says_what_an_earlier_run_has_stopped(
    shop: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await interrupted(shop, out / "shop", monkeypatch, stop=True)
    assert "scale deployment/db --replicas=1" in await export(shop, out / "shop")


async def test_a_claim_that_a_failed_import_has_left_is_not_taken_for_filled(shop: Site, out: Path) -> None:
    await export(shop, source := out / "shop")
    await shop.namespace("copy")
    # This is what stays of a failed import if a pod names the claim.
    left = new_claim("one", "1Gi")
    left["metadata"]["annotations"] = {IMPORTED_FROM: folder.read_index(source).id, VOLUME_HOLD: hold_for("import")}
    await make(shop.world, PERSISTENT_VOLUME_CLAIMS, left, "copy")
    # Only the archives that are still to be sent are checked.
    (source / "volumes/one.tar").write_bytes(b"")
    async with shop.api() as api:
        with pytest.raises(UserError, match=r"one\.tar is damaged"):
            await Importer(api, source, Options("copy", dry_run=True), Said()).run()


async def test_an_index_that_lacks_an_archive_is_not_complete(shop: Site, out: Path) -> None:
    await export(shop, source := out / "shop")
    index = folder.read_index(source)
    folder.write_index(source, msgspec.structs.replace(index, volumes=index.volumes | {"one": None}))
    async with shop.api() as api:
        with pytest.raises(UserError, match="cannot be read"):
            await Importer(api, source, Options("copy", dry_run=True), Said()).run()
