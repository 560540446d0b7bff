"""Settings that were defaults when a host joined, and are written in its files."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.cluster.host.migration import migrate_defaults, with_current_defaults
from kybern.bootstrap.bundles import encode_config, read_cluster
from kybern.bootstrap.cluster_file import ClusterFile, Layout, NodeOptions, node_config
from kybern.config.loading import load
from kybern.config.models import Cluster, NodeConfig

EARLIER = Cluster(node_lease_interval=5.0, node_grace_period=20.0, default_toleration_seconds=60, domain="example")


def test_old_defaults_are_migrated() -> None:
    assert with_current_defaults(EARLIER) == Cluster(domain="example")


def test_migration_keeps_custom_settings() -> None:
    custom = Cluster(node_lease_interval=5.0, node_grace_period=30.0, default_toleration_seconds=300)
    assert with_current_defaults(custom) == custom
    assert with_current_defaults(Cluster(default_toleration_seconds=60)).default_toleration_seconds == 60


def test_migration_updates_all_files_of_a_host(tmp_path: Path) -> None:
    file = ClusterFile("https://192.168.1.11:6443", {"m1": "192.168.1.11"}, EARLIER)
    (tmp_path / "cluster.yaml").write_bytes(encode_config(file))
    node = node_config(file, "n1", "192.168.1.101", Layout(tmp_path, tmp_path), NodeOptions())
    (tmp_path / "node.yaml").write_bytes(encode_config(node))
    assert migrate_defaults(tmp_path) == ["cluster.yaml", "node.yaml"]
    assert (
        read_cluster(tmp_path).cluster == load(tmp_path / "node.yaml", NodeConfig).cluster == Cluster(domain="example")
    )
    assert migrate_defaults(tmp_path) == []


@pytest.mark.parametrize(("written", "seconds"), [("30.0", 180), ("30", 30), ("45.0", 45)])
def test_the_shutdown_grace_that_a_release_wrote_is_raised_and_a_users_stays(tmp_path, written, seconds):
    file = ClusterFile("https://192.168.1.11:6443", {"m1": "192.168.1.11"})
    (tmp_path / "cluster.yaml").write_bytes(encode_config(file))
    node = encode_config(node_config(file, "n1", "192.168.1.101", Layout(tmp_path, tmp_path), NodeOptions()))
    line = "shutdown_grace_seconds: "
    (tmp_path / "node.yaml").write_text(node.decode().replace(f"{line}180.0", f"{line}{written}"))
    migrate_defaults(tmp_path)
    assert load(tmp_path / "node.yaml", NodeConfig).shutdown_grace_seconds == seconds
