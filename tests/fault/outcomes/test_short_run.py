"""A few generated faults, as `make test` has them."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from tests.lab.labs import ROOT

pytestmark = pytest.mark.lab

# Today these stop HAProxy's worker, empty a CNI program and flush a chain. Any other faults must pass too.
_SEEDS = ("309", "18", "3")


@pytest.mark.timeout(900)
def test_generated_faults_give_no_silent_outage() -> None:
    command = [sys.executable, "-m", "tests.fault.outcomes", "--labs=1", *_SEEDS]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert sum(json.loads(done.stdout.splitlines()[-1])["verdicts"].values()) == len(_SEEDS)
