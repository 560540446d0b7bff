"""Divides the seeds, cases and examples of a test between the tiers."""

from __future__ import annotations

import os
from collections.abc import Sequence

import pytest
from hypothesis import HealthCheck, settings

# With this variable, property tests try all their examples. A part of `make test-slow` sets it.
ALL_EXAMPLES = "KYBERN_ALL_EXAMPLES"
_QUICK_SHARE = 0.25


def tiered(cases: Sequence[object], quick: int = 1) -> list[object]:
    """The parameters of a test: `make test` runs the first cases, and `make test-slow` the others."""
    return [*cases[:quick], *(pytest.param(case, marks=pytest.mark.slow) for case in cases[quick:])]


def examples(count: int) -> settings:
    """The settings of a property test that tries `count` examples in `make test-slow`, and fewer in `make test`."""
    tried = count if os.environ.get(ALL_EXAMPLES) else round(count * _QUICK_SHARE)
    return settings(max_examples=tried, deadline=None, suppress_health_check=[HealthCheck.too_slow])
