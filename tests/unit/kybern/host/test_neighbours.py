"""A node keeps away from the port and the address ranges of the host's own containers, or says that it does not."""

import sys
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from cli.cluster.host import single_machine
from kybern.bootstrap import settings_editor
from kybern.bootstrap.bundles import encode_config
from kybern.bootstrap.cluster_file import ClusterFile, Layout, NodeOptions, node_config, parse_settings
from kybern.config import settings
from kybern.config.models import Cluster
from kybern.errors import UserError
from kybern.host import installer, neighbours
from kybern.host.installer import HostFacts, preflight_checks
from kybern.host.neighbours import Claimed

LAYOUT = Layout(Path("/etc/kybern"), Path("/var/lib/kybern"))
TAKEN = {"10.96.5.0/24": "br-0123456789ab"}


def new_cluster(monkeypatch, *given, swarm=False, networks=None):
    monkeypatch.setattr(single_machine, "uses_units", lambda _: True)
    monkeypatch.setattr(installer, "in_swarm", lambda: swarm)
    monkeypatch.setattr(neighbours, "docker_networks", lambda: networks or {})
    return single_machine.adapt_to_docker(LAYOUT, parse_settings(given), given, print)


@pytest.mark.parametrize(
    ("swarm", "given", "port"), [(False, [], 4789), (True, [], 4790), (True, ["vxlan_port=4789"], 4789)]
)
def test_a_new_cluster_leaves_a_swarm_its_port(monkeypatch, swarm, given, port):
    assert new_cluster(monkeypatch, *given, swarm=swarm).vxlan_port == port


def test_a_new_cluster_does_not_take_the_range_of_a_docker_network(monkeypatch):
    with pytest.raises(UserError, match=r"10\.96\.5\.0/24 .* overlaps the cluster's range 10\.96\.0\.0/16"):
        new_cluster(monkeypatch, networks=TAKEN)
    assert new_cluster(monkeypatch, networks={"172.18.0.0/16": "br-0123456789ab"})


@pytest.mark.parametrize(("claimed", "notes"), [(Claimed(), 2), (Claimed(4790, service_cidr="10.97.0.0/16"), 0)])
def test_a_node_that_joins_is_told_what_its_cluster_takes(claimed, notes):
    host = HostFacts(runtime="containerd", member=True, docker_in_swarm=True, docker_networks=TAKEN, claimed=claimed)
    assert len(preflight_checks(host, node=True)) == notes


@pytest.mark.parametrize("cluster", [Cluster(), Cluster(vxlan_port=4790, pod_cidr="10.1.0.0/16")])
def test_the_claims_are_read_from_a_nodes_file(cluster):
    file = ClusterFile("https://192.168.1.11:6443", {"m1": "192.168.1.11"}, cluster)
    text = encode_config(node_config(file, "n1", "192.168.1.101", LAYOUT, NodeOptions())).decode()
    assert neighbours.claimed_by(text) == Claimed(cluster.vxlan_port, cluster.pod_cidr, cluster.service_cidr)
    assert neighbours.claimed_by("") == Claimed(Cluster().vxlan_port, Cluster().pod_cidr, Cluster().service_cidr)


def test_a_changed_port_is_read_from_the_settings_that_the_agent_has_saved(tmp_path):
    file = ClusterFile("https://192.168.1.11:6443", {"m1": "192.168.1.11"}, Cluster())
    node = node_config(file, "n1", "192.168.1.101", Layout(tmp_path, tmp_path), NodeOptions())
    node.data_dir.mkdir()
    (node.data_dir / settings.KEY).write_text(settings_editor.dump({"vxlan_port": 4790}))
    assert neighbours.claimed_by(encode_config(node).decode()).vxlan_port == 4790


def test_only_dockers_bridges_count(tmp_path):
    def row(link, network, mask):
        destination, bits = (int.from_bytes(IPv4Address(text).packed, sys.byteorder) for text in (network, mask))
        return f"{link}\t{destination:08X}\t00000000\t0001\t0\t0\t0\t{bits:08X}\t0\t0\t0  \n"

    rows = [row(link, "10.96.5.0", "255.255.255.0") for link in ("br-0123456789ab", "kyb0", "eth0")]
    (tmp_path / "route").write_text("".join(["Iface\tDestination\n", *rows]))
    assert neighbours.docker_networks(tmp_path / "route") == TAKEN
