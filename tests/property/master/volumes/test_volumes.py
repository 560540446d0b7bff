"""A few seeds. `python -m tests.property.master.volumes FIRST LAST` plays more."""

import pytest

from master.controllers.backups import evidence
from tests.property.master.volumes import scenario
from tests.seeds import tiered


@pytest.mark.parametrize("first", tiered(range(0, 24, 3)))
def test_the_data_of_every_claim_survives_and_is_in_use_or_named_by_a_finding(first):
    for seed in range(first, first + 3):
        assert scenario.play(seed).effects["write"]


@pytest.mark.slow
def test_the_simulation_notices_a_leader_that_believes_a_restored_record(monkeypatch):
    monkeypatch.setattr(evidence, "ending_of", lambda *_, **__: evidence.Ending.CALL_OFF)
    monkeypatch.setattr(evidence, "disposal_of_target", lambda *_: evidence.Disposal.DELETE)
    with pytest.raises(AssertionError, match=r"(?s)^no disk has .* store set back"):
        list(map(scenario.play, range(1, 300, 3)))
