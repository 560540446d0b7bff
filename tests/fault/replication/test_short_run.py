"""A short run with real DRBD, as CI has it; and the check of its history."""

import json
import subprocess
import sys

import pytest

from tests.fault.replication.history import Commit, rivals
from tests.lab.labs import ROOT


@pytest.mark.lab
@pytest.mark.timeout(1200)
def test_postgresql_keeps_its_commits_when_its_node_is_cut_off_and_then_loses_its_disk():
    command = [
        sys.executable,
        "-m",
        "tests.fault.replication",
        "--faults=1",
        "--masters=1",
        "--failovers=isolation+disk",
    ]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    print(done.stdout)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout.splitlines()[-1])["changes of the primary"] >= 1


def test_servers_that_acknowledge_at_the_same_time_are_rivals():
    old, new = ("n1", "early"), ("n2", "late")
    in_turn = [Commit(1, old, 0, 1), Commit(2, new, 3, 4), Commit(3, old, 2, 5)]
    assert not rivals(in_turn)
    assert rivals([*in_turn, Commit(4, old, 6, 7)]) == [old, new]
