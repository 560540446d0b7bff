"""`local` volumes whose path is a block device: a whole agent, on virtual time, with a file as the device."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from kybern import command
from node.volumes.fs import devices, tree
from node.volumes.interface import VolumeError
from tests.unit.node.agent.bench import Bench, scenario
from tests.unit.node.volumes.local_volumes import accept, make_local, provision, refusal, runs, start, use


class Disk:
    """Stands in for blkid, mkfs and fsck."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.formatted: list[str] = []
        self.fsck = 0
        path.touch()

    def run(self, words: Sequence[Any], **_: Any) -> command.CommandResult:
        assert words[-1] == self.path
        if words[0] == "blkid":
            return command.CommandResult(0 if self.path.read_text() else 2, "", "")
        if words[0] == "fsck":
            return command.CommandResult(self.fsck, "", "")
        self.formatted.append(words[0])
        self.path.write_text("superblock")
        return command.CommandResult(0, "", "")


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Disk:
    disk = Disk(tmp_path / "sdb")
    monkeypatch.setattr(command, "run", disk.run)
    monkeypatch.setattr(Path, "is_block_device", lambda path: path == disk.path)
    return disk


def test_a_blank_device_is_formatted_once_and_again_only_if_the_loss_is_accepted(
    tmp_path: Path, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def steps(node: Bench) -> None:
        monkeypatch.setattr(tree, "is_mount_point", lambda path: path in node.mounter.sources)
        await start(node)
        provision(node, tmp_path)
        make_local(node, disk.path)
        use(node, "reader", read_only=True)
        assert "cannot mount unformatted disk" in await refusal(node, "reader")
        for name in ("first", "second"):
            use(node, name)
            await runs(node, name)
        assert disk.formatted == ["mkfs.ext4"]
        assert set(node.mounter.sources.values()) == {(str(disk.path), "ext4")}
        await runs(node, "reader")
        for losses, name in enumerate(("third", "fourth"), 1):
            disk.path.write_text("")
            use(node, name)
            message = await refusal(node, name)
            assert "is blank and not the device that held its data" in message
            assert len(disk.formatted) == losses
            await accept(node, message)
            await runs(node, name)

    scenario(tmp_path / "node", steps)


@pytest.mark.parametrize("code", [4, 12])
def test_a_device_that_fsck_cannot_repair_is_not_mounted(tmp_path: Path, disk: Disk, code: int) -> None:
    async def steps(node: Bench) -> None:
        await start(node)
        provision(node, tmp_path)
        make_local(node, disk.path)
        disk.path.write_text("damaged")
        disk.fsck = code
        use(node, "db")
        assert "could not correct them" in await refusal(node, "db")
        assert not disk.formatted
        assert not node.mounter.sources

    scenario(tmp_path / "node", steps)


def test_a_file_system_that_is_too_new_for_fsck_is_left_to_the_kernel(monkeypatch: pytest.MonkeyPatch) -> None:
    said = "sdb has unsupported feature(s): FEATURE_C12\ne2fsck: Get a newer version of e2fsck!\n"
    monkeypatch.setattr(command, "run", lambda *_, **__: command.CommandResult(12, "still has errors", said))
    devices.repair(Path("sdb"))


@pytest.mark.parametrize("status", [2, 4, 8])
def test_a_device_that_blkid_cannot_read_is_not_blank(monkeypatch: pytest.MonkeyPatch, status: int) -> None:
    monkeypatch.setattr(command, "run", lambda *_, **__: command.CommandResult(status, "", "error"))
    with pytest.raises(VolumeError, match="cannot tell whether"):
        devices.is_blank(Path("sdb"))


def test_fs_type_names_no_other_program(disk: Disk) -> None:
    with pytest.raises(VolumeError, match="is not the name of a file system"):
        devices.make_file_system(disk.path, "d/../program")
