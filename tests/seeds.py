"""Divides the seeds of a simulation between the tiers."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

QUICK_SEEDS = 2


def tiered(seeds: Sequence[int]) -> list[object]:
    """The parameters of a test: `make test` runs the first seeds, and `make test-slow` the others."""
    return [*seeds[:QUICK_SEEDS], *(pytest.param(seed, marks=pytest.mark.slow) for seed in seeds[QUICK_SEEDS:])]
