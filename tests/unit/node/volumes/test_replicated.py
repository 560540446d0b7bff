"""Replicated volumes from the claim to the device: controllers, scheduler and agents, on a fake DRBD."""

import asyncio

import pytest
from msgspec.structs import replace

from kybern.api import resources, wellknown
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.records.replication import Standing
from kybern.errors import UserError
from tests.unit.master.cluster import NAMESPACE
from tests.unit.node.volumes.fake_drbd import GIB
from tests.unit.node.volumes.replicated_site import CLAIM, Site, request
from tests.virtual_time import virtual


@virtual
async def test_the_second_copy_goes_to_another_zone_and_other_nodes_load_nothing():
    async with Site(nodes=4, zones="aaab").working() as site:
        copies = {site.record.primary, site.record.peer}
        assert "n4" in copies
        assert {name for name, machine in site.machines.items() if machine.commands} == copies
        assert not site.findings()


@virtual
async def test_a_volume_at_rest_costs_no_process_and_no_write():
    async with Site().working() as site:
        await asyncio.sleep(5)
        before = site.record.epoch, [len(machine.commands) for machine in site.machines.values()]
        await asyncio.sleep(120)
        assert (site.record.epoch, [len(machine.commands) for machine in site.machines.values()]) == before


@virtual
async def test_the_pod_fails_over_with_all_of_its_volumes_and_the_old_copies_catch_up():
    async with Site(nodes=4).working(("data", "log")) as site:
        old, new = site.record.primary, site.record.peer
        site.power_off(old)
        await site.until(lambda: site.runs_on(new), within=30)
        assert f"node {old} is not ready" in site.findings()["VolumeDegraded"].cause
        site.power_on(old)
        await site.until(site.is_whole)
        assert {(record.primary, record.peer) for record in site.records} == {(new, old)}


@virtual
async def test_a_deposed_primary_kills_its_containers_before_their_frozen_writes_end():
    async with Site().working() as site:
        old, new = site.record.primary, site.record.peer
        site.kill_agent(old)
        await site.until(lambda: site.runs_on(new))
        machine = site.machines[old]
        assert machine.side(site.record.minor).frozen
        site.power_on(old)
        await site.until(site.is_whole)
        order = [word for line in machine.commands for word in ("kill", "detach ", "resume-io", "down") if word in line]
        assert [word for word in order if word != "detach "] == ["kill", "resume-io", "down"]


@pytest.mark.parametrize(
    ("parameters", "annotations"), [({"failover": "false"}, {}), ({}, {replication.FAILOVER: "false"})]
)
@virtual
async def test_a_pod_that_does_not_ask_for_failover_waits_for_fencing(parameters, annotations):
    async with Site(**parameters).working(**annotations) as site:
        old, new = site.record.primary, site.record.peer
        site.power_off(old)
        await asyncio.sleep(120)
        assert site.record.primary == old
        taint = {"key": wellknown.TAINT_OUT_OF_SERVICE, "effect": "NoExecute"}
        taints = [*site.client.read(resources.NODES, old)["spec"]["taints"], taint]
        await site.client.patch(resources.NODES, old, {"spec": {"taints": taints}})
        await site.until(lambda: site.runs_on(new))


@virtual
async def test_a_stale_copy_is_promoted_only_by_the_command():
    async with Site(rebuildAfter="1m").working() as site:
        first, second = site.record.primary, site.record.peer
        with pytest.raises(UserError, match="needs no promotion"):
            await site.promote(second)
        site.power_off(second)
        await asyncio.sleep(5)
        site.power_off(first)
        site.power_on(second)
        await asyncio.sleep(120)
        assert not site.machines[second].mounted()
        assert f"--to {second} --accept-data-loss" in site.findings()["VolumeUnavailable"].next.command
        sides = site.machines[second].sides
        sides[site.record.folder] = sides[site.record.folder]._replace(complete=True)
        await site.promote(second)
        await site.until(lambda: site.runs_on(second))
        site.power_on(first)
        await site.until(site.is_whole)
        assert site.record.primary == second


