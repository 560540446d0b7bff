"""A short run of the cluster fault test, as CI has it."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from tests.fault.cluster.plan import CLONE, KINDS
from tests.lab.labs import ROOT

pytestmark = pytest.mark.lab


@pytest.mark.timeout(1200)
def test_no_write_is_lost_and_nothing_runs_twice_under_faults() -> None:
    command = [sys.executable, "-m", "tests.fault.cluster", "--faults=7", "--nodes=4", "--longest=20", "--seed=7"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    print(done.stdout)
    assert done.returncode == 0, done.stderr
    summary = json.loads(done.stdout.splitlines()[-1])
    # A clone would have to wait for the twin, which takes the whole run.
    assert set(summary["faults"]) == set(KINDS) - {CLONE}
    assert summary["acknowledged_writes"] > 0
    assert summary["jobs"] >= 2
