"""A few seeds. `python -m tests.property.master.promises FIRST LAST` plays more."""

from collections import Counter

import pytest

from tests.property.master.promises.simulation import play
from tests.seeds import tiered

_BATCHES = [range(8), *(range(first, first + 24) for first in range(8, 128, 24))]


@pytest.mark.parametrize("seeds", tiered(_BATCHES), ids=str)
def test_no_history_breaks_a_promise(seeds):
    done = Counter[str]()
    for seed in seeds:
        judge, story = play(seed)
        assert not judge.violations, f"seed {seed}: {judge.violations[0]}\n{story}"
        done.update(judge.done)
    # A product that refused everything would keep every promise.
    wanted = ("a release", "an edit", "run", "a rollback", "a rollback to known rows", "a restore", "restart", "scale")
    assert [operation for operation in wanted if not done[operation]] == []


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(6248, id="a service comes back after a run has dropped the policies"),
        pytest.param(6793, id="a service comes back after a killed down"),
        pytest.param(9412, id="a service comes back after a rollback has removed its password"),
        pytest.param(6294, id="a restore has the site of a service that is down"),
    ],
)
def test_a_rare_history_keeps_the_promises(seed):
    judge, story = play(seed, has_team=False)
    assert not judge.violations, story


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(3584, id="maintenance is no deploy even if it starts a service that has exited"),
        pytest.param(4092, id="a rollback names a newer site whose port the release lacks"),
    ],
)
def test_a_rare_history_of_a_team_keeps_the_promises(seed):
    judge, story = play(seed)
    assert not judge.violations, story