@pytest.mark.parametrize("returns", ["primary", "peer"])
@virtual
async def test_after_a_power_cut_of_both_a_volume_waits_for_both(returns):
    async with Site(rebuildAfter="1m").working() as site:
        early = getattr(site.record, returns)
        late = site.record.other(early)
        site.power_off(early)
        site.power_off(late)
        site.power_on(early)
        await asyncio.sleep(120)
        assert not site.machines[early].mounted()
        assert f"--to {early} " in site.findings()["VolumeUnavailable"].next.command
        site.power_on(late)
        await site.until(site.is_whole)


@pytest.mark.parametrize("role", ["primary", "peer"])
@virtual
async def test_a_copy_on_a_failed_disk_is_rebuilt_elsewhere(role):
    async with Site(rebuildAfter="1m").working() as site:
        failed = getattr(site.record, role)
        site.machines[failed].fail_disk()
        await site.until(lambda: site.record.peer == failed and site.runs_on(site.record.primary) and site.findings())
        assert f"node {failed} says" in site.findings()["VolumeDegraded"].cause
        await site.until(lambda: site.is_whole() and site.record.peer != failed)
        await site.until(lambda: list(site.findings()) == ["VolumeCopyLeft", "VolumeDiskFailing"])
        site.machines[failed].disk_fails = False
        await site.until(lambda: not site.record.retired)
        assert not site.machines[failed].sizes


@virtual
async def test_a_primary_never_starts_on_an_empty_disk():
    async with Site(nodes=2).working() as site:
        first, second = site.record.primary, site.record.peer
        site.power_off(second)
        await asyncio.sleep(5)
        site.power_off(first)
        machine = site.machines[first]
        machine.files, machine.sizes = {}, {}
        site.power_on(first)
        await asyncio.sleep(120)
        assert not machine.sizes
        assert "is its disk mounted?" in site.findings()["VolumeUnavailable"].cause


@virtual
async def test_a_drain_moves_the_primary_and_both_copies_stay_current():
    async with Site().working() as site:
        old, new = site.record.primary, site.record.peer
        await site.client.patch(resources.NODES, old, {"spec": {"unschedulable": True}})
        await site.client.delete(resources.PODS, "db-0", NAMESPACE)
        await site.until(lambda: not site.record.whole or site.runs_on(new))
        assert site.is_whole()


@virtual
async def test_a_second_pod_joins_the_first():
    async with Site().working() as site:
        for name in "abcd":
            volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": CLAIM.name}}]
            spec = {"containers": [{"name": "c", "image": "i"}], "volumes": volumes}
            await site.client.create(resources.PODS, {"metadata": {"name": name}, "spec": spec}, NAMESPACE)
        await site.until(lambda: len(site.ready()) == 5)
        assert {pod["spec"]["nodeName"] for pod in site.ready()} == {site.record.primary}


@virtual
async def test_with_min_copies_2_no_write_is_acknowledged_alone():
    async with Site(nodes=2, minCopies="2").working() as site:
        primary, peer = site.machines[site.record.primary], site.machines[site.record.peer]
        site.power_off(peer.name)
        await asyncio.sleep(120)
        assert primary.side(site.record.minor).frozen
        assert peer.sides[site.record.folder].complete
        assert "takes no writes" in site.findings()["VolumeDegraded"].cause
        site.power_on(peer.name)
        await site.until(site.is_whole)


@virtual
async def test_a_volume_grows_once_both_nodes_have_room():
    async with Site().working() as site:
        peer = site.machines[site.record.peer]
        peer.free = 2 * GIB
        await request(site, "3Gi")

        def capacity():
            return site.client.read(PERSISTENT_VOLUME_CLAIMS, CLAIM.name, NAMESPACE)["status"]["capacity"]["storage"]

        await asyncio.sleep(60)
        assert capacity() == "1Gi"
        assert "2048 MiB are needed" in site.findings()["VolumeStepFailed"].cause
        peer.free = 10 * GIB
        await site.until(lambda: capacity() == "3Gi" and not site.findings())


@virtual
async def test_copies_are_compared_on_schedule_and_a_difference_is_repaired_and_reported():
    async with Site(verifyEvery="1m").working() as site:
        site.machines[site.record.primary].corrupt = 8
        await site.until(lambda: site.record.standing is Standing.STALE, within=90)
        await site.until(site.is_whole)
        assert "8 KiB" in site.findings()["VolumeCopiesDiffered"].cause
        await site.until(lambda: not site.findings(), within=90)


