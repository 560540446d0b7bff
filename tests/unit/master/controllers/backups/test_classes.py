"""Moves of claims to another storage class."""

import pytest

from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PROVISIONER
from kybern.api.kinds.storage import STORAGE_CLASSES
from tests.unit.master.cluster import NAMESPACE
from tests.unit.master.controllers.backups.databases import untouched, with_database
from tests.unit.master.controllers.backups.replicating import database, record
from tests.unit.master.controllers.backups.rig import CLAIM
from tests.virtual_time import virtual

BIG = {"metadata": {"name": "big"}, "provisioner": PROVISIONER, "parameters": {"path": "/mnt/big"}}


def classes(rig):
    claim = rig.client.read(PERSISTENT_VOLUME_CLAIMS, CLAIM, NAMESPACE)
    return {each["spec"]["storageClassName"] for each in (claim, rig.volume())}


@with_database
async def test_a_claim_changes_class_and_node_and_a_retained_volume_stays_retained(rig):
    await rig.client.create(STORAGE_CLASSES, {**BIG, "reclaimPolicy": "Retain"})
    target = rig.other_node()
    assert (await rig.run("move", to_class="big", node=target)).message == f"moved to the class big on node {target}"
    assert classes(rig) == {"big"}
    assert rig.path().startswith("/mnt/big/")
    assert rig.data() == "rows"
    assert (await rig.run("move", to_class="local")).phase == "Succeeded"
    assert classes(rig) == {"local"}
    assert rig.volume()["spec"]["persistentVolumeReclaimPolicy"] == "Retain"


@with_database
async def test_a_move_to_a_class_that_is_missing_or_over_its_quota_changes_nothing(rig):
    before = rig.volume()
    assert "does not exist" in (await rig.run("move", to_class="big")).message
    await rig.client.create(STORAGE_CLASSES, BIG)
    hard = {"big.storageclass.storage.k8s.io/requests.storage": "1"}
    await rig.client.create(RESOURCE_QUOTAS, {"metadata": {"name": "q"}, "spec": {"hard": hard}}, NAMESPACE)
    assert "quota q limits" in (await rig.run("move", to_class="big")).message
    assert untouched(rig, before)
    assert classes(rig) == {"local"}


@pytest.mark.parametrize("is_converted", [False, True])
@virtual
async def test_a_move_to_a_replicated_class_replicates_the_volume(is_converted):
    async with database() as rig:
        if is_converted:
            await rig.run("convert", storage_class="replicated")
        assert (await rig.run("move", to_class="replicated")).phase == "Succeeded"
        assert record(rig).whole is True
        assert rig.data() == "rows"
        assert classes(rig) == {"replicated"}
