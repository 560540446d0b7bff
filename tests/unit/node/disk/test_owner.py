"""The owner of a disk believes the disk, and not the sizes that images claim to have."""

import pytest

from node.backup.cache import FOLDER, ResticCache
from node.disk.policy import Amount, Item, Kind
from tests.unit.node.volumes.small_disk import Disk
from tests.virtual_time import virtual


class Images:
    """Each says that it takes 20 bytes, and frees `real` bytes."""

    def __init__(self, disk, real):
        self.disk, self.real, self.left, self.answers = disk, real, ["a", "b"], True

    async def folders(self):
        return [self.disk.root]

    async def offers(self, _):
        if not self.answers:
            raise TimeoutError
        return [Item(Kind.IMAGE, key, Amount(20)) for key in self.left]

    async def remove(self, item):
        self.left.remove(item.key)
        self.disk.free_bytes += self.real
        return True


@pytest.mark.parametrize(("real", "images", "entries"), [(20, 1, 1), (2, 0, 1), (1, 0, 0)])
@virtual
async def test_the_trash_goes_only_when_all_images_have_not_freed_enough(tmp_path, real, images, entries):
    disk = Disk(tmp_path)
    disk.discard("photos")
    disk.free_bytes, owner, holder = 24, disk.keeper().disk, Images(disk, real)
    owner.add(holder)
    await owner.give_way()
    assert (len(holder.left), len(disk.names())) == (images, entries)


@virtual
async def test_the_trash_waits_for_a_silent_runtime_until_pods_would_be_evicted(tmp_path):
    disk = Disk(tmp_path)
    disk.discard("photos")
    disk.free_bytes, owner, holder = 24, disk.keeper().disk, Images(disk, 20)
    holder.answers = False
    owner.add(holder)
    await owner.give_way()
    assert disk.names()
    await owner.give_way([tmp_path])
    assert not disk.names()


@virtual
async def test_scratch_room_is_granted_once_and_pushes_nothing_out(tmp_path):
    disk = Disk(tmp_path)
    disk.discard("photos")
    owner = disk.keeper().disk
    async with owner.scratch(tmp_path, 70) as first, owner.scratch(tmp_path, 4) as second:
        assert (first, second) == (True, False)
        disk.free_bytes = 24
        await owner.give_way()
        assert disk.names()
    await owner.give_way()
    assert not disk.names()


async def test_the_cache_of_restic_goes_before_the_trash_unless_restic_runs(tmp_path):
    disk, cache = Disk(tmp_path), ResticCache(tmp_path)
    disk.discard("photos")
    (index := tmp_path / FOLDER / "repository").mkdir(parents=True)
    (index / "rows").write_bytes(bytes(10))
    with cache.in_use():
        assert not await cache.offers(tmp_path / FOLDER)
    disk.free_bytes, owner = 34, disk.keeper().disk
    owner.add(cache)
    await owner.give_way()
    assert (index.exists(), disk.names()) == (False, {"photos"})
