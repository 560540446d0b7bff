"""Configuration files as people edit and save them."""

import pytest

from kybern.bootstrap.cluster_file import ClusterFile, Layout, NodeOptions, master_config, node_config, store_config
from kybern.config.loading import dump, load
from kybern.config.models import MasterConfig, NodeConfig, StoreConfig
from kybern.daemon import StartupError
from master.apiserver.audit import read_policy
from master.simulation import scenario

CLUSTER = ClusterFile("https://192.0.2.1:6443", {"m1": "192.0.2.1"})


@pytest.fixture
def node(tmp_path):
    return node_config(CLUSTER, "n1", "192.0.2.2", Layout(tmp_path, tmp_path), NodeOptions())


def read(tmp_path, data, kind=NodeConfig):
    path = tmp_path / "file.yaml"
    path.write_bytes(data if isinstance(data, bytes) else data.encode())
    return load(path, kind)


@pytest.mark.parametrize(
    "save",
    [
        lambda text: text.encode("utf-8-sig"),
        lambda text: text.encode("utf-16"),
        lambda text: text.replace("\n", "\r\n"),
        lambda text: f"---\n{text}---\n",
        lambda text: f"{text}max_pods: 110\n",
    ],
)
def test_a_file_as_editors_save_it_reads_like_the_clean_one(tmp_path, node, save):
    assert read(tmp_path, save(dump(node))) == node


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        (lambda text: "ingress: {}\n" + text, r"ingress is set twice, in lines 1 and \d+"),
        (lambda text: text + "cluster:\n  name: other\n", "cluster is set twice"),
        (lambda text: text.replace("cluster:\n", "cluster:\n  domain: x\n"), r"cluster\.domain is set twice"),
        (lambda text: text + "---\nmax_pods: 3\n", "a second document begins"),
        (lambda text: text.replace("  name: kybern", "\tname: kybern"), "not tabs"),
        (lambda text: ("# é\n" + text).encode("latin-1"), "not a text in UTF-8"),
        (
            lambda text: text.replace("ingress: null", "ingress: {http_port: 443}"),
            "http_port and .*https_port are both",
        ),
        (lambda text: text.replace("ingress: null", "ingress: {http_port: 10250}"), "agent_address and ingress"),
        (lambda text: text.replace("static_pods: null", "static_pods: ''"), "must not be empty.*static_pods"),
        (lambda text: text.replace("static_pods: null", "static_pods: ~/pods"), "not expanded.*static_pods"),
        (lambda text: text.replace("static_pods: null", "static_pods: 5"), "Expected a path.*static_pods"),
        (lambda text: text.replace("/var/lib/kybern/volumes", "volumes"), "volumes_dir.*not an absolute path"),
        (lambda text: text.replace("grace_period: 8.0", "grace_period: .inf"), "node_grace_period"),
        (lambda text: text + "allowed_unsafe_sysctls: ['vm.*']\n", "allowed_unsafe_sysctls"),
    ],
)
def test_malformed_yaml_is_refused_with_its_cause(tmp_path, node, edit, message):
    with pytest.raises(StartupError, match=message):
        read(tmp_path, edit(dump(node)))


def test_two_listeners_need_two_ports(tmp_path):
    layout = Layout(tmp_path, tmp_path)
    master, store = master_config(CLUSTER, "m1", layout), store_config(CLUSTER, "m1", layout)
    with pytest.raises(StartupError, match="grpc_address and join_address are both"):
        read(tmp_path, dump(master).replace(":6445", ":6444"), MasterConfig)
    with pytest.raises(StartupError, match="client_address and metrics_address are both"):
        read(
            tmp_path,
            dump(store).replace("metrics_address: ''", f"metrics_address: {store.client_address}"),
            StoreConfig,
        )


def test_duplicate_keys_are_refused_in_audit_policies_and_scenarios(tmp_path):
    path = tmp_path / "file.yaml"
    path.write_text("rules:\n- level: Metadata\n  level: None\n")
    with pytest.raises(StartupError, match=r"rules\[0\]\.level is set twice"):
        read_policy(path)
    path.write_text("nodes: [{count: 1}]\nnodes: [{count: 2}]\n")
    with pytest.raises(scenario.ScenarioError, match="nodes is set twice"):
        scenario.read(path)


def test_a_field_that_released_daemons_do_not_know_is_written_only_when_set(tmp_path, node):
    assert "allowed_unsafe_sysctls" not in dump(node)
    changed = read(tmp_path, dump(node) + "allowed_unsafe_sysctls: [net.core.*]\n")
    assert changed.allowed_unsafe_sysctls == ["net.core.*"]
    assert read(tmp_path, dump(changed)) == changed
