"""One seed for each kind of workload. `python -m tests.property.master.workloads FIRST LAST` plays more."""

from __future__ import annotations

import logging

import pytest

from kybern.clock import run_virtual
from tests.property.master.workloads import models, scenario
from tests.seeds import tiered


@pytest.mark.parametrize("seed", tiered(range(len(models.KINDS))))
def test_workloads_converge_within_their_bounds(seed: int, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.ERROR)
    run_virtual(scenario.play(seed))
    assert not caplog.records
