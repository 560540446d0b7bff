from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.integration.store.raft.cluster import Group, configurations


@pytest.fixture
async def group(tmp_path: Path) -> AsyncIterator[Group]:
    """Three members that run and have a leader."""
    raft_group = Group(configurations(tmp_path))
    await raft_group.start()
    await raft_group.leader()
    yield raft_group
    await raft_group.stop()
