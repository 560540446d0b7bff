"""The times that a run on stock machines reports."""

from tests.fault.replication.history import Commit
from tests.fault.replication.stock.__main__ import summary
from tests.fault.replication.stock.trial import Outcome, longest_gap


def test_an_outage_is_the_longest_gap_although_commits_went_on_after_the_fault_began():
    commits = [Commit(0, ("m1", ""), 0, acknowledged) for acknowledged in (1, 101, 102, 118, 117, 300)]
    assert longest_gap(commits, 100, 120) == 15
    assert longest_gap(commits, 100, 140) == 22
    assert longest_gap(commits, 200, 230) == 30


def test_losses_of_other_machines_do_not_lower_the_median_of_failovers():
    outcomes = [Outcome("power", role, outage, 99, []) for role, outage in (("primary", 20), ("peer", 8), ("third", 1))]
    lines = summary([*outcomes, Outcome("reboot", "primary", 2, 2, [])], 7).splitlines()
    assert [line.rpartition(": ")[2] for line in lines[1:]] == ["20", "20.0", "1 8 20", "8.0"]
