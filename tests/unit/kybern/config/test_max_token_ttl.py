"""The setting `max_token_ttl`."""

from __future__ import annotations

import pytest

from kybern.config import settings
from kybern.config.models import Cluster


def test_a_maximum_below_an_hour_is_refused():
    assert settings.overlay(Cluster(), {"max_token_ttl": 3600}).max_token_ttl == 3600
    with pytest.raises(ValueError, match="max_token_ttl must be at least 3600"):
        settings.overlay(Cluster(), {"max_token_ttl": 3599})
