"""`kybern compose up` replaces a claim that never had a volume, and no other."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cli.compose.cluster import unbound_claims
from cli.compose.cluster.objects import CLAIM, ProjectClient
from cli.compose.execute.records import RecordDeploy
from cli.compose.ownership import Document
from cli.compose.verbs.up import ApplyOptions
from kybern.api.errors import forbidden
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_HOLD
from kybern.api.records.backups.volume_transfers import hold_for
from kybern.api.resources import PODS
from kybern.errors import UserError
from tests.integration.control.compose_shop import Shop, open_shop
from tests.waiting import eventually_async

CLAIMS = PERSISTENT_VOLUME_CLAIMS


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    """A project whose claim stays Pending, because no node has DRBD."""
    async with open_shop(tmp_path, monkeypatch) as opened:
        await up(opened, "class: replicated, size: 5g", stays_pending=True)
        yield opened


async def up(shop: Shop, keys: str, *, stays_pending: bool = False, dry_run: bool = False) -> None:
    options = ApplyOptions(dry_run=dry_run, timeout=0.5 if stays_pending else 30)
    try:
        await shop.apply("volumes: ['data:/data']", f"volumes: {{data: {{x-kybern: {{{keys}}}}}}}", options)
    except UserError:
        if not (stays_pending and shop.has(CLAIMS, "data")):
            raise


def claim(shop: Shop) -> Document:
    return shop.read(CLAIMS, "data")


async def reserve_a_volume(shop: Shop) -> None:
    """Give the claim a volume as a restore does, which is bound only once it has its files."""
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "5Gi"},
        "hostPath": {"path": "/srv/data"},
        "claimRef": {"namespace": "shop", "name": "data", "uid": claim(shop)["metadata"]["uid"]},
    }
    metadata = {"name": "restored", "annotations": {VOLUME_HOLD: hold_for("restore")}}
    await shop.world.client.create(PERSISTENT_VOLUMES, {"metadata": metadata, "spec": spec})


async def hold_for_a_restore(shop: Shop) -> None:
    await shop.world.client.patch(
        CLAIMS, "data", {"metadata": {"annotations": {VOLUME_HOLD: hold_for("restore")}}}, "shop"
    )


async def bind(shop: Shop) -> None:
    await shop.world.client.patch(CLAIMS, "data", {"spec": {"volumeName": "restored"}}, "shop")


async def place_a_pod(shop: Shop) -> None:
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    spec = {"nodeName": "n1", "containers": [{"name": "main", "image": "a"}], "volumes": volumes}
    await shop.world.client.create(PODS, {"metadata": {"name": "by-hand"}, "spec": spec}, "shop")


@pytest.mark.parametrize("keys", ["", "class: local"])
async def test_a_pending_claim_gets_the_new_class_and_its_waiting_pod_starts(shop: Shop, keys: str) -> None:
    before = claim(shop)
    await up(shop, keys, dry_run=True)
    assert "persistentvolumeclaim/data would be replaced" in shop.said
    assert claim(shop)["metadata"]["uid"] == before["metadata"]["uid"]
    await up(shop, keys)
    assert claim(shop)["spec"]["storageClassName"] == "local"
    await eventually_async(lambda: shop.read(PODS, "db-0").get("status", {}).get("phase") == "Running")
    # Now it may have data.
    with pytest.raises(UserError, match="Move its data first"):
        await up(shop, "class: replicated")


@pytest.mark.parametrize("size", [2, 9])
async def test_a_pending_claim_gets_the_new_size(shop: Shop, size: int) -> None:
    await up(shop, f"class: replicated, size: {size}g", stays_pending=True)
    assert claim(shop)["spec"]["resources"]["requests"]["storage"] == f"{size}Gi"


async def test_a_pending_claim_is_not_replaced_by_one_of_an_unknown_class(shop: Shop) -> None:
    with pytest.raises(UserError, match="no storage class fats"):
        await up(shop, "class: fats")
    assert claim(shop)["spec"]["storageClassName"] == "replicated"


@pytest.mark.parametrize("when", ["before the plan", "during the plan"])
@pytest.mark.parametrize("event", [reserve_a_volume, hold_for_a_restore, bind, place_a_pod])
async def test_a_claim_that_may_get_data_is_not_replaced(shop: Shop, monkeypatch, event, when: str) -> None:
    uid, record = claim(shop)["metadata"]["uid"], RecordDeploy.run

    async def run(self, context) -> None:
        await event(shop)
        await record(self, context)

    if when == "before the plan":
        await event(shop)
    else:
        monkeypatch.setattr(RecordDeploy, "run", run)
    with pytest.raises(UserError, match=r"cannot be replaced|Move its data first"):
        await up(shop, "class: local")
    assert shop.has(CLAIMS, "data")
    assert claim(shop)["metadata"]["uid"] == uid


async def test_a_claim_that_is_bound_just_before_its_deletion_stays(shop: Shop, monkeypatch) -> None:
    check = unbound_claims.why_needed

    async def bound_meanwhile(*arguments) -> str:
        answer = await check(*arguments)
        await bind(shop)
        return answer

    monkeypatch.setattr(unbound_claims, "why_needed", bound_meanwhile)
    with pytest.raises(UserError, match="cannot be replaced"):
        await unbound_claims.delete(shop.client, (CLAIM, "data"))
    assert shop.has(CLAIMS, "data")


async def test_a_user_who_may_not_list_volumes_is_given_the_command(shop: Shop, monkeypatch) -> None:
    listing = ProjectClient.all

    async def without_volumes(self, kind: str, labels: str = "") -> list[Document]:
        if kind == "PersistentVolume":
            raise forbidden("persistentvolumes", "", "", "the role does not allow it")
        return await listing(self, kind, labels)

    monkeypatch.setattr(ProjectClient, "all", without_volumes)
    with pytest.raises(UserError, match="Give the volume another name"):
        await up(shop, "")
    assert shop.has(CLAIMS, "data")
