"""What is reported about DRBD devices that can hang or do, and when a loss of data is advised."""

import asyncio

import pytest

from kybern.api.helpers.replication import Fault, Policy, Replication, Standing
from kybern.explain.kinds.replication import findings
from node.health import copies
from tests.unit.node.volumes.test_replicated import CLAIM, Site
from tests.virtual_time import virtual


@virtual
async def test_a_device_whose_write_cache_is_back_on_is_reported():
    async with Site(nodes=2).working() as site:
        machine = site.machines["n1"]
        assert not await copies.write_caches(site.replicators["n1"])
        machine.files[f"/sys/block/drbd{site.record.minor}/queue/write_cache"] = "write back\n"
        (finding,) = await copies.write_caches(site.replicators["n1"])
        assert finding.reason == "VolumeCanHang"
        assert "default/data-db-0" in finding.cause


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
