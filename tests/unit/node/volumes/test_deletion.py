"""What keeps a volume's data from being deleted."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from kybern.api.kinds.core.volumes import LOCAL_FINALIZER
from kybern.clock import SystemClock
from node.volumes import identity
from node.volumes.fs import tree
from node.volumes.reclaimer import directory_of, is_reclaimable, remove_directory
from node.volumes.trash import Trash
from tests.unit.node.volumes.deletable import volume

DIRECTORY = "/volumes/pv_default_data"


@pytest.mark.parametrize(
    ("other", "kept"),
    [
        ({"hostPath": {"path": DIRECTORY}}, True),
        ({"hostPath": {"path": f"{DIRECTORY}/"}}, True),
        ({"hostPath": {"path": f"{DIRECTORY}/db"}}, True),
        ({"local": {"path": DIRECTORY}}, True),
        ({"hostPath": {"path": f"{DIRECTORY}2"}}, False),
        ({"nfs": {"path": DIRECTORY}}, False),
    ],
)
def test_reclaim_keeps_a_directory_that_another_volume_points_into(other: dict[str, Any], kept: bool) -> None:
    deleted = volume("pv", hostPath={"path": DIRECTORY}, persistentVolumeReclaimPolicy="Delete")
    assert directory_of(deleted, [deleted, volume("other", **other)]) == (None if kept else Path(DIRECTORY))


def test_reclaim_needs_a_deleted_unbound_volume_with_the_finalizer() -> None:
    deleted = {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [LOCAL_FINALIZER]}
    assert is_reclaimable(volume("pv", {"phase": "Released"}, deleted), [])
    assert not is_reclaimable(volume("pv", {"phase": "Bound"}, deleted), [])
    assert not is_reclaimable(volume("pv", {"phase": "Released"}, {"finalizers": [LOCAL_FINALIZER]}), [])
    assert not is_reclaimable(volume("pv", {"phase": "Released"}, {**deleted, "finalizers": []}), [])


def test_a_symlink_or_a_directory_of_another_identity_is_not_removed(tmp_path: Path) -> None:
    data, link = tmp_path / "data", tmp_path / "link"
    identity.write(data, "one")
    (data / "rows").touch()
    link.symlink_to(data)
    trash = Trash(tmp_path, SystemClock())
    assert remove_directory(trash, link, "one", "claim") == "it is a symbolic link"
    with pytest.raises(NotADirectoryError):
        tree.remove(link)
    assert "not the directory that held its data" in remove_directory(trash, data, "two", "claim")
    assert (data / "rows").exists()
    assert remove_directory(trash, data, "one", "claim") == ""
    assert not data.exists()
    assert "if its disk is not mounted" in remove_directory(trash, data, "one", "claim")


def test_a_mount_point_is_not_emptied(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "rows").touch()
    monkeypatch.setattr(tree, "is_mount_point", lambda _: True)
    with pytest.raises(OSError, match="is mounted on it"):
        tree.remove(tmp_path)
    assert (tmp_path / "rows").exists()


def test_removal_does_not_enter_a_mount_inside_the_tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    root = tmp_path.resolve() / "pod"
    (root / "share").mkdir(parents=True)
    (root / "share/rows").touch()
    (root / "scratch").touch()
    monkeypatch.setattr(tree, "_mount_id", lambda fd: int(Path(f"/proc/self/fd/{fd}").readlink() == root / "share"))
    with pytest.raises(OSError, match="something is mounted in it"):
        tree.remove(root)
    assert sorted(path.name for path in root.rglob("*")) == ["rows", "share"]
