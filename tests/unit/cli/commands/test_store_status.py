"""How `kybern store status` shows members."""

from __future__ import annotations

import pytest

from cli.cluster.store.etcd_admin import StatusRow
from cli.commands.store import format_cluster_version


@pytest.mark.parametrize(
    ("level", "highest", "shown"),
    [
        ("1", 1, "1"),
        ("1", 2, "1 (can 2)"),
        # A real etcd of 3.6, which has a version there, and one of 3.4.
        ("3.6.0", 0, "3.6.0"),
        ("", 0, "-"),
    ],
)
def test_a_member_ahead_of_the_cluster_version_is_shown(level: str, highest: int, shown: str) -> None:
    assert format_cluster_version(StatusRow("h:1", id="1", level=level, highest_level=highest)) == shown
