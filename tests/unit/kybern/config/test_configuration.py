"""Configuration files: what a daemon could not work with is named before it starts."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from kybern.bootstrap.cluster_file import ClusterFile, Layout, NodeOptions, master_config, node_config, store_config
from kybern.config.loading import dump, load
from kybern.config.models import MasterConfig, NodeConfig, StoreConfig
from kybern.daemon import StartupError

FILE = ClusterFile("https://192.168.1.11:6443", {"m1": "192.168.1.11", "m2": "192.168.1.12", "m3": "192.168.1.13"})
LAYOUT = Layout(Path("/etc/kybern"), Path("/var/lib/kybern"))
GOOD = {
    StoreConfig: store_config(FILE, "m1", LAYOUT),
    MasterConfig: master_config(FILE, "m1", LAYOUT),
    NodeConfig: node_config(FILE, "n1", "192.168.1.101", LAYOUT, NodeOptions()),
}


def refusal(folder: Path, kind: type, path: str, value: Any) -> str:
    """What is said of a good file in which one value, at a path with dots, is another one."""
    document = yaml.safe_load(dump(GOOD[kind]))
    *way, last = path.split(".")
    place = document
    for step in way:
        place = place[step]
    place[last] = value
    file = folder / "daemon.yaml"
    file.write_text(yaml.safe_dump(document))
    with pytest.raises(StartupError) as caught:
        load(file, kind)
    return str(caught.value)


@pytest.mark.parametrize("kind", GOOD)
def test_generated_configuration_is_valid(kind: type, tmp_path: Path) -> None:
    (tmp_path / "daemon.yaml").write_text(dump(GOOD[kind]))
    assert load(tmp_path / "daemon.yaml", kind) == GOOD[kind]


@pytest.mark.parametrize("kind", [MasterConfig, NodeConfig])
@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("pod_cidr", "10.244.0.1/16"),
        ("pod_cidr", "10.244.0.0/24"),
        ("service_cidr", "10.96.0.0/33"),
        ("service_cidr", "10.244.0.0/16"),
        ("service_cidr", "10.96.0.8/29"),
        ("pod_cidr_v6", "10.244.0.0/16"),
        ("dns_address", "10.11.0.10"),
        ("dns_address", "10.96.0.1"),
        ("node_port_last", 20000),
        ("node_lease_interval", 30.0),
        ("domain", "cluster_local"),
        ("domain", ""),
    ],
)
def test_settings_of_the_cluster(kind: type, field: str, value: Any, tmp_path: Path) -> None:
    assert f"cluster.{field}" in refusal(tmp_path, kind, f"cluster.{field}", value)


@pytest.mark.parametrize(
    ("kind", "path", "value", "says"),
    [
        (NodeConfig, "reserved", {"cpu": "500m", "memory": "1GB"}, "reserved.memory: '1GB'"),
        (NodeConfig, "reserved", {"cpus": "1"}, "reserved: 'cpus'"),
        (NodeConfig, "reserved", {"cpu": "-1"}, "reserved.cpu"),
        (NodeConfig, "labels", {"disk": "very fast"}, "labels: disk=very fast"),
        (NodeConfig, "labels", {"a/b/c": "x"}, "labels: a/b/c"),
        (NodeConfig, "masters", ["192.168.1.11"], r"masters[0]: '192.168.1.11' is not of the form HOST:PORT"),
        (NodeConfig, "masters", [], "masters is empty"),
        (NodeConfig, "agent_address", "192.168.1.101", "agent_address"),
        (NodeConfig, "address", "10.244.1.1", "address 10.244.1.1 lies in the range of the pods"),
        (NodeConfig, "runtime.endpoint", "/var/run/docker.sock", "runtime.endpoint"),
        (NodeConfig, "name", "n" * 53, "has room for 52 characters"),
        (MasterConfig, "store", [], "store must name"),
        (MasterConfig, "store", ["192.168.1.11:2379", "m2"], "store[1]: 'm2'"),
        (MasterConfig, "rest_address", "0.0.0.0", "rest_address"),
        (MasterConfig, "grpc_address", "192.168.1.11:6443", "rest_address and grpc_address"),
        (MasterConfig, "components", [], "components must name"),
        (MasterConfig, "components", ["scheduler"], "api_servers must name"),
        (StoreConfig, "peer_address", "192.168.1.11", "peer_address"),
        (StoreConfig, "members", {"m1": "192.168.1.12:2380"}, "members must give this member"),
        (StoreConfig, "clients", {"m1": "m1"}, "clients: m1"),
        (StoreConfig, "backup_directory", "/var/lib/kybern/store/copies", "backup_directory"),
        (StoreConfig, "election_timeout_min", 3.0, "election_timeout_min"),
        (StoreConfig, "heartbeat_interval", 2.0, "heartbeat_interval"),
    ],
)
def test_settings_of_one_daemon(kind: type, path: str, value: Any, says: str, tmp_path: Path) -> None:
    assert says in refusal(tmp_path, kind, path, value)
