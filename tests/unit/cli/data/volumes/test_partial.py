"""Which leftovers an export takes over, and which pieces its node has to send."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.data.volumes.partial import Partial
from kybern.formats import checksums


@pytest.mark.parametrize("state", ["left over", "in use", "open to others", "has other files", "finished", "a link"])
def test_an_export_takes_over_only_what_an_interrupted_one_has_left(
    tmp_path: Path, state: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.data.volumes.partial.MIN_KEPT_BYTES", 1)
    first = Partial(tmp_path / "copy.tar")
    first.write(0, b"rows")
    if state != "in use":
        assert first.close(keep=True)
    if state == "open to others":
        first.folder.chmod(0o770)
    elif state == "has other files":
        (first.folder / "notes").touch()
    elif state == "finished":
        (tmp_path / "yesterday.tar").hardlink_to(first.file())
    elif state == "a link":
        first.folder.symlink_to(first.folder.rename(tmp_path / "elsewhere"))
    second = Partial(tmp_path / "copy.tar")
    assert list(second.pieces()) == ([b"rows"] if state == "left over" else [])
    second.close(keep=False)
    assert first.file().exists() == (state != "left over")
    if state == "in use":
        first.close(keep=False)


def test_a_piece_that_was_replaced_is_sent_again_when_the_files_change_back() -> None:
    held = checksums.Held(checksums.describe([b"a", b"b"]))
    assert [held.must_send(*each) for each in enumerate([b"a", b"x", b"c"])] == [False, True, True]
    assert [held.must_send(*each) for each in enumerate([b"a", b"b"])] == [False, True]
