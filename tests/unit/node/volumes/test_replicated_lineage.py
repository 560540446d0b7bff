"""Copies of replicated volumes that are newer than their record, or of another volume; on a fake DRBD."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from cli.data.volumes.promotion import promoted
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.records.replication import Policy, Replication, Standing
from kybern.config.models import Cluster
from tests.unit.master.cluster import NAMESPACE
from tests.unit.node.volumes.fake_drbd import GIB
from tests.unit.node.volumes.replicated_site import CLAIM, Site, database
from tests.virtual_time import virtual


@pytest.mark.parametrize(
    "memory",
    [{"identity": "a", "volume": "old", "claims": ["kept"]}, {"identity": "a"}, {"identity": "a", "term": 2}, None],
)
@virtual
async def test_a_restored_cluster_sets_the_surviving_copies_aside(memory):
    site, folder = Site(nodes=2), f"{Cluster().volumes_dir}/pvc-kept_replicated"
    spec = database(["data"], ["ReadWriteOnce"], {}, {})["spec"]["volumeClaimTemplates"][0]["spec"]
    metadata = {"name": CLAIM.name, "namespace": NAMESPACE, "uid": "kept"}
    site.client.put(PERSISTENT_VOLUME_CLAIMS, {"metadata": metadata, "spec": spec})
    for machine in site.machines.values():
        machine.sizes = {f"{folder}/data": GIB, f"{folder}/metadata": 1}
        machine.files = {f"{folder}/copy.json": json.dumps(memory)} if memory else {}
    async with site.working():
        await asyncio.sleep(30)
        assert [machine.set_aside() for machine in site.machines.values()] == [["Unknown"]] * 2


@virtual
async def test_a_rebuild_keeps_the_old_copy_until_the_new_one_is_current():
    async with Site(rebuildAfter="1m").working() as site:
        await asyncio.sleep(5)
        primary, old = site.machines[site.record.primary], site.machines[site.record.peer]
        primary.unreachable = set(site.machines)
        old.power_cut()
        # The two other nodes take turns, and the attempts must not pile up.
        await asyncio.sleep(450)
        assert [reason for machine in site.machines.values() for reason in machine.set_aside()] == ["Superseded"]
        primary.unreachable = set()
        await site.until(lambda: site.is_whole() and not site.record.retired, within=300)
        await site.until(lambda: not old.set_aside())


@virtual
async def test_a_retired_node_keeps_a_copy_that_is_newer_than_the_record():
    async with Site().working() as site:
        await asyncio.sleep(5)
        record = site.record
        (spare,) = site.machines.keys() - record.nodes
        site.power_off(record.primary)
        site.power_off(spare)
        copies = {**record.copies, record.peer: "earlier"}
        await site.store(replace(record, peer=spare, retired=(record.peer,), copies=copies))
        await site.until(lambda: not site.record.retired)
        assert site.machines[record.peer].set_aside() == ["Unknown"]


@virtual
async def test_a_retired_node_that_has_been_the_primary_since_disputes_without_changing_what_admission_guards():
    async with Site().working() as site:
        await asyncio.sleep(5)
        record = site.record
        (spare,) = site.machines.keys() - record.nodes
        site.power_off(record.primary)
        site.power_off(spare)
        await site.until(lambda: site.runs_on(record.peer))
        await site.store(replace(record, peer=spare, retired=(record.peer,), standing=Standing.SYNCING, failed=True))
        await site.until(lambda: site.record.disputed == record.peer)
        assert site.record.failed
        assert f"Node {record.peer} has the newest copy" in site.findings()["VolumeDisputed"].cause


@virtual
async def test_copies_that_a_later_claim_has_used_outlast_the_deletion_of_the_earlier_claim():
    async with Site(nodes=2).working() as site:
        await asyncio.sleep(5)
        (volume,) = site.client.all(PERSISTENT_VOLUMES)
        for uid, policy in (("rescuer", "Retain"), (volume["spec"]["claimRef"]["uid"], "Delete")):
            spec = {"claimRef": {"uid": uid}, "persistentVolumeReclaimPolicy": policy}
            patch = {"metadata": {"finalizers": [replication.FINALIZER]}, "spec": spec}
            await site.client.patch(PERSISTENT_VOLUMES, volume["metadata"]["name"], patch)
            await asyncio.sleep(5)
        await site.client.delete(STATEFUL_SETS, "db", NAMESPACE)
        await site.client.delete(PERSISTENT_VOLUME_CLAIMS, CLAIM.name, NAMESPACE)
        await site.until(lambda: not site.records)
        assert [machine.set_aside() for machine in site.machines.values()] == [["Unknown"]] * 2


async def begin_rebuild(site):
    """Have the peer start over, as a node does that was retired and is chosen again."""
    await asyncio.sleep(5)
    peer = site.record.peer
    site.power_off(peer)
    await site.until(lambda: not site.record.whole)
    await site.store(replace(site.record, copies={site.record.primary: site.record.copies[site.record.primary]}))
    site.power_on(peer)
    return site.machines[peer]


@virtual
async def test_a_rebuild_needs_room_for_only_one_copy():
    async with Site(nodes=2).working() as site:
        peer = await begin_rebuild(site)
        peer.free = 3 * GIB // 2
        await site.until(site.is_whole, within=30)
        assert not peer.set_aside()


@virtual
async def test_a_crash_during_a_rebuild_leaves_nothing_in_the_trash():
    async with Site(nodes=2).working() as site:
        peer = await begin_rebuild(site)
        # The old copy stays, because its room would not be enough.
        peer.free = GIB
        await asyncio.sleep(5)
        assert peer.set_aside() == ["Superseded"]
        site.power_off(peer.name)
        peer.free = 10 * GIB
        site.power_on(peer.name)
        await site.until(lambda: site.is_whole() and not peer.set_aside(), within=30)


@pytest.mark.parametrize("returns_as", ["peer", "retired"])
@virtual
async def test_a_copy_that_has_written_alone_is_set_aside_if_a_restored_record_passes_it_over(returns_as):
    async with Site(rebuildAfter="20s").working() as site:
        newer, older = site.machines[site.record.primary], site.machines[site.record.peer]
        site.power_off(older.name)
        await asyncio.sleep(5)
        site.power_off(newer.name)
        older.sides[site.record.folder] = older.sides[site.record.folder]._replace(complete=True)
        await site.store(site.record.swapped(replication.Standing.STALE))
        site.power_on(older.name)
        await site.until(older.mounted if returns_as == "peer" else site.is_whole)
        site.power_on(newer.name)
        await site.until(lambda: site.is_whole() and not site.record.retired)
        assert newer.set_aside() == ["Unknown"]


@virtual
async def test_a_primary_whose_peer_has_caught_up_keeps_its_copy_through_a_failover():
    async with Site(nodes=2).working() as site:
        copies = site.record.copies
        for name in (site.record.peer, site.record.primary):
            site.power_off(name)
            await asyncio.sleep(15)
            site.power_on(name)
            await site.until(site.is_whole)
        assert (site.record.term, site.record.copies) == (1, copies)


def test_a_promotion_ends_the_doubts_about_the_earlier_primary():
    record = Replication(
        "/v", 1, "replicated", Policy(), primary="n1", peer="n2", disputed="n2", failed=True, generations=(7,)
    )
    chosen = promoted(record, CLAIM, "n2", {"n1", "n2"})
    assert (chosen.primary, chosen.failed, chosen.generations) == ("n2", False, ())
