"""Replicated volumes whose record, or whose DRBD metadata, no longer tells which copy is current; on a fake DRBD."""

import asyncio
import json

import pytest

from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records.replication import Standing
from node.volumes.replicated.protocol import Disk, Link
from tests.property.node.replication import kernel
from tests.unit.node.volumes.replicated_site import Around, Site
from tests.virtual_time import virtual


async def at_rest(site):
    """The primary's machine and the peer's."""
    await asyncio.sleep(5)
    return site.machines[site.record.primary], site.machines[site.record.peer]


def write(site, machine):
    machine.change(site.record.minor, kernel.acknowledge)


@virtual
async def test_a_failed_disk_that_works_again_does_not_overwrite_the_peer_that_has_written_alone():
    async with Site(nodes=2).working() as site:
        first, second = await at_rest(site)
        first.fail_disk()
        write(site, first)
        site.power_off(second.name)
        await asyncio.sleep(20)
        site.power_off(first.name)
        first.disk_fails = False
        for name in site.machines:
            site.power_on(name)
        await asyncio.sleep(120)
        finding = site.findings()["VolumeDisputed"]
        assert f"The disk of node {first.name} failed" in finding.cause
        assert f"--to {second.name} " in finding.next.command
        await site.promote(second.name)
        await site.until(lambda: site.is_whole() and first.side(site.record.minor).complete)


@virtual
async def test_after_a_failed_disk_a_peer_that_has_stored_its_generation_needs_no_command():
    async with Site(nodes=2).working() as site:
        first, second = await at_rest(site)
        site.kill_agent(second.name)
        first.fail_disk()
        await site.until(lambda: site.record.failed)
        site.power_off(first.name)
        second.power_cut()
        first.disk_fails = False
        for name in site.machines:
            site.power_on(name)
        await site.until(lambda: site.is_whole() and first.side(site.record.minor).complete)


async def miss_the_end_of_a_resync(site):
    """Only the peer learns of the end. The primary goes on alone, while its agent is dead."""
    first, second = await at_rest(site)
    minor = site.record.minor
    site.power_off(second.name)
    await asyncio.sleep(20)
    first.slow = second.slow = True
    site.power_on(second.name)
    await asyncio.sleep(20)
    site.kill_agent(first.name)
    second.change(minor, lambda pair: next(kernel.by_itself(pair))._replace(wire=False))
    first.change(minor, lambda pair: kernel.acknowledge(next(kernel.by_itself(pair))))
    first.unreachable, first.slow, second.slow = {second.name}, False, False
    await asyncio.sleep(2)
    assert (second.side(minor).disk, second.side(minor).complete) == (Disk.UP_TO_DATE, False)
    return first, second


@pytest.mark.parametrize("reconnects", ["kernel", "agent"])
@virtual
async def test_a_primary_that_has_missed_the_end_of_a_resync_never_reads_from_its_older_peer(reconnects):
    async with Site(nodes=2).working() as site:
        first, second = await miss_the_end_of_a_resync(site)
        minor = site.record.minor
        if reconnects == "agent":
            site.power_on(first.name)
            await site.until(lambda: second.side(minor).disk is Disk.OUTDATED)
            await site.until(lambda: site.record.standing is Standing.SYNCING)
            await asyncio.sleep(2)
            site.kill_agent(first.name)
        assert first.side(minor).link is second.side(minor).link is Link.CONNECTING
        first.fail_disk()
        first.unreachable = set()
        await asyncio.sleep(5)
        assert first.side(minor).frozen


@virtual
async def test_the_kernels_connect_again_by_themselves_after_a_resync():
    async with Site(nodes=2).working() as site:
        first, second = await at_rest(site)
        site.power_off(second.name)
        await asyncio.sleep(20)
        site.power_on(second.name)
        await site.until(site.is_whole)
        await asyncio.sleep(5)
        for name in site.machines:
            site.kill_agent(name)
        first.change(site.record.minor, lambda pair: pair._replace(wire=False))
        await asyncio.sleep(2)
        assert first.devices[site.record.minor].wire
        assert not first.side(site.record.minor).frozen


