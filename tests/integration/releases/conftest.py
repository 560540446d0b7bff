from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.releases.stored import Stored


@pytest.fixture
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Stored:
    return Stored(request.param, tmp_path)
