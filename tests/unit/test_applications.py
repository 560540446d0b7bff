"""How the suite of real applications counts lost writes, and which of them Compose excuses."""

import pytest

from tests.applications.verdict import Outcome, Span, faults, judge

WRITES = set(range(1, 13))
BACKUP, RESTORE = Span(3, 5), Span(8, 10)


def test_a_write_that_was_not_acknowledged_may_be_stored_or_not():
    assert judge("reboot", Span(2, 3), {1, 4}, {1, 2, 4}) == Outcome("reboot", kept=2)


def test_lost_writes_from_before_a_step_are_told_from_later_ones():
    outcome = judge("update", Span(3, 5), WRITES, WRITES - {2, 3, 6})
    assert outcome == Outcome("update", kept=9, lost_old=(2,), lost_new=(3, 6))


@pytest.mark.parametrize("uncertain", [set(), {3, 4, 5, 8, 9, 10}])
def test_a_restore_may_keep_or_drop_the_writes_during_the_backup_and_itself(uncertain):
    assert not judge("restore", RESTORE, WRITES, {1, 2, 11, 12} | uncertain, BACKUP).problems


def test_a_restore_must_keep_the_writes_before_the_backup_and_after_itself():
    outcome = judge("restore", RESTORE, WRITES, {1, 12}, BACKUP)
    assert (outcome.lost_old, outcome.lost_new) == ((2,), (11,))


def test_a_restore_that_changes_nothing_is_a_fault():
    outcome = judge("restore", RESTORE, WRITES, WRITES, BACKUP)
    assert outcome.not_undone == (6, 7)
    assert faults([outcome], []) == [outcome]


@pytest.mark.parametrize(
    ("oracle", "is_fault"),
    [
        (Outcome("update", lost_old=(1, 2)), False),
        (Outcome("update", kept=5), True),
        (Outcome("update", lost_new=(9,)), True),
        (Outcome("reboot", lost_old=(1,)), True),
        (Outcome("update", error="no answer"), True),
    ],
)
def test_only_the_same_loss_in_the_same_step_of_compose_excuses_a_loss(oracle, is_fault):
    loss = Outcome("update", lost_old=(1,))
    assert faults([Outcome("move in", kept=3), loss], [oracle]) == ([loss] if is_fault else [])


def test_a_failed_step_is_a_fault_even_if_compose_fails_too():
    failure = Outcome("reboot", error="no answer")
    assert faults([failure], [failure]) == [failure]
