"""What the cluster file changes in the machines' own files."""

import dataclasses
from pathlib import Path

import pytest

from cli.cluster.fleet.planning import inventory
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.cluster.fleet.planning.plan import Machine
from cli.cluster.fleet.upkeep import config_files
from kybern.bootstrap.bundles import encode_config
from kybern.bootstrap.cluster_file import ClusterFile, Layout, NodeOptions, master_config, node_config
from kybern.config.loading import parse
from kybern.config.models import IngressProxy, MasterConfig, NodeConfig
from kybern.errors import UserError
from kybern.struct import replace
from tests.unit.cli.cluster.fleet.machines import MASTERS, member

LAYOUT = Layout(Path("/etc/kybern"), Path("/var/lib/kybern"))
CLUSTER = ClusterFile("https://old.example.org:6443", MASTERS)
NODE = node_config(CLUSTER, "m1", "10.0.0.1", LAYOUT, NodeOptions())
CONFIGS = {"cluster.yaml": CLUSTER, "master.yaml": master_config(CLUSTER, "m1", LAYOUT), "node.yaml": NODE}
FILES = {name: b"# A comment.\n" + encode_config(config) for name, config in CONFIGS.items()}


def change(wanted, files=FILES, **membership):
    """The change, after which there must be no second one."""

    def of(content):
        found = dataclasses.replace(member(1, **membership), files=content)
        return config_files.change_for(Machine("m1", Host("h", "master"), found), wanted)

    first = of(files)
    assert of(files | first.files).files == {}
    return first


def test_a_new_endpoint_renews_certificates_and_restarts_only_nodes_that_use_it():
    wanted = Inventory(endpoint="https://api.example.org:6443")
    inside = change(wanted)
    assert list(inside.files) == ["cluster.yaml"]
    assert inside.restarts == ()
    assert "certs renew" in inside.commands[0]
    outside = change(wanted, FILES | {"node.yaml": encode_config(replace(NODE, masters=["old.example.org:6444"]))})
    assert parse(outside.files["node.yaml"], NodeConfig, Path()).masters == ["api.example.org:6444"]


def test_oidc_the_audit_log_and_the_proxy_s_ports_are_switched_on_and_off():
    documents = {"authentication": {"kind": "AuthenticationConfiguration"}, "audit_policy": {"kind": "Policy"}}
    on = change(replace(Inventory(proxy_ports={"http_port": 8080}), **documents))
    assert on.restarts == ("master", "node")
    assert parse(on.files["master.yaml"], MasterConfig, Path()).audit is not None
    assert parse(on.files["node.yaml"], NodeConfig, Path()).ingress == IngressProxy(8080)
    assert config_files.restored_fields(on.files) == documents
    assert change(Inventory(), FILES | on.files).files == {}
    off = change(Inventory(authentication=False, audit_policy=False, proxy_ports=False), FILES | on.files)
    assert FILES | off.files == FILES
    assert config_files.restored_fields(on.files | off.files) == dict.fromkeys(documents)


def test_a_master_that_was_restored_by_hand_serves_the_api_at_its_front_address():
    config = parse(change(Inventory(), restore_id="abc").files["master.yaml"], MasterConfig, Path())
    assert config.extra_rest_addresses == ["203.0.113.1"]


@pytest.mark.parametrize("line", ["audit_policy: true", "authentication: {}", "proxy_ports: {http_port: 0}"])
def test_a_wrong_field_is_named(line):
    with pytest.raises(UserError, match=line.partition(":")[0]):
        inventory.parse(line.encode())
