"""A node removes a transfer's directory only if it has the identity that the master names."""

import pytest

from kybern.clock import SystemClock
from kybern.formats.trash import Removal
from node.backup import directories
from node.volumes import identity
from node.volumes.trash import Trash


@pytest.mark.parametrize(("actual", "expected", "kept"), [("a", "a", False), ("a", "b", True), ("", "", True)])
def test_only_the_expected_directory_is_removed(tmp_path, actual, expected, kept):
    path = tmp_path / "data"
    path.mkdir()
    (path / "rows").touch()
    if actual:
        identity.write(path, actual)
    directories.remove(Trash(tmp_path, SystemClock()), path, expected, Removal.SURPLUS)
    assert (path / "rows").exists() is kept
    assert any(tmp_path.iterdir()) is kept
