"""A replicated copy in the trash is read through a real loop device."""

import contextlib

import pytest

from kybern import atomic_file, command
from kybern.backups.errors import BackupError
from kybern.clock import SystemClock
from kybern.formats.trash import Claim, Removal
from kybern.pb.v1 import node_agent_pb2 as pb
from node.backup.trash_steps import TrashSteps
from node.volumes.replicated.host import ThisHost
from node.volumes.trash import Trash
from tests.unit.node.volumes.small_disk import Disk

pytestmark = pytest.mark.lab


@pytest.mark.parametrize("directory", ["own", "", "missing"])
async def test_the_files_of_a_deleted_copy_are_read(tmp_path, directory):
    atomic_file.write(tmp_path / "content/files/own/rows", b"precious")
    (folder := tmp_path / "pvc-1_replicated").mkdir()
    await command.run_async(["mkfs.ext4", "-q", "-d", tmp_path / "content", folder / "data", "8M"])
    claim = Claim("shop/db", directory=directory)
    await Trash(tmp_path, SystemClock()).discard_copy(ThisHost(), str(folder), Removal.DELETED, "one", claim)
    steps = TrashSteps(Disk(tmp_path).keeper())
    (entry,) = (await steps.list(pb.VolumeRequest())).trash
    with pytest.raises(BackupError, match="cd") if directory == "missing" else contextlib.nullcontext():
        archive = (await steps.read(pb.VolumeRequest(entry=entry.name))).archive
        assert b"./rows\0" in archive
        assert b"precious" in archive
        assert not (await steps.read(pb.VolumeRequest(entry=entry.name, offset=len(archive)))).archive
    await steps.purge(pb.VolumeRequest(entry=entry.name))
    assert not list((tmp_path / ".trash").iterdir())
