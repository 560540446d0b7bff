"""`join --force`, `init --force` and the other commands that rewrite a host's files keep its configuration."""

from __future__ import annotations

import itertools
import shutil
import stat
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from cli.cluster.host import cleanup
from cli.main import run
from kybern import atomic_file
from kybern.bootstrap.bundles import read_cluster
from kybern.bootstrap.cluster_file import Layout
from kybern.config.agent_files import CLAIM, OF_MEMBERSHIP
from kybern.config.loading import load
from kybern.config.models import CriRuntime, MasterConfig, NodeConfig, StoreConfig, Tls
from kybern.pki import check_files, utc_now
from kybern.struct import replace
from master.usage import saving
from tests.seeds import tiered
from tests.unit.kybern.bootstrap.commands import contents, init

Capture = pytest.CaptureFixture[str]


def rewrite(path: Path, changes: dict[str, str]) -> None:
    text = path.read_text()
    for old, new in changes.items():
        assert old in text
        text = text.replace(old, new, 1)
    path.write_text(text)


def identity(tls: Tls) -> str:
    return check_files(tls.cert, tls.key, tls.ca, utc_now()).name


@dataclass
class Site:
    """A first master, and a host that joins it."""

    master: Path
    host: Path

    def join(self, kind: str, name: str, address: str, *options: str, issuer: Path | None = None) -> int:
        """Join the host with a new bundle."""
        bundle = self.master.parent / "bundle.tar"
        issue = ["certs", kind, name, f"--address={address}", f"--out={bundle}", "--force"]
        assert run([*issue, f"--dir={issuer or self.master}"]) == 0
        return run(["join", kind, f"--bundle={bundle}", f"--dir={self.host}", *options])

    def node(self) -> NodeConfig:
        """The host's `node.yaml`."""
        return load(self.host / "node.yaml", NodeConfig)

    def other_cluster(self) -> Path:
        """The master of another cluster."""
        other = self.master.parent / "other"
        words = ["init", "--name=x1", "--address=192.168.2.11", "--pod-cidr=10.200.0.0/16"]
        assert run([*words, f"--dir={other}", f"--data-dir={other}/data"]) == 0
        return other


@pytest.fixture
def site(tmp_path: Path) -> Site:
    assert init(tmp_path / "m1") == 0
    return Site(tmp_path / "m1", tmp_path / "host")


@pytest.fixture
def node(site: Site) -> Site:
    """The host is the node n1, with settings of its own and the files of an agent that has run."""
    options = ["--cri=unix:///run/x.sock", "--cgroup-parent=/own", "--label=disk=ssd", "--kubelet-dir=/srv/kubelet"]
    assert site.join("node", "n1", "192.168.1.101", *options, f"--data-dir={site.host}/data") == 0
    changes = {
        "max_pods: 110": "# Little memory.\nmax_pods: 50  # measured",
        "static_pods: null": "static_pods: static",
        "event_ttl: 3600.0": "event_ttl: 60",
        "101:10250": "101:10255",
    }
    rewrite(site.host / "node.yaml", changes)
    for name in OF_MEMBERSHIP:
        atomic_file.write(site.host / "data/node" / name, b"[]")
    return site


def test_join_force_replaces_only_a_nodes_certificate(node: Site, capsys: Capture) -> None:
    before = contents(node.host)
    assert node.join("node", "n1", "192.168.1.101", "--force") == 0
    after = contents(node.host)
    assert {name for name in before if after.get(name) != before[name]} == {"pki/node.crt", "pki/node.key"}
    (copies,) = node.host.glob("replaced-*")
    assert contents(copies) == {"node.crt": before["pki/node.crt"], "node.key": before["pki/node.key"]}
    assert stat.S_IMODE(copies.stat().st_mode) == 0o700
    assert f"The previous files are in {copies}" in capsys.readouterr().out
    assert copies in cleanup.config_paths(Layout(node.host, node.host))


def test_a_reset_removes_the_usage_history_of_a_master_without_systemd(tmp_path: Path) -> None:
    (history := tmp_path / "pki" / saving.FILE).parent.mkdir()
    history.touch()
    assert cleanup.config_paths(Layout(tmp_path, tmp_path)) == [history]


def test_joining_makes_a_superseded_machine_eligible_again(node: Site) -> None:
    atomic_file.write(claim := node.node().data_dir / CLAIM, b"{}")
    assert node.join("node", "n1", "192.168.1.101", "--force") == 0
    assert not claim.exists()


