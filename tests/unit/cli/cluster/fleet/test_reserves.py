"""`kybern cluster up --reserve`."""

from __future__ import annotations

from dataclasses import replace

import pytest
import yaml

from cli.cluster.fleet.planning import reserves
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.cluster.fleet.planning.plan import Machine
from cli.cluster.fleet.upkeep import config_files
from kybern.errors import UserError
from tests.unit.cli.cluster.fleet.machines import member

FACTS = replace(member(4), memory=1 << 30, cpus=2, files={"node.yaml": b"reserved:\n  cpu: 100m\n"})


def reserved(*options: str) -> object:
    """The new value in node.yaml, or None if the agent is left alone."""
    machine, parsed = Machine("m4", Host("m4", "node"), FACTS), [reserves.parse(option) for option in options]
    reserves.check(parsed, [machine])
    change = config_files.change_for(machine, Inventory(), parsed)
    return yaml.safe_load(change.files["node.yaml"])["reserved"] if change.restarts else None


def test_only_the_named_resources_change_and_a_machine_s_own_amount_wins() -> None:
    assert reserved("m4:memory=300Mi", "memory=4Gi") == {"cpu": "100m", "memory": "300Mi"}
    assert reserved("cpu=1", "memory=0") == {"cpu": "1", "memory": "0"}
    assert reserved("cpu=") == {}
    assert reserved("cpu=100m", "memory=") is None


@pytest.mark.parametrize(
    ("option", "error"),
    [
        ("512Mi", "RESOURCE=AMOUNT"),
        ("ram=1Gi", "cannot be reserved"),
        ("memory=1GB", "not an amount"),
        ("memory=512m", "less than a MiB"),
        ("memory=1Gi", "too little of its 1024Mi"),
        ("cpu=500", "too little of its 2"),
        ("n9:cpu=1", "n9 is none of the machines"),
    ],
)
def test_a_slip_is_refused(option: str, error: str) -> None:
    with pytest.raises(UserError, match=error):
        reserved(option)
