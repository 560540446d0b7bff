"""The warning about a disk that will be full, on a disk of 1,000 MB."""

from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock, Mock

import pytest

from kybern.findings import Ref
from node.disk.owner import DiskOwner
from node.disk.policy import Amount, Item, Kind
from node.disk.space import Space
from node.health.growth import GrowthCheck, findings_of
from node.volumes.interface import run_in_thread

MB = 1 << 20


class Machine:
    def __init__(self, folder):
        self.folder, self.now = folder, datetime(2027, 1, 1, tzinfo=UTC)
        self.database = self.images = 0
        self.total = 1000 * MB

    async def measure(self, _):
        return Space(1, self.total - self.database - self.images, self.total, 0, 0)

    async def offers(self, _):
        return [Item(Kind.IMAGE, "old", Amount(self.images))]

    async def look(self):
        """Each look is that of an agent which has just started."""
        disk, folders = DiskOwner({}, self.measure), AsyncMock(return_value=[self.folder])
        disk.add(Mock(folders=folders, offers=self.offers))
        claims = {Ref("PersistentVolumeClaim", "db", "shop"): (self.folder, self.database)}
        return await GrowthCheck(
            self.folder, disk, folders, lambda: claims, Mock(now=lambda: self.now), run_in_thread
        ).look()

    async def days_until_warned(self, part, per_day):
        for step in range(4 * 80):
            if await self.look():
                return step / 4
            setattr(self, part, getattr(self, part) + per_day // 4)
            self.now += timedelta(hours=6)
        return None


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


async def test_a_growing_claim_is_named_two_weeks_before_the_disk_is_short(machine):
    assert await machine.days_until_warned("database", 20 * MB) == pytest.approx(830 / 20 - 14, abs=0.3)
    (finding,) = await machine.look()
    assert "full in about 14 days: it grows by 20 MiB a day, above all through the claim shop/db" in finding.cause
    machine.database = 0
    assert await machine.look() == []


async def test_images_that_give_way_by_themselves_are_no_growth(machine):
    assert await machine.days_until_warned("images", 10 * MB) is None


async def test_pushed_images_that_outgrow_the_room_are_named_at_once(machine):
    machine.total, machine.database = 10 * MB, 5 * MB
    (machine.folder / "image-blobs").mkdir()
    (machine.folder / "image-blobs/layer").write_bytes(b"x" * 2 * MB)
    assert await machine.look() == []
    machine.database = 7 * MB
    assert [finding.next.command for finding in await machine.look()] == ["kybern image remove --unused"]


async def test_damaged_samples_are_measured_anew(machine):
    (machine.folder / "disk-growth.json").write_text("{")
    assert await machine.days_until_warned("database", 200 * MB) == 2


async def test_images_that_give_way_count_as_room(machine):
    machine.images = 300 * MB
    assert await machine.days_until_warned("database", 100 * MB) == 2
    assert "full in about 6 days" in (await machine.look())[0].cause


async def test_a_disk_on_which_only_images_that_give_way_grow_has_no_trend(machine):
    machine.database = 500 * MB
    for _ in range(12):
        machine.images += 25 * MB
        machine.now += timedelta(hours=6)
        assert await machine.look() == []


async def test_no_sample_is_taken_while_a_holder_cannot_say_what_it_has(machine):
    machine.offers = AsyncMock(side_effect=OSError)
    await machine.look()
    assert not (machine.folder / "disk-growth.json").exists()


def test_a_few_pushed_images_are_not_blamed_for_a_full_disk(tmp_path):
    assert findings_of(tmp_path, [], room=0, pushed=MB, total=1000 * MB) == []
