"""The short form of `python -m tests.manifests`, on a sample of our own."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lab.cluster.clusters import Cluster
from tests.manifests import applying, files, trials


@pytest.mark.lab
def test_a_project_is_applied_runs_and_leaves_nothing(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    # Other tests' objects may still be on their way out.
    everything = applying.inventory
    monkeypatch.setattr(applying, "inventory", lambda of: {key for key in everything(of) if "sample" in key})
    [sample] = files.read(Path(files.__file__).parent)
    for trial in (trials.server_side, trials.run):
        assert trial(cluster, files.with_needs(sample, [])) == []
