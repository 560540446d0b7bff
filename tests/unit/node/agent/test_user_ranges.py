"""Ranges of host ids for pods with a user namespace."""

from __future__ import annotations

import shutil
from pathlib import Path

from node.agent.user_ranges import FIRST, allocate


def test_a_pod_keeps_its_range_until_it_is_gone(tmp_path: Path) -> None:
    assert [allocate(tmp_path / uid) - FIRST for uid in "abab"] == [0, 65536, 0, 65536]
    shutil.rmtree(tmp_path / "a")
    assert [allocate(tmp_path / uid) - FIRST for uid in "bcd"] == [65536, 0, 131072]