def test_join_force_takes_options_and_the_clusters_changes(node: Site, capsys: Capture) -> None:
    before = node.node()
    rewrite(node.master / "cluster.yaml", {"m3: 192.168.1.13": "m4: 192.168.1.14", "lease: 5.0": "lease: 7.0"})
    assert node.join("node", "n1", "192.168.1.102", "--force", "--label=rack=2", "--cgroup-parent=") == 0
    assert node.node() == replace(
        before,
        address="192.168.1.102",
        agent_address="192.168.1.102:10255",
        masters=[f"192.168.1.{n}:6444" for n in (11, 12, 14)],
        labels={"disk": "ssd", "rack": "2"},
        runtime=CriRuntime("unix:///run/x.sock"),
        cluster=replace(before.cluster, leader_lease=7.0),
    )
    assert "# Little memory.\nmax_pods: 50  # measured\n" in (node.host / "node.yaml").read_text()
    assert 'node.yaml: address is "192.168.1.102" (was "192.168.1.101")' in capsys.readouterr().out


def test_another_cluster_gets_the_hosts_settings_and_nothing_of_the_old_one(node: Site) -> None:
    before, other = node.node(), node.other_cluster()
    assert node.join("node", "n1", "192.168.1.101", "--force", issuer=other) == 0
    assert node.node() == replace(before, masters=["192.168.2.11:6444"], cluster=read_cluster(other).cluster)
    assert list(before.data_dir.iterdir()) == []


def test_another_name_drops_the_agents_files(node: Site) -> None:
    assert node.join("node", "n2", "192.168.1.101", "--force") == 0
    assert (identity(node.node().tls), node.node().max_pods) == ("system:node:n2", 50)
    assert list(node.node().data_dir.iterdir()) == []


@pytest.mark.parametrize("another_cluster", tiered([True, False]))
def test_the_same_command_repairs_a_crash_at_any_step(
    node: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, another_cluster: bool
) -> None:
    issuer = node.other_cluster() if another_cluster else node.master
    rewrite(issuer / "cluster.yaml", {"lease: 5.0": "lease: 7.0"})
    shutil.copytree(node.host, tmp_path / "start")
    assert node.join("node", "n1", "192.168.1.102", "--force", issuer=issuer) == 0
    command = ["join", "node", f"--bundle={tmp_path}/bundle.tar", f"--dir={node.host}", "--force"]

    def files() -> dict[str, bytes]:
        return {name: data for name, data in contents(node.host).items() if not name.startswith("replaced-")}

    def failing_at(step: int) -> Callable[[Path, Path], Path]:
        steps, rename = itertools.count(), Path.replace

        def replace_or_fail(path: Path, target: Path) -> Path:
            if next(steps) == step:
                raise OSError(5, "Input/output error")
            return rename(path, target)

        return replace_or_fail

    expected = files()
    for step in itertools.count():
        shutil.rmtree(node.host)
        shutil.copytree(tmp_path / "start", node.host)
        with monkeypatch.context() as patch:
            patch.setattr(Path, "replace", failing_at(step))
            if run(command) == 0:
                break
        assert run(command) == 0
        assert files() == expected, step
    assert step >= 8


@pytest.mark.parametrize(
    ("addition", "says"),
    [
        (b"max_pods: 7\n", "max_pods is set twice"),
        (b"max_pod: 7\n", "unknown field `max_pod`"),
        (b"\tnetwork: true\n", "indent with spaces"),
        (b"# B\xfcro\n", "not a text in UTF-8"),
    ],
)
def test_a_broken_file_is_named_and_not_replaced(node: Site, capsys: Capture, addition: bytes, says: str) -> None:
    path = node.host / "node.yaml"
    path.write_bytes(path.read_bytes() + addition)
    before = contents(node.host)
    assert node.join("node", "n1", "192.168.1.101", "--force") == 1
    error = capsys.readouterr().err
    assert all(words in error for words in (str(path), says, "move it away"))
    assert contents(node.host) == before


def test_an_alias_keeps_its_value_and_the_loss_of_comments_is_reported(node: Site, capsys: Capture) -> None:
    rewrite(node.host / "node.yaml", {"address: 192": "address: &own 192", "disk: ssd": "address: *own"})
    assert node.join("node", "n1", "192.168.1.102", "--force") == 0
    assert (node.node().labels, node.node().max_pods) == ({"address": "192.168.1.101"}, 50)
    assert "its comments are only in the copy" in capsys.readouterr().out


def test_a_linked_file_stays_a_link(node: Site, tmp_path: Path) -> None:
    link = node.host / "node.yaml"
    link.symlink_to(link.rename(tmp_path / "managed.yaml"))
    assert node.join("node", "n1", "192.168.1.102", "--force") == 0
    assert (link.is_symlink(), node.node().address) == (True, "192.168.1.102")


@pytest.mark.parametrize("lost", ["pki/ca.crt", "cluster.yaml"])
def test_a_damaged_file_of_the_cluster_costs_no_setting(node: Site, lost: str) -> None:
    before = node.node()
    (node.host / lost).write_text("{")
    assert node.join("node", "n1", "192.168.1.101", "--force") == 0
    assert (node.node(), identity(before.tls)) == (before, "system:node:n1")
    assert read_cluster(node.host) == read_cluster(node.master)