@virtual
async def test_a_stopped_agent_leaves_no_pause_that_an_older_agent_would_never_lift():
    async with Site(nodes=2).working() as site:
        machines = await at_rest(site)
        minor = site.record.minor
        for machine in machines:
            await site.replicators[machine.name].hand_over()
        await asyncio.sleep(5)
        assert [(m.side(minor).paused, m.side(minor).sealed) for m in machines] == [(False, True)] * 2
        assert site.is_whole()
        assert machines[0].devices[minor].wire
        for machine in machines:
            site.kill_agent(machine.name)
            site.power_on(machine.name)
        await asyncio.sleep(5)
        assert [(m.side(minor).paused, m.side(minor).sealed) for m in machines] == [(True, False)] * 2


@virtual
async def test_a_primary_that_cannot_connect_says_why_and_does_not_flood_the_store(monkeypatch):
    async def endpoints(around, record):
        if around._name == first.name:
            raise OSError("no address")
        return await usual(around, record)

    async with Site(nodes=2).working() as site:
        first, second = await at_rest(site)
        usual = Around.endpoints
        monkeypatch.setattr(Around, "endpoints", endpoints)
        site.power_off(second.name)
        site.power_on(second.name)
        await asyncio.sleep(30)
        before = site.record.epoch
        await asyncio.sleep(60)
        assert site.record.faults[first.name].message == "no address"
        assert site.record.epoch - before < 60
        monkeypatch.undo()
        await site.until(site.is_whole)


@pytest.mark.parametrize("returns", [True, False])
@virtual
async def test_after_a_restore_a_peer_that_was_cut_off_does_not_take_over(returns):
    async with Site(nodes=2).working() as site:
        first, second = await at_rest(site)
        snapshot = site.snapshot()
        site.kill_agent(second.name)
        first.unreachable = {second.name}
        await asyncio.sleep(20)
        site.power_off(first.name)
        site.restore(snapshot)
        site.power_on(second.name)
        await asyncio.sleep(120)
        assert not second.mounted()
        step = site.findings()["VolumeUnavailable"].next
        assert step.text.startswith(f"Bring back node {first.name}")
        if returns:
            first.unreachable = set()
            site.power_on(first.name)
            await site.until(site.is_whole)
        else:
            second.sides[site.record.folder] = second.sides[site.record.folder]._replace(complete=True)
            await site.promote(second.name)
            await site.until(lambda: site.runs_on(second.name))


@pytest.mark.parametrize("standing", [Standing.CURRENT, Standing.STALE])
@virtual
async def test_after_a_restore_a_deposed_primary_waits_for_the_node_that_took_over(standing):
    async with Site(nodes=2).working() as site:
        first, second = await at_rest(site)
        snapshot = site.snapshot()
        if standing is Standing.STALE:
            site.power_off(second.name)
            await asyncio.sleep(20)
            snapshot = site.snapshot()
            site.power_on(second.name)
            await site.until(site.is_whole)
        site.kill_agent(first.name)
        await site.until(lambda: site.runs_on(second.name))
        await asyncio.sleep(5)
        site.power_off(second.name)
        site.restore(snapshot)
        site.power_on(first.name)
        await asyncio.sleep(120)
        assert first.side(site.record.minor).frozen
        finding = site.findings()["VolumeUnavailable"]
        assert "the store may have been restored" in finding.cause
        assert finding.next.text.startswith(f"Bring back node {second.name}")
        first.sides[site.record.folder] = first.sides[site.record.folder]._replace(complete=True)
        await site.promote(first.name)
        await site.until(lambda: not first.side(site.record.minor).frozen)


