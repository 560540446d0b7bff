"""What the first check of an image may cost a pod's start, and the node's disk."""

import shutil
from types import SimpleNamespace
from unittest import mock

import pytest

from kybern.images.manifests import digest_of
from node.runtime.interface import ContainerRuntimeError
from node.runtime.layers import keeper
from node.runtime.layers.keeper import MARK, LayerKeeper, Outcome
from node.runtime.layers.model import Layer
from tests.image_archives import tar

ARCHIVE = tar({"file": b"data"})


class Node:
    """One image, its registry, and a disk of 100 GiB."""

    def __init__(self, root):
        self.root, self.layers, self.sync = root, [], mock.Mock()
        self.disk = SimpleNamespace(total=100 << 30, free=50 << 30)
        self.fetches, self.has_registry = 0, True

    def add(self, **fields):
        (folder := self.root / str(len(self.layers)) / "fs").mkdir(parents=True)
        (folder / "file").write_text("data")
        self.layers.append(Layer(digest_of(ARCHIVE), folder, **fields))

    def marks(self):
        return [layer.folder.with_name(MARK).exists() for layer in self.layers]

    async def image_layers(self, _):
        return self.layers

    async def origins(self, _):
        yield self._fetch

    async def _fetch(self):
        self.fetches += 1
        if not self.has_registry:
            raise ContainerRuntimeError("timeout")
        yield ARCHIVE


@pytest.fixture
def node(tmp_path, monkeypatch):
    node = Node(tmp_path)
    monkeypatch.setattr(keeper, "sync_file_system", node.sync)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: node.disk)
    return node


async def test_an_image_is_synced_once_for_all_its_layers(node):
    for _ in range(3):
        node.add(is_intact=lambda: True)
    await LayerKeeper(node).settle("id", node.origins)
    assert (node.sync.call_count, node.marks()) == (1, [True] * 3)


async def test_a_registry_that_is_down_delays_neither_each_layer_nor_each_start(node):
    for _ in range(3):
        node.add()
    node.has_registry, now = False, mock.Mock(return_value=0)
    layers = LayerKeeper(node, now)
    for _ in range(3):
        assert await layers.settle("id", node.origins) == Outcome()
    assert (node.fetches, node.sync.call_count) == (1, 1)
    node.has_registry, now.return_value = True, 3600
    await layers.settle("id", node.origins)
    assert all(node.marks())


async def test_a_layer_that_cannot_be_checked_hides_no_damage_above_it(node):
    node.add(is_intact=mock.Mock(side_effect=OSError))
    node.add(is_intact=lambda: False)
    node.has_registry, layers = False, LayerKeeper(node)
    assert (await layers.settle("id", node.origins)).is_damaged
    node.has_registry = True
    assert not (await layers.settle("id", node.origins)).is_damaged


async def test_only_known_damage_is_worth_the_last_room_of_a_disk(node):
    node.add()
    node.add(is_intact=lambda: False)
    node.disk.free = 11 << 30
    assert await LayerKeeper(node).settle("id", node.origins) == Outcome()
    assert node.marks() == [False, True]


async def test_the_runtimes_own_archive_needs_no_room(node, tmp_path):
    (tmp_path / "blob").write_bytes(ARCHIVE)
    node.add(archive=tmp_path / "blob")
    node.disk.free = 0
    await LayerKeeper(node).settle("id", node.origins)
    assert (node.fetches, node.marks()) == (0, [True])
