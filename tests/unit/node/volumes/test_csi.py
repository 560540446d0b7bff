"""When CSI volumes are staged, published, refused and released. The driver's calls are recorded in memory."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from node.volumes import csi
from node.volumes.interface import VolumeError
from tests.unit.node.volumes.csi_volumes import DISK, Registry, Volumes, pod


async def test_only_the_last_pod_unstages_a_shared_volume(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    for name in ("a", "b"):
        await volumes.set_up(pod(name), DISK)
    volumes.calls.clear()
    await volumes.tear_down("a")
    assert (volumes.calls, volumes.in_use()) == (["NodeUnpublishVolume"], True)
    await volumes.tear_down("b")
    assert (volumes.calls[1:], volumes.in_use()) == (["NodeUnpublishVolume", "NodeUnstageVolume"], False)


@pytest.mark.parametrize("method", ["NodeUnpublishVolume", "NodeUnstageVolume"])
async def test_a_failed_unmount_keeps_the_volume_in_use_until_a_retry_succeeds(tmp_path: Path, method: str) -> None:
    volumes = Volumes(tmp_path)
    await volumes.set_up(pod("a"), DISK)
    volumes.failing = {method}
    with pytest.raises(VolumeError, match="refuses"):
        await volumes.tear_down("a")
    await volumes.report_in_use()
    assert volumes.in_use()
    restarted = Volumes(tmp_path)
    await restarted.tear_down("a")
    assert restarted.calls == ["NodeUnpublishVolume", "NodeUnstageVolume"]


async def test_a_volume_that_failed_to_stage_is_not_published_but_is_released(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    volumes.failing = {"NodeStageVolume"}
    with pytest.raises(VolumeError, match="refuses"):
        await volumes.set_up(pod("a"), DISK)
    assert volumes.in_use()
    await volumes.tear_down("a")
    assert volumes.calls == ["NodeStageVolume", "NodeUnpublishVolume", "NodeUnstageVolume"]


async def test_files_that_a_driver_leaves_at_the_target_are_not_deleted(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    target, _ = await volumes.set_up(pod("a"), DISK)
    target.mkdir()
    (target / "rows").write_text("data")
    await volumes.tear_down("a")
    assert (target / "rows").read_text() == "data"


@pytest.mark.parametrize(
    ("attachment", "volume", "message"),
    [
        (None, DISK, "not attached to this node yet"),
        ({"status": {"attachError": {"message": "no slot"}}}, DISK, "no slot"),
        ({"metadata": {"deletionTimestamp": "x"}, "status": {"attached": True}}, DISK, "being detached"),
        (None, csi.CsiVolumeSpec("disks", "h", "v", ephemeral=True), "Ephemeral not supported"),
        ({"status": {"attached": True}}, csi.CsiVolumeSpec("disks", "h", "v", stage_secret=("a", "b")), '"a/b" not'),
    ],
)
async def test_refusals_reach_no_driver(tmp_path: Path, attachment: Any, volume: Any, message: str) -> None:
    volumes = Volumes(tmp_path)
    volumes.objects["volumeattachments"] = attachment
    with pytest.raises(VolumeError, match=message):
        await volumes.set_up(pod("a"), volume)
    assert not volumes.calls


async def test_a_read_only_block_volume_is_published_so_and_gets_no_fs_group(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    volumes.objects = {"csidrivers": {"spec": {"attachRequired": False, "fsGroupPolicy": "File"}}}
    spec = {"csi": {"driver": "disks", "volumeHandle": "h", "readOnly": True}, "volumeMode": "Block"}
    target, owned = await volumes.set_up(pod("a"), csi.of_persistent("pv", spec, read_only=False))
    request = volumes.requests["NodePublishVolume"]
    assert (request.readonly, request.volume_capability.HasField("block")) == (True, True)
    assert (target.parts[-3:], owned, volumes.in_use()) == (("publish", "pv", "a"), False, False)


async def test_inline_volumes_of_two_pods_differ_and_are_not_staged(tmp_path: Path) -> None:
    volumes, handles = Volumes(tmp_path), set()
    volumes.objects = {"csidrivers": {"spec": {"volumeLifecycleModes": ["Ephemeral"]}}}
    for name in ("a", "b"):
        owner = pod(name, volumes=[{"name": "v", "csi": {"driver": "disks"}}])
        await volumes.set_up(owner, csi.of_pod(owner, owner.spec.volumes[0]))
        handles.add(volumes.requests["NodePublishVolume"].volume_id)
    await volumes.tear_down("a")
    assert (len(handles), volumes.calls) == (2, ["NodePublishVolume", "NodePublishVolume", "NodeUnpublishVolume"])


# The numbers are those of the CSI specification.
@pytest.mark.parametrize(
    ("capabilities", "mode", "told"),
    [({1}, "ReadWriteOnce", 1), ({1}, "ReadWriteOncePod", 1), ({1, 5}, "ReadWriteOnce", 7),
     ({1, 5}, "ReadWriteOncePod", 6), ({1, 5}, "ReadWriteMany", 5)],
)  # fmt: skip
async def test_a_driver_is_told_the_access_modes_that_it_understands(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capabilities: set[int], mode: str, told: int
) -> None:
    monkeypatch.setattr(Registry, "capabilities", frozenset(capabilities))
    volumes, volume = Volumes(tmp_path), csi.CsiVolumeSpec("disks", "disk-1", "pv", modes=(mode,))
    await volumes.set_up(pod("a"), volume)
    await volumes.expand(pod("a"), volume, 1 << 30)
    assert [request.volume_capability.access_mode.mode for request in volumes.requests.values()] == [told] * 3


async def test_a_volume_is_staged_once_and_again_after_a_failed_unstage(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    for name in ("a", "b"):
        await volumes.set_up(pod(name), DISK)
    assert volumes.calls.count("NodeStageVolume") == 1
    await volumes.tear_down("a")
    volumes.failing = {"NodeUnstageVolume"}
    with pytest.raises(VolumeError, match="refuses"):
        await volumes.tear_down("b")
    await volumes.set_up(pod("c"), DISK)
    assert volumes.calls.count("NodeStageVolume") == 2


async def test_a_volume_that_is_detached_before_it_is_reported_in_use_is_not_mounted(tmp_path: Path) -> None:
    class Overtaken(Volumes):
        async def report_in_use(self) -> None:
            self.objects["volumeattachments"]["metadata"] = {"deletionTimestamp": "2026-01-01T00:00:00Z"}

    volumes = Overtaken(tmp_path)
    with pytest.raises(VolumeError, match="being detached"):
        await volumes.set_up(pod("a"), DISK)
    assert volumes.calls == []


async def test_a_driver_of_inline_volumes_gets_no_persistent_one(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    volumes.objects["csidrivers"] = {"spec": {"volumeLifecycleModes": ["Ephemeral"]}}
    with pytest.raises(VolumeError, match="volume mode Persistent not supported"):
        await volumes.set_up(pod("a"), DISK)


async def test_a_failed_unmount_holds_up_no_other_volume_of_the_pod(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    for disk in (DISK, replace(DISK, handle="disk-2", name="pv-2")):
        await volumes.set_up(pod("a"), disk)
    volumes.failing = {"NodeUnpublishVolume"}
    with pytest.raises(VolumeError, match="refuses"):
        await volumes.tear_down("a")
    assert volumes.calls.count("NodeUnpublishVolume") == 2


async def test_vol_data_has_the_keys_of_a_kubelet(tmp_path: Path) -> None:
    target, _ = await Volumes(tmp_path).set_up(pod("a"), DISK)
    data = json.loads(target.with_name("vol_data.json").read_text())
    assert (data["specVolID"], data["nodeName"], data["volumeLifecycleMode"]) == ("pv", "n1", "Persistent")
    assert data["attachmentID"] == csi.attachment_name("disk-1", "disks", "n1")