@virtual
async def test_after_a_restore_a_restarted_primary_waits_for_the_peer_that_the_record_calls_stale():
    async with Site(nodes=2).working() as site:
        first, second = await at_rest(site)
        site.power_off(second.name)
        await asyncio.sleep(20)
        snapshot = site.snapshot()
        site.power_on(second.name)
        await site.until(site.is_whole)
        await asyncio.sleep(5)
        for name in site.machines:
            site.power_off(name)
        site.restore(snapshot)
        site.power_on(first.name)
        await asyncio.sleep(120)
        assert (first.side(site.record.minor).link, first.mounted()) == (Link.STANDALONE, [])
        assert site.findings()["VolumeUnavailable"].next.text.startswith(f"Bring back node {second.name}")
        site.power_on(second.name)
        await site.until(site.is_whole)


@pytest.mark.parametrize("standing", [Standing.CURRENT, Standing.STALE])
@virtual
async def test_after_a_restore_two_old_copies_do_not_go_on_without_the_third_node_that_took_over(standing):
    async with Site(rebuildAfter="1m").working() as site:
        first, second = await at_rest(site)
        snapshot = site.snapshot()
        site.power_off(second.name)
        if standing is Standing.STALE:
            await asyncio.sleep(20)
            snapshot = site.snapshot()
        await site.until(lambda: site.is_whole() and site.record.peer != second.name, within=200)
        third = site.record.peer
        await asyncio.sleep(5)
        site.power_off(first.name)
        await site.until(lambda: site.runs_on(third))
        site.restore(snapshot)
        site.power_on(first.name)
        site.power_on(second.name)
        await asyncio.sleep(120)
        assert not first.mounted()
        assert f"--to {third} " in site.findings()["VolumeDisputed"].next.command


@virtual
async def test_a_primary_that_is_connected_to_a_third_node_returns_to_the_peer_of_a_restored_record():
    async with Site(rebuildAfter="1m").working() as site:
        first, second = await at_rest(site)
        snapshot = site.snapshot()
        site.power_off(second.name)
        await site.until(lambda: site.is_whole() and site.record.peer != second.name, within=200)
        site.restore(snapshot)
        await asyncio.sleep(20)
        assert site.record.standing is Standing.STALE
        site.power_on(second.name)
        await site.until(lambda: site.is_whole() and second.side(site.record.minor).complete)
        assert site.runs_on(first.name)


@pytest.mark.parametrize("role", ["primary", "peer"])
@pytest.mark.parametrize("before", ["a restore", "millions of writes", "an upgrade"])
@virtual
async def test_the_loss_of_one_machine_needs_no_command_after(before, role):
    async with Site(nodes=2).working() as site:
        await at_rest(site)
        if before == "a restore":
            site.restore(site.snapshot())
        elif before == "an upgrade":
            for name, machine in site.machines.items():
                site.kill_agent(name)
                memory = json.loads(machine.files[path := f"{site.record.folder}/copy.json"])
                machine.files[path] = json.dumps({key: memory[key] for key in ("identity", "volume", "claims")})
                machine.sides[site.record.folder] = machine.sides[site.record.folder]._replace(paused=False)
                site.client.revision += 10**9
                site.power_on(name)
        await asyncio.sleep(5)
        lost = getattr(site.record, role)
        left = site.machines[site.record.other(lost)]
        for _ in range(25 * (before == "millions of writes")):
            site.client.revision += 99_000
            site.client.put(PERSISTENT_VOLUMES, site.snapshot())
            await asyncio.sleep(1)
        site.power_off(lost)
        await site.until(lambda: site.runs_on(left.name) and site.record.standing is Standing.STALE, within=30)
        await site.until(lambda: not left.side(site.record.minor).frozen, within=1)


@virtual
async def test_a_primary_that_was_alone_starts_again_in_a_new_epoch_without_its_peer():
    async with Site(nodes=2).working() as site:
        first, second = await at_rest(site)
        snapshot = site.snapshot()
        site.power_off(second.name)
        await asyncio.sleep(20)
        site.power_off(first.name)
        site.restore(site.snapshot())
        site.power_on(first.name)
        await site.until(first.mounted, within=10)
        site.restore(snapshot)
        await site.until(lambda: site.record.standing is Standing.STALE and first.mounted(), within=10)


