"""The setting `trusted_networks`: new clusters are closed, older ones stay open, and mistakes are refused."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.main import run
from kybern.bootstrap.bundles import read_cluster
from kybern.bootstrap.cluster_file import ClusterFile, Layout, NodeOptions, node_config
from kybern.config import settings
from kybern.config.loading import dump, parse
from kybern.config.models import Cluster, NodeConfig
from kybern.config.validation import MAX_TRUSTED_NETWORKS


def joined(file: ClusterFile, folder: Path) -> str:
    return dump(node_config(file, "n1", "192.0.2.2", Layout(folder, folder), NodeOptions()))


@pytest.mark.parametrize(
    ("options", "trusted"), [([], []), (["--set", "trusted_networks=192.0.2.0/24,::/0"], ["192.0.2.0/24", "::/0"])]
)
def test_nodes_of_a_new_cluster_trust_only_what_init_names(
    tmp_path: Path, options: list[str], trusted: list[str]
) -> None:
    where = ["--dir", str(tmp_path), "--data-dir", str(tmp_path / "data")]
    assert run(["init", "--name", "m1", "--address", "192.0.2.1", *where, *options]) == 0
    cluster = parse(joined(read_cluster(tmp_path), tmp_path).encode(), NodeConfig, tmp_path).cluster
    assert cluster.trusted_networks == trusted
    assert settings.overlay(cluster, {"event_ttl": 60}).trusted_networks == trusted


@pytest.mark.parametrize("text", ["", "lan", "192.0.2.7", "192.0.2.7/24", "192.0.2.0/33", "fd00::%x } accept/64"])
def test_what_is_no_range_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"trusted_networks: .* is not a range such as"):
        settings.overlay(Cluster(), {"trusted_networks": [text]})


def test_the_number_of_ranges_is_limited() -> None:
    ranges = [f"fd00:{number:x}::/32" for number in range(MAX_TRUSTED_NETWORKS + 1)]
    settings.overlay(Cluster(), {"trusted_networks": ranges[1:]})
    with pytest.raises(ValueError, match="trusted_networks may have at most"):
        settings.overlay(Cluster(), {"trusted_networks": ranges})
