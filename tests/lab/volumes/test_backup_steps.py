"""A node's steps with the real restic."""

import os
import subprocess

import pytest

from kybern.api.errors import StatusError
from kybern.backups import marks, restic_program
from kybern.pb.v1 import node_agent_pb2 as pb
from node.volumes import identity

Step = pb.VolumeRequest
pytestmark = pytest.mark.lab


def listing(root):
    command = ["find", ".", "-printf", r"%p %y %m %U:%G %n %l %T@\0"]
    return sorted(subprocess.run(command, cwd=root, capture_output=True, check=True).stdout.split(b"\0"))


async def test_owners_modes_and_links_survive(step, tmp_path):
    old = tmp_path / "volumes/old"
    (old / "empty").mkdir(mode=0o1700)
    (old / "a b\n").write_text("rows")
    (old / "hard").hardlink_to(old / "a b\n")
    (old / "link").symlink_to("/etc/passwd")
    os.mkfifo(old / "fifo")
    for path, mode in ((old / "hard", 0o4750), (old, 0o2700)):
        if os.geteuid() == 0:
            os.chown(path, 70, 71)
        path.chmod(mode)
    (last,) = (await step(Step.BACK_UP)).backups
    await step(Step.RESTORE, "new", "two", backup=last.id)
    assert listing(tmp_path / "volumes/new") == listing(old)
    assert (tmp_path / "volumes/new/hard").read_text() == "rows"
    assert identity.read(tmp_path / "volumes/new").identity == "two"
    await step(Step.REMOVE, "new", "another")
    await step(Step.REMOVE)
    assert sorted(path.name for path in (tmp_path / "volumes").iterdir()) == [
        ".new.identity",
        ".new.unconfirmed",
        "new",
    ]


async def test_a_missing_volume_writes_no_backup(step, tmp_path):
    (tmp_path / "volumes/old").rename(tmp_path / "unmounted")
    with pytest.raises(StatusError, match=r"data is missing.*does not exist"):
        await step(Step.BACK_UP)
    (tmp_path / "volumes/old").mkdir()
    with pytest.raises(StatusError, match=r"data is missing.*is not the directory"):
        await step(Step.BACK_UP)
    assert list((tmp_path / "repository/snapshots").iterdir()) == []


async def test_a_damaged_backup_or_a_wrong_password_leaves_nothing(step, tmp_path):
    (tmp_path / "volumes/old/file").write_bytes(os.urandom(100_000))
    backup = (await step(Step.BACK_UP)).backups[0].id
    with pytest.raises(StatusError, match="wrong password"):
        await step(Step.RESTORE, "new", backup=backup, password="other")
    pack = max((path for path in (tmp_path / "repository/data").rglob("*") if path.is_file()), key=os.path.getsize)
    pack.chmod(0o600)
    pack.write_bytes(bytes(pack.stat().st_size))
    with pytest.raises(StatusError, match="restic: "):
        await step(Step.RESTORE, "new", backup=backup)
    assert sorted(path.name for path in (tmp_path / "volumes").iterdir()) == [".old.identity", "old"]


async def test_a_snapshot_that_lacks_files_is_no_backup(step, tmp_path, monkeypatch):
    skipping = tmp_path / "bin/restic"
    skipping.parent.mkdir()
    real = restic_program.find()
    skipping.write_text(f'#!/bin/sh\n[ "$2" = backup ] && set -- "$@" --exclude=rows\nexec {real} "$@"\n')
    skipping.chmod(0o755)
    monkeypatch.setattr("kybern.backups.restic.find_program", lambda: skipping)
    (tmp_path / "volumes/old/rows").write_text("1")
    with pytest.raises(StatusError, match="saved 0 files with 0 bytes, but the volume has at least 1"):
        await step(Step.BACK_UP)
    assert not marks.classify((await step(Step.SNAPSHOTS)).backups).backups
