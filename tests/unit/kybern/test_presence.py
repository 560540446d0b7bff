"""A disk that fails is not taken for one that lacks a file."""

import errno
import os

import pytest

from kybern import presence
from node.backup import directories


def test_absent_paths_and_dangling_links_are_not_there(tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("link")
    assert [presence.exists(tmp_path / name) for name in ("file", "file/below", "link", "none")] == [1, 0, 0, 0]
    assert (presence.is_dir(tmp_path), presence.is_file(tmp_path)) == (True, False)


def test_a_volume_on_a_failing_disk_does_not_count_as_empty(tmp_path, monkeypatch):
    def failing(*_, **__):
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", failing)
        with pytest.raises(OSError, match="Input/output"):
            directories.has_files(tmp_path)
