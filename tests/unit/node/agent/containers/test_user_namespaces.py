"""Ranges of host ids for pods with a user namespace."""

from __future__ import annotations

import shutil
from pathlib import Path

from node.agent.containers.user_namespaces import FIRST_HOST_ID, allocate


def test_pod_keeps_its_user_namespace_id_range_until_removed(tmp_path: Path) -> None:
    assert [allocate(tmp_path / uid) - FIRST_HOST_ID for uid in "abab"] == [0, 65536, 0, 65536]
    shutil.rmtree(tmp_path / "a")
    assert [allocate(tmp_path / uid) - FIRST_HOST_ID for uid in "bcd"] == [65536, 0, 131072]