@pytest.mark.parametrize("policy", ["Delete", "Retain"])
@virtual
async def test_deleting_the_volume_removes_both_devices_and_the_files_unless_they_are_retained(policy):
    async with Site().working() as site:
        name = site.client.all(PERSISTENT_VOLUMES)[0]["metadata"]["name"]
        patch = {"metadata": {"finalizers": [replication.FINALIZER]}, "spec": {"persistentVolumeReclaimPolicy": policy}}
        await site.client.patch(PERSISTENT_VOLUMES, name, patch)
        await site.client.delete(STATEFUL_SETS, "db", NAMESPACE)
        await site.client.delete(PERSISTENT_VOLUME_CLAIMS, CLAIM.name, NAMESPACE)
        if policy == "Retain":
            await site.client.delete(PERSISTENT_VOLUMES, name)
        await site.until(lambda: not site.records)
        assert not any(machine.devices for machine in site.machines.values())
        assert sum(bool(machine.sizes) for machine in site.machines.values()) == (2 if policy == "Retain" else 0)


@virtual
async def test_a_record_from_a_restored_store_does_not_bring_the_old_primary_back():
    async with Site().working() as site:
        old = replace(site.record, standing=Standing.STALE)
        site.power_off(old.primary)
        await site.until(lambda: site.runs_on(old.peer))
        await site.store(old)
        await asyncio.sleep(5)
        site.power_on(old.primary)
        await asyncio.sleep(120)
        assert not site.machines[old.primary].mounted()
        assert f"--to {old.peer} " in site.findings()["VolumeDisputed"].next.command
        await site.promote(old.peer)
        await site.until(site.is_whole)


@virtual
async def test_a_node_without_the_module_names_the_package():
    site = Site(nodes=2)
    site.machines["n1"].has_module = False
    async with site.working(whole=False):
        await asyncio.sleep(60)
        assert "apt-get install drbd-utils" in site.findings()["VolumeNotCreated"].cause
        site.machines["n1"].has_module = True
        await site.until(site.is_whole)


@pytest.mark.parametrize(
    ("without", "mode", "text"),
    [("n2 n3", "ReadWriteOnce", "only n1 has it. On the nodes: apt-get"), ("", "ReadWriteMany", "spec.accessModes")],
)
@virtual
async def test_a_claim_that_cannot_be_replicated_gets_no_volume(without, mode, text):
    async with Site(without=without).working(whole=False, modes=[mode]) as site:
        await asyncio.sleep(20)
        assert not site.records
        assert text in site.events("ProvisioningFailed")[0]


@virtual
async def test_an_old_copy_is_kept_and_offered_when_the_primary_dies_during_the_rebuild():
    async with Site(rebuildAfter="1m").working() as site:
        first, old = site.record.primary, site.record.peer
        site.power_off(old)
        await site.until(lambda: site.record.peer != old, within=120)
        new = site.record.peer
        site.power_off(first)
        await asyncio.sleep(60)
        site.power_on(old)
        await asyncio.sleep(60)
        assert site.machines[old].sizes
        assert f"--to {old} " in site.findings()["VolumeUnavailable"].next.command
        with pytest.raises(UserError, match="incomplete"):
            await site.promote(new)
        site.power_on(first)
        await site.until(lambda: site.is_whole() and not site.record.retired and not site.findings())
        assert not site.machines[old].sizes


@virtual
async def test_a_retired_copy_can_be_promoted():
    async with Site(rebuildAfter="1m").working() as site:
        first, old = site.record.primary, site.record.peer
        site.power_off(old)
        await site.until(lambda: site.record.peer != old, within=120)
        site.power_off(first)
        await asyncio.sleep(60)
        site.power_on(old)
        await asyncio.sleep(5)
        sides = site.machines[old].sides
        sides[site.record.folder] = sides[site.record.folder]._replace(complete=True)
        await site.promote(old)
        await site.until(lambda: site.runs_on(old) and site.is_whole(), within=300)


@virtual
async def test_a_failed_growth_does_not_hide_a_failed_disk():
    async with Site().working() as site:
        old, new = site.record.primary, site.record.peer
        await request(site, "10Ti")
        await site.until(lambda: old in site.record.faults)
        site.machines[old].fail_disk()
        await site.until(lambda: site.record.primary == new)


