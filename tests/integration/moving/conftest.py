from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.integration.moving.rig import Site, site_in


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    monkeypatch.setenv("CACHE_DIRECTORY", str(tmp_path / "cache"))
    async with site_in(tmp_path / "site") as running:
        yield running


@pytest.fixture
def out(tmp_path: Path) -> Path:
    """An empty folder of the user's computer."""
    (tmp_path / "out").mkdir()
    return tmp_path / "out"
