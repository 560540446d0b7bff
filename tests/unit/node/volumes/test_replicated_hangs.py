"""DRBD devices that can hang or do: what prevents that, what is reported, and when a loss of data is advised."""

import asyncio

import pytest
from msgspec.structs import replace

from kybern.api.records.replication import DEVICE_HANGS, DISK_HANGS, Fault, Policy, Replication, Standing
from kybern.explain.replication import findings
from node.health import copies
from tests.unit.node.volumes.replicated_site import CLAIM, Site
from tests.virtual_time import virtual


@virtual
async def test_neither_ext4_nor_its_tools_send_flushes_to_the_device():
    async with Site(nodes=2).working() as site:
        first, second = site.machines[site.record.primary], site.machines[site.record.peer]
        # A killed agent has left it.
        second.devices[site.record.minor].has_filter = True
        site.power_off(first.name)
        await site.until(second.mounted, within=120)
        assert not second.devices[site.record.minor].barriers
        for machine, tool in ((first, "mkfs.ext4"), (second, "e2fsck")):
            (device,) = (line.rpartition("/")[2] for line in machine.commands if line.startswith(tool))
            assert machine.files[f"/sys/block/{device}/queue/write_cache"] == "write through"


@virtual
async def test_a_volume_that_is_mounted_with_barriers_is_remounted_and_reported_until_then():
    async with Site(nodes=2).working() as site:
        machine, replicator = site.machines[site.record.primary], site.replicators[site.record.primary]
        assert not await copies.write_caches(replicator)
        machine.devices[site.record.minor].barriers = machine.ignores_remounts = True
        await site.until(lambda: site.record.faults, within=60)
        assert "ignores the mount options" in site.findings()["VolumeStepFailed"].cause
        (finding,) = await copies.write_caches(replicator)
        assert finding.reason == "VolumeCanHang"
        assert "default/data-db-0" in finding.cause

        machine.ignores_remounts = False
        await site.until(lambda: not site.record.faults, within=60)
        assert not await copies.write_caches(replicator)
        assert not any(line.startswith("umount") for line in machine.commands)


@virtual
async def test_a_new_agent_remounts_a_volume_before_it_breaks_the_connection():
    async with Site(nodes=2, failover="false").working() as site:
        machine = site.machines[site.record.primary]
        site.kill_agent(machine.name)
        machine.devices[site.record.minor].barriers = True
        await site.store(replace(site.record, waiting=True))
        machine.commands.clear()
        site.power_on(machine.name)
        await site.until(lambda: any("disconnect" in line for line in machine.commands))
        order = [word for line in machine.commands for word in ("remount", "disconnect") if word in line]
        assert order[0] == "remount"


@pytest.mark.parametrize("obstacle", ["a disputed record", "a blocked drbdsetup"])
@virtual
async def test_a_volume_is_remounted_while_its_agent_can_take_no_step(obstacle, monkeypatch):
    async with Site(nodes=2, failover="false").working() as site:
        machine = site.machines[site.record.primary]
        device, run = machine.devices[site.record.minor], machine.run
        site.kill_agent(machine.name)
        device.barriers = True
        if obstacle == "a disputed record":
            await site.store(replace(site.record, disputed=site.record.peer))
        else:
            monkeypatch.setattr(
                machine, "run", lambda *w, **options: asyncio.Event().wait() if "drbdsetup" in w else run(*w, **options)
            )
        site.power_on(machine.name)
        await site.until(lambda: not device.barriers, within=30)


@virtual
async def test_a_remount_that_hangs_does_not_keep_the_volume_frozen(monkeypatch):
    async with Site(nodes=2).working() as site:
        machine = site.machines[site.record.primary]
        run, hangs = machine.run, asyncio.Event()

        async def hanging(*words, **options):
            if words[0] == "mount":
                hangs.set()
                await asyncio.Event().wait()
            return await run(*words, **options)

        site.kill_agent(machine.name)
        machine.devices[site.record.minor].barriers = True
        monkeypatch.setattr(machine, "run", hanging)
        site.power_on(machine.name)
        await site.until(hangs.is_set)
        site.power_off(site.record.peer)
        await site.until(lambda: not site.record.whole and not machine.side(site.record.minor).frozen)


@pytest.mark.parametrize("fault", [DEVICE_HANGS, DISK_HANGS], ids=["device", "idle disk"])
@virtual
async def test_no_drbdsetup_waits_with_the_netlink_lock_for_what_hangs(fault, monkeypatch):
    async with Site(nodes=2).working() as site:
        machine, peer = site.machines[site.record.primary], site.record.peer
        site.power_off(peer)
        await asyncio.sleep(20)
        if fault == DEVICE_HANGS:
            machine.devices[site.record.minor].hangs = True
        else:
            machine.idle_disk_hangs = True
            monkeypatch.setattr(machine, "write", lambda *_: asyncio.Event().wait())
        machine.commands.clear()
        site.power_on(peer)
        await site.until(lambda: site.record.faults.get(machine.name) == fault, within=120)
        assert {line.split()[1] for line in machine.commands if line.startswith("drbdsetup")} <= {"show"}

        machine.devices[site.record.minor].hangs = machine.idle_disk_hangs = False
        monkeypatch.undo()
        await site.until(lambda: site.record.whole and not site.record.faults, within=120)


@virtual
async def test_a_hung_device_is_not_blamed_on_its_disk_and_no_loss_is_advised(monkeypatch):
    async with Site(nodes=2).working() as site:
        primary, peer = site.record.primary, site.record.peer
        site.power_off(peer)
        await asyncio.sleep(20)
        monkeypatch.setattr(site.machines[primary], "run", lambda *_, **__: asyncio.Event().wait())
        site.power_on(peer)
        await site.until(lambda: site.record.is_broken(primary), within=120)
        assert {reason: f.next.command for reason, f in site.findings().items()} == {
            "VolumeUnavailable": "sudo systemctl reboot"
        }
        assert site.record.needs(primary)


@pytest.mark.parametrize(
    ("fault", "advised"),
    [
        (Fault("the kernel's module drbd cannot be loaded", of_copy=True), False),
        (Fault("the disk of its copy does not answer", of_copy=True, of_disk=True), False),
        (Fault("the disk of its copy has failed", of_copy=True, of_disk=True), True),
    ],
)
def test_a_loss_is_not_advised_while_a_ready_node_may_have_the_data(fault, advised):
    record = Replication("/v", 1, "", Policy(), "n1", "n2", standing=Standing.SYNCING, faults={"n1": fault})
    assert any("--accept-data-loss" in f.next.command for f in findings(record, CLAIM, {"n1", "n2"})) is advised


# An agent of 603144f2 says of a hung device that its disk does not answer.
@pytest.mark.parametrize("fault", [DEVICE_HANGS, DISK_HANGS], ids=["device", "disk"])
@pytest.mark.parametrize("standing", [Standing.STALE, Standing.SYNCING])
@pytest.mark.parametrize("ready", [{"n1", "n2"}, {"n2"}], ids=["ready", "its shutdown hangs"])
def test_nothing_gives_up_a_hung_copy_that_has_the_last_writes(fault, standing, ready):
    record = Replication("/v", 1, "", Policy(), "n1", "n2", standing=standing, faults={"n1": fault})
    steps = [finding.next for finding in findings(record, CLAIM, ready)]
    assert steps
    for step in steps:
        assert "--accept-data-loss" not in step.command
        assert "reboot" in step.text.lower()
    # So `kybern reset` and `kybern cluster remove` refuse the machine.
    assert record.needs("n1")