@virtual
async def test_a_request_that_does_not_fit_can_be_taken_back():
    async with Site().working() as site:
        await request(site, "10Ti")
        await site.until(site.findings)
        await request(site, "2Gi")
        await site.until(lambda: site.record.grown == 2 * GIB and not site.findings())


@virtual
async def test_every_node_is_tried_before_one_that_had_no_room():
    async with Site(nodes=5, rebuildAfter="2m").working() as site:
        *full, roomy = sorted(site.machines.keys() - set(site.record.nodes))
        for name in full:
            site.machines[name].free = GIB
        site.power_off(site.record.peer)
        await site.until(lambda: site.is_whole() and site.record.peer == roomy, within=450)


async def taint(site, name, *effects):
    taints = [{"key": "dedicated", "effect": effect} for effect in effects]
    await site.client.patch(resources.NODES, name, {"spec": {"taints": taints}})


async def seconds_with_one_copy(site, during):
    seconds = 0
    for _ in range(during):
        await asyncio.sleep(1)
        seconds += not all(record.whole for record in site.records)
    return seconds


@virtual
async def test_a_second_copy_leaves_a_node_whose_taint_keeps_the_pod_away():
    async with Site(nodes=4, rebuildAfter="2m").working(("data", "log")) as site:
        old, new = site.record.primary, site.record.peer
        await taint(site, old, "NoExecute")
        await site.until(lambda: site.runs_on(new) and site.is_whole())
        pod = site.client.read(resources.PODS, "db-0", NAMESPACE)["metadata"]["uid"]
        assert not await seconds_with_one_copy(site, during=90)
        assert list(site.findings()) == ["VolumeCannotFailOver"]
        assert await seconds_with_one_copy(site, during=120) < 15
        (third,) = {record.peer for record in site.records}
        assert third != old
        assert site.is_whole()
        assert not site.findings()
        assert not site.machines[old].sizes
        assert site.client.read(resources.PODS, "db-0", NAMESPACE)["metadata"]["uid"] == pod
        site.power_off(new)
        await site.until(lambda: site.runs_on(third), within=30)


@pytest.mark.parametrize("case", ["cordon", "short taint", "no better node", "minCopies 2", "no failover"])
@virtual
async def test_a_current_copy_is_not_given_up_in_vain(case):
    parameters = {"minCopies 2": {"minCopies": "2"}, "no failover": {"failover": "false"}}.get(case, {})
    async with Site(rebuildAfter="1m", **parameters).working() as site:
        peer = site.record.peer
        if case == "cordon":
            await site.client.patch(resources.NODES, peer, {"spec": {"unschedulable": True}})
        else:
            for name in site.machines if case == "no better node" else [peer]:
                await taint(site, name, "NoSchedule")
        assert not await seconds_with_one_copy(site, during=45)
        if case == "short taint":
            await taint(site, peer)
        assert not await seconds_with_one_copy(site, during=120)
        assert site.record.peer == peer


@virtual
async def test_a_current_copy_is_given_up_only_once_for_a_node_that_cannot_make_one():
    async with Site(rebuildAfter="1m").working() as site:
        peer = site.record.peer
        (third,) = site.machines.keys() - set(site.record.nodes)
        site.machines[third].free = 0
        await taint(site, peer, "NoSchedule")
        await site.until(lambda: site.record.peer == third)
        await site.until(lambda: site.record.peer == peer and site.is_whole())
        assert not await seconds_with_one_copy(site, during=200)


@virtual
async def test_a_copy_that_is_to_leave_counts_until_the_primary_has_given_it_up():
    async with Site(rebuildAfter="1m").working() as site:
        first, second = site.record.primary, site.record.peer
        # The agent hangs, so it does not notice that its disk fails and only the peer gets the writes.
        site.kill_agent(first)
        site.agents.down.discard(first)
        site.machines[first].fail_disk()
        await taint(site, second, "NoSchedule")
        await asyncio.sleep(120)
        assert (site.record.leaving, site.record.peer, site.record.whole) == (second, second, True)
        site.power_on(first)
        await site.until(lambda: site.record.primary == second)