@pytest.fixture
def master(site: Site) -> Site:
    """The host is the master m2 and a node, with settings of its own."""
    assert site.join("master", "m2", "192.168.1.12", "--node", f"--data-dir={site.host}/data") == 0
    rewrite(site.host / "store.yaml", {"backup_keep: 12": "backup_keep: 3  # small disk"})
    rewrite(site.host / "master.yaml", {"rest_address: 192.168.1.12": "# All links.\nrest_address: 0.0.0.0"})
    rewrite(site.host / "node.yaml", {"max_pods: 110": "max_pods: 50"})
    return site


def test_join_force_moves_a_master_and_its_node_with_their_settings(master: Site) -> None:
    before = load(master.host / "master.yaml", MasterConfig)
    assert master.join("master", "m2", "192.168.1.22", "--force") == 0
    store, config = load(master.host / "store.yaml", StoreConfig), load(master.host / "master.yaml", MasterConfig)
    assert (store.peer_address, store.backup_keep) == ("192.168.1.22:2380", 3)
    assert store.data_dir == master.host / "data/store"
    assert config == replace(
        before,
        grpc_address="192.168.1.22:6444",
        join_address="192.168.1.22:6445",
        store=[f"192.168.1.{n}:2379" for n in (22, 11, 13)],
    )
    assert (master.node().address, master.node().max_pods) == ("192.168.1.22", 50)
    assert "# small disk" in (master.host / "store.yaml").read_text()


def test_a_master_takes_no_keys_into_another_cluster(master: Site, capsys: Capture) -> None:
    other = master.other_cluster()
    atomic_file.write(master.host / "data/store/identity.json", b"{}")
    assert master.join("node", "m2", "192.168.2.12", "--force", issuer=other) == 1
    assert master.join("master", "m2", "192.168.2.12", "--force", issuer=other) == 0
    config = load(master.host / "master.yaml", MasterConfig)
    assert config.cluster == read_cluster(other).cluster
    assert (master.host / "pki/encryption.key").read_bytes() == (other / "pki/encryption.key").read_bytes()
    assert "data/store has another cluster's data" in capsys.readouterr().out
    assert len(list(master.host.glob("replaced-*/encryption.key"))) == 1
    assert "192.168.1." not in "".join(path.read_text() for path in master.host.glob("*.yaml"))
    assert identity(master.node().tls) == "system:node:m2"


def test_init_force_makes_new_cas_and_keeps_what_the_stores_data_needs(tmp_path: Path) -> None:
    words = ["init", "--name=m1", "--address=192.168.1.11", f"--dir={tmp_path}"]
    options = ["--cluster-name=shop", "--pod-cidr=10.200.0.0/16", "--rest-port=443", f"--data-dir={tmp_path}/data"]
    assert run([*words, *options, "--node"]) == 0
    before, config = contents(tmp_path), load(tmp_path / "master.yaml", MasterConfig)
    assert run([*words, "--force", "--set=event_ttl=60"]) == 0
    assert load(tmp_path / "master.yaml", MasterConfig) == replace(
        config, cluster=replace(config.cluster, event_ttl=60)
    )
    assert all((tmp_path / name).read_bytes() == before[name] for name in ("store.yaml", "pki/encryption.key"))
    assert next(tmp_path.glob("replaced-*/ca.key")).read_bytes() == before["pki/ca.key"]
    assert identity(load(tmp_path / "node.yaml", NodeConfig).tls) == "system:node:m1"


def test_other_commands_keep_comments_and_the_kubeconfigs_additions(site: Site) -> None:
    files = [site.master / name for name in ("cluster.yaml", "store.yaml", "master.yaml")]
    for path in files:
        path.write_text("# Ours.\n" + path.read_text())
    path = site.master / "admin.kubeconfig"
    kubeconfig = yaml.safe_load(path.read_text())
    context = {"name": "shop", "context": {"cluster": "kybern-m2", "user": "kubernetes-admin", "namespace": "shop"}}
    path.write_text(
        yaml.safe_dump(kubeconfig | {"contexts": [*kubeconfig["contexts"], context], "current-context": "shop"})
    )
    for words in (
        ["master", "remove", "m3", "--files-only"],
        ["certs", "master", "m4", "--address=192.168.1.14", f"--out={site.host}.tar"],
        ["certs", "renew"],
    ):
        assert run([*words, f"--dir={site.master}"]) == 0
    assert all(file.read_text().startswith("# Ours.\n") for file in files)
    renewed = yaml.safe_load(path.read_text())
    assert context in renewed["contexts"]
    assert renewed["current-context"] == "shop"
    assert [entry["name"] for entry in renewed["clusters"]] == ["kybern", "kybern-m1", "kybern-m2", "kybern-m4"]
    assert renewed["users"] != kubeconfig["users"]
