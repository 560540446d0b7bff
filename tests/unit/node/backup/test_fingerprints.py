"""A volume has a fingerprint only if every later change would show in it."""

import mmap
import os

import pytest

from kybern.backups.errors import BackupError
from node.backup import contents, fingerprints
from node.backup.fingerprints import fingerprint

HOUR_NS = 3600 * 10**9


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.setattr(contents, "CLOCK_LAG_NS", -HOUR_NS)
    (tmp_path / "rows").write_text("rows")
    descriptor = os.open(tmp_path, os.O_DIRECTORY)
    yield descriptor
    os.close(descriptor)


def test_a_write_changes_the_fingerprint_and_a_read_does_not(root, tmp_path):
    before = fingerprint(root)
    (tmp_path / "rows").read_text()
    assert fingerprint(root) == before
    (tmp_path / "rows").write_text("migrated")
    assert fingerprint(root) != before


def test_no_fingerprint_for_mapped_fresh_or_too_many_files(root, tmp_path, monkeypatch):
    with (
        (tmp_path / "rows").open("r+b") as file,
        mmap.mmap(file.fileno(), 0),
        pytest.raises(BackupError, match="mapped"),
    ):
        fingerprint(root)
    monkeypatch.setattr(contents, "CLOCK_LAG_NS", HOUR_NS)
    with pytest.raises(BackupError, match="just changed"):
        fingerprint(root)
    monkeypatch.setattr(fingerprints, "MAX_ENTRIES", 0)
    with pytest.raises(BackupError, match="more than"):
        fingerprint(root)


def test_an_empty_volume_keeps_its_fingerprint_when_its_mode_is_set_again(root, tmp_path):
    (tmp_path / "rows").unlink()
    before, status = fingerprint(root), tmp_path.stat()
    while tmp_path.stat().st_ctime_ns == status.st_ctime_ns:
        tmp_path.chmod(status.st_mode)
    assert fingerprint(root) == before
