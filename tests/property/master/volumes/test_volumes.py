"""A few seeds. `python -m tests.property.master.volumes FIRST LAST` plays more."""

import pytest

from tests.property.master.volumes import mixtures, plants, scenario
from tests.seeds import tiered

ROUND = len(mixtures.TURNS)
FOUND = {
    "RETENTION": [1369, 9769],
    "TRASH": [2988, 4736, 6516, 6840],
    "COMPOSE": [6746],
    "EXPORTS": [196],
    "LEAVING": [893],
}


@pytest.mark.parametrize("first", tiered(range(0, 8 * ROUND, ROUND // 2)))
def test_every_committed_row_is_kept_as_the_manual_promises(first):
    for seed in range(first, first + ROUND // 2):
        assert scenario.play(seed).effects["row committed"]


@pytest.mark.parametrize("name", plants.PLANTS)
def test_each_fault_can_still_be_planted(name):
    with plants.planted(plants.PLANTS[name]):
        pass


def test_the_simulation_notices_a_retention_that_removes_every_backup():
    _, seed, _ = plants.search(plants.PLANTS["retention-removes-everything"])
    assert seed < ROUND


@pytest.mark.parametrize(
    ("function", "right"), [("kybern.backups.retention:expired", "gone"), ("kybern.backups.retention:gone", "keep")]
)
def test_a_fault_that_no_longer_fits_the_code_is_an_error(function, right):
    with pytest.raises(LookupError, match=r"gone"):
        plants.search(plants.Plant(function, right, "", mixtures.RETENTION, "backup removed early"))


@pytest.mark.parametrize(("mixture", "seed"), [(name, seed) for name, seeds in FOUND.items() for seed in seeds])
def test_a_run_that_has_found_a_fault_passes(mixture, seed):
    assert scenario.play(seed, mixture=getattr(mixtures, mixture)).effects["row committed"]
