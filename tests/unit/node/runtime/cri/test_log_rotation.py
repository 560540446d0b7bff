"""Logs that the node exchanges for new ones."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest

from node.runtime.cri import log_rotation
from node.runtime.logs import reader


def test_log_is_rotated_and_removed_with_its_rotated_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_rotation, "MAX_BYTES", 10)
    log = tmp_path / "default_web_1" / "main" / "0.log"
    log.parent.mkdir(parents=True)
    other = log.parent.parent / "side" / "0.log"
    other.parent.mkdir()
    log.write_text("short")
    assert not log_rotation.rotate(log, datetime(2026, 1, 1, tzinfo=UTC))
    for number in range(5):
        log.write_text(f"the text {number}")
        assert log_rotation.rotate(log, datetime(2026, 1, 2, 3, 4, number, tzinfo=UTC))
        assert not log_rotation.rotate(log, datetime(2026, 1, 2, 3, 5, tzinfo=UTC)), (
            "there is none until the next write"
        )
    log.write_text("the last")
    kept = [part.read_text() for part in reader.parts(log)]
    assert kept == ["the last", "the text 4", "the text 3"]
    log.write_text("after the clock was set back")
    assert log_rotation.rotate(log, datetime(2020, 1, 1, tzinfo=UTC))
    log.touch()
    assert [part.read_text() for part in reader.parts(log)] == ["", "after the clock was set back", "the text 4"]
    log_rotation.remove(log)
    assert [path.name for path in (tmp_path / "default_web_1").iterdir()] == ["side"]
    log_rotation.remove(other)
    assert not list(tmp_path.iterdir())
