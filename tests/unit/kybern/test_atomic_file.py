"""Files that must survive a power cut are synced before they get their name, and the name afterwards."""

import errno
import os
from pathlib import Path

import pytest

from kybern import atomic_file, pki
from kybern.bootstrap import bundles
from kybern.errors import UserError


@pytest.fixture
def steps(monkeypatch):
    """The fsyncs and renames, in order."""
    calls = []
    fsync, replace = os.fsync, os.replace

    def syncing(descriptor):
        calls.append(("fsync", Path(f"/proc/self/fd/{descriptor}").readlink()))
        fsync(descriptor)

    def renaming(source, target):
        calls.append(("rename", Path(source)))
        replace(source, target)

    monkeypatch.setattr(os, "fsync", syncing)
    monkeypatch.setattr(os, "replace", renaming)
    return calls


def assert_durable(steps, count):
    renames = [at for at, (step, _) in enumerate(steps) if step == "rename"]
    assert len(renames) == count
    for at in renames:
        assert ("fsync", steps[at][1]) in steps[: renames[0]]
        assert ("fsync", steps[at][1].parent) in steps[at:]


def test_a_file_and_its_new_directories_are_synced(tmp_path, steps):
    path = tmp_path / "a" / "b" / ("x" * 255)
    atomic_file.write(path, b"data", mode=0o640)
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"data", 0o640)
    assert_durable(steps, 1)
    assert {("fsync", tmp_path), ("fsync", tmp_path / "a")} <= set(steps)


def test_keys_and_configuration_are_synced(tmp_path, steps):
    bundles.write(tmp_path, {"cluster.yaml": b"c", "pki/ca.key": b"k", "pki/ca.crt": b"c"}, force=False)
    assert_durable(steps, 3)
    assert (tmp_path / "pki/ca.key").stat().st_mode & 0o777 == 0o600
    steps.clear()
    pki.new_ca("ca", pki.utc_now()).write(tmp_path / "x.crt", tmp_path / "x.key")
    assert_durable(steps, 2)


def test_a_full_disk_leaves_certificate_and_key_a_pair(tmp_path, monkeypatch):
    bundles.write(tmp_path, {"pki/node.crt": b"old", "pki/node.key": b"old"}, force=False)
    room = iter([True])

    def fsync(_):
        if not next(room, False):
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", fsync)
    with pytest.raises(UserError, match="No space left"):
        bundles.write(tmp_path, {"pki/node.crt": b"new", "pki/node.key": b"new"}, force=True)
    assert {path.name: path.read_bytes() for path in (tmp_path / "pki").iterdir()} == {
        "node.crt": b"old",
        "node.key": b"old",
    }
