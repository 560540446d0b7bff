"""Machines and targets from before the previous release are refused."""

from urllib.parse import quote

import pytest

from cli.cluster.fleet.upgrades import version_jumps
from kybern.errors import UserError
from tests.manual import ROOT


def test_the_refusal_names_the_old_machines_and_the_way_through_the_previous_release():
    # A machine whose installation is damaged names no version, and an upgrade repairs it.
    versions = {"m1": "0.6.0+g1821643e", "m2": "0.5.0+g526db4c8", "m3": "", "n1": "0.10.0"}
    with pytest.raises(UserError, match=r"0\.6\.0 or later on m2 \(0\.5\.0\)$") as refusal:
        version_jumps.refuse_machines(versions)
    source = f"file://localhost{quote(str(ROOT)) if (ROOT / '.git').exists() else '/PATH/OF/A/CLONE'}"
    assert [line.strip() for line in refusal.value.hint.splitlines()[1:]] == [
        f"pipx run --spec git+{source}@1821643e kybern cluster upgrade",
        "kybern cluster upgrade",
    ]


def test_a_downgrade_goes_back_one_release():
    version_jumps.refuse_target("0.6.0+g1821643e")
    with pytest.raises(UserError, match="one release at a time"):
        version_jumps.refuse_target("0.5.0")