@pytest.mark.parametrize("stays_full", [True, False])
@virtual
async def test_after_a_restore_a_node_that_took_over_on_a_full_disk_waits_for_the_next_primary(stays_full):
    async with Site(nodes=2).working() as site:
        first, second = await at_rest(site)
        second.full = True
        if not stays_full:
            # A file of another length, as an upgrade finds it, has to wait for room.
            path = f"{site.record.folder}/copy.json"
            second.files[path] = second.files[path].strip()
        site.power_off(first.name)
        await site.until(lambda: site.runs_on(second.name))
        snapshot = site.snapshot()
        site.power_on(first.name)
        await site.until(site.is_whole)
        await asyncio.sleep(5)
        second.full = stays_full
        await asyncio.sleep(15)
        site.power_off(second.name)
        await site.until(lambda: site.runs_on(first.name))
        await asyncio.sleep(5)
        site.power_off(first.name)
        site.restore(snapshot)
        site.power_on(second.name)
        await asyncio.sleep(120)
        assert not second.mounted()
        assert site.findings()["VolumeUnavailable"].next.text.startswith(f"Bring back node {first.name}")


@virtual
async def test_after_a_restore_the_advice_is_not_for_a_third_node_that_had_not_caught_up():
    async with Site(rebuildAfter="1m").working() as site:
        first, second = await at_rest(site)
        snapshot = site.snapshot()
        (third,) = (site.machines[name] for name in site.machines.keys() - site.record.nodes)
        first.slow = third.slow = True
        site.power_off(second.name)
        await site.until(lambda: site.record.catching_up == third.name, within=200)
        await asyncio.sleep(5)
        site.power_off(first.name)
        site.restore(snapshot)
        first.slow = False
        for machine in (first, second):
            site.power_on(machine.name)
        await asyncio.sleep(60)
        assert f"--to {first.name} " in site.findings()["VolumeDisputed"].next.command
        await site.promote(first.name)
        await site.until(lambda: site.is_whole() and site.runs_on(first.name))


@pytest.mark.parametrize("nodes", [2, 3])
@virtual
async def test_after_a_restore_the_advice_is_for_the_last_of_two_nodes_that_took_over(nodes):
    async with Site(nodes=nodes, rebuildAfter="1m").working() as site:
        first, second = await at_rest(site)
        snapshot = site.snapshot()
        site.power_off(first.name)
        await site.until(lambda: site.runs_on(second.name))
        if nodes == 2:
            site.power_on(first.name)
        await site.until(site.is_whole, within=200)
        _, last = await at_rest(site)
        site.power_off(second.name)
        await site.until(lambda: site.runs_on(last.name))
        await asyncio.sleep(5)
        site.power_off(last.name)
        site.restore(snapshot)
        for machine in (second, last):
            site.power_on(machine.name)
            await asyncio.sleep(30)
        assert f"--to {last.name} " in site.findings()["VolumeDisputed"].next.command
        await site.promote(last.name)
        await site.until(lambda: bool(last.mounted()))


@virtual
async def test_a_primary_whose_disk_fails_during_a_dispute_names_the_peer_that_takes_its_writes():
    async with Site(nodes=2).working() as site:
        first, second = await at_rest(site)
        snapshot = site.snapshot()
        site.power_off(first.name)
        await site.until(lambda: site.runs_on(second.name))
        site.power_on(first.name)
        await site.until(site.is_whole)
        site.restore(snapshot)
        await site.until(lambda: site.record.disputed == second.name)
        second.fail_disk()
        await asyncio.sleep(20)
        assert not second.side(site.record.minor).complete
        assert f"--to {first.name} " in site.findings()["VolumeDisputed"].next.command
        await site.promote(first.name)
        await site.until(lambda: site.runs_on(first.name))
