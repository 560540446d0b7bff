"""Divides the seeds, cases and examples of a test between the tiers."""

from __future__ import annotations

import os
from collections.abc import Sequence

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

# With this variable, property tests try all their examples. A part of `make test-slow` sets it.
ALL_EXAMPLES = "KYBERN_ALL_EXAMPLES"
_QUICK_SHARE = 0.25


def pytest_sessionstart(session: pytest.Session) -> None:
    """Only the runs that search widely draw examples from the literals in our source too.

    Hypothesis parses every imported module for them, and a test's examples then depend on which files were collected.
    It has no setting for this.
    """
    if session.config.getoption("--hypothesis-profile") == "ci" and not os.environ.get(ALL_EXAMPLES):
        vars(providers)["is_local_module_file"] = lambda _path: False


def tiered(cases: Sequence[object], quick: int = 1) -> list[object]:
    """The parameters of a test: `make test` runs the first cases, and `make test-slow` the others."""
    return [*cases[:quick], *(pytest.param(case, marks=pytest.mark.slow) for case in cases[quick:])]


def thinned(steps: Sequence[object], every: int) -> list[object]:
    """The moments at which a test interrupts some work: `make test` takes a spread, and `make test-slow` the rest."""
    return [pytest.param(step, marks=pytest.mark.slow) if at % every else step for at, step in enumerate(steps)]


def examples(count: int) -> settings:
    """The settings of a property test that tries `count` examples in `make test-slow`, and fewer in `make test`."""
    tried = count if os.environ.get(ALL_EXAMPLES) else round(count * _QUICK_SHARE)
    return settings(max_examples=tried, deadline=None, suppress_health_check=[HealthCheck.too_slow])
