"""How large a lab is when nobody says so."""

from __future__ import annotations

from pathlib import Path

import pytest

from lab.cluster.lifecycle import DEFAULT_HOST_COUNTS, host_counts
from lab.cluster.state import Lab, LabFile, folder_of
from lab.host.names import Names


def test_a_lab_that_is_up_stays_as_large_as_it_is(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KYBERN_HOME", str(tmp_path))
    names = Names("small")
    assert host_counts(names, None, None) == DEFAULT_HOST_COUNTS
    assert host_counts(names, 5, None) == (5, DEFAULT_HOST_COUNTS[1])
    Lab(names, folder_of("small"), LabFile("small", "10.0.0.0/24", ["m1"], [])).save()
    assert host_counts(names, None, None) == (1, 0)
    assert host_counts(names, 3, None) == (3, 0)
