"""Trees that containers write: deep, full of links and special files, and changing."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from node.volumes.fs import tree
from tests.unit.node.volumes.fs.trees import nest


def test_a_tree_deeper_than_path_max_is_measured_and_removed(tmp_path: Path) -> None:
    root = tmp_path / "volume"
    root.mkdir()
    nest(root, 1500)
    try:
        assert tree.usage(root)[1] == 1502
    finally:
        tree.remove(root)
    assert not root.exists()


def test_a_walk_remembers_a_bounded_number_of_directories(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tree, "MAX_REMEMBERED", 40)
    root = tmp_path / "volume"
    for number in range(100):
        (root / str(number)).mkdir(parents=True)
    assert tree.usage(root)[1] == 101
    nest(root / "0", 200)
    nest(root / "1", 20)
    for number in range(100):
        root.joinpath("1", *["level"] * 20, str(number)).mkdir()
    for part in ("0", "1"):
        with pytest.raises(tree.TooDeepError):
            tree.usage(root / part)
    tree.remove(root)
    assert not root.exists()


def test_links_are_not_followed_and_fifos_not_opened(tmp_path: Path) -> None:
    root, outside = tmp_path / "volume", tmp_path / "outside"
    root.mkdir()
    outside.mkdir()
    (outside / "file").write_bytes(b"x" * 1_000_000)
    (root / "link").symlink_to(outside)
    os.mkfifo(root / "fifo")
    (root / "one").write_bytes(b"x" * 100_000)
    (root / "two").hardlink_to(root / "one")
    size, inodes = tree.usage(root)
    assert 100_000 <= size < 200_000
    assert inodes == 4
    with pytest.raises(NotADirectoryError):
        tree.remove(root / "link")
    tree.remove(root)
    assert (outside / "file").exists()
    assert tree.usage(root) == (0, 0)


def test_a_directory_that_moves_during_the_walk_does_not_lead_out_of_the_tree(tmp_path: Path) -> None:
    root = tmp_path / "volume"
    root.mkdir()
    nest(root, 40)
    outside = {path.stat().st_ino for path in (tmp_path, *tmp_path.parents)}
    for entry in tree.walk(root):
        if entry.name == "file":
            root.joinpath(*["level"] * 35).rename(root / "moved")
        assert os.fstat(entry.parent).st_ino not in outside
