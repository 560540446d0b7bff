"""kybern init, certs and join, as commands."""

from __future__ import annotations

import base64
import io
import stat
import tarfile
from pathlib import Path

import pytest
import yaml

from cli.main import run
from kybern.bootstrap import bundles, membership
from kybern.client.encrypted import MasterKeyring
from kybern.config.loading import dump, load
from kybern.config.models import DockerRuntime, MasterConfig, NodeConfig, SchedulerConfig, SchedulerProfile, StoreConfig
from kybern.errors import UserError
from kybern.pki import check_files, identity_of_pem, load_certificates, utc_now
from kybern.struct import replace
from tests.unit.kybern.bootstrap.commands import changed, contents, init


@pytest.fixture
def first(tmp_path: Path) -> Path:
    """The configuration folder of a first master."""
    folder = tmp_path / "m1"
    assert init(folder) == 0
    return folder


def test_init_writes_what_the_daemons_read(first: Path) -> None:
    store, master = load(first / "store.yaml", StoreConfig), load(first / "master.yaml", MasterConfig)
    assert store.name == master.name == "m1"
    for tls in (store.tls, master.tls, master.store_tls, master.client_tls):
        check_files(tls.cert, tls.key, tls.ca, utc_now())


def test_keys_are_in_the_form_that_every_client_library_reads(first: Path) -> None:
    user = yaml.safe_load((first / "admin.kubeconfig").read_text())["users"][0]["user"]
    keys = {path.name: path.read_bytes() for path in first.glob("pki/*.key")}
    keys["kubeconfig"] = base64.b64decode(user["client-key-data"])
    assert {name for name, key in keys.items() if not key.startswith(b"-----BEGIN EC PRIVATE KEY-----")} == {
        "encryption.key"
    }


def test_identities_are_the_documented_ones(first: Path) -> None:
    def who(name: str, ca: str) -> tuple[str, tuple[str, ...]]:
        pki = first / "pki"
        identity = check_files(pki / f"{name}.crt", pki / f"{name}.key", pki / f"{ca}.crt", utc_now())
        return identity.name, identity.groups

    assert who("admin", "ca") == ("kubernetes-admin", ("system:masters",))
    assert who("master-client", "ca") == ("system:kybern:master:m1", ("kybern:masters",))
    assert who("store", "store-ca") == ("m1", ("kybern:store",))
    assert who("store-client", "store-ca") == ("m1", ("kybern:masters",))
    assert who("master", "ca")[1] == ()


def test_private_files_are_readable_by_their_owner_alone(first: Path) -> None:
    private = [*first.glob("pki/*.key"), first / "admin.kubeconfig"]
    assert len(private) == 10
    for path in private:
        assert stat.S_IMODE(path.stat().st_mode) == 0o600, path
    assert stat.S_IMODE((first / "pki").stat().st_mode) == 0o700


def test_nothing_is_overwritten_without_force(first: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = (first / "pki" / "ca.crt").read_bytes()
    (first / "admin.kubeconfig").unlink()
    assert init(first) == 1
    assert "nothing was written" in capsys.readouterr().err
    assert (first / "pki" / "ca.crt").read_bytes() == before
    assert not (first / "admin.kubeconfig").exists()
    assert init(first, "--force") == 0
    assert (first / "pki" / "ca.crt").read_bytes() != before


def test_a_further_master_joins_with_its_bundle(first: Path, tmp_path: Path) -> None:
    bundle, second = tmp_path / "m2.tar", tmp_path / "m2"
    issue = ["certs", "master", "m2", "--out", str(bundle), "--dir", str(first)]
    assert run([*issue, "--no-authority"]) == 0
    assert stat.S_IMODE(bundle.stat().st_mode) == 0o600
    assert run(["join", "master", "--bundle", str(bundle), "--dir", str(second)]) == 0
    ours, theirs = load(second / "master.yaml", MasterConfig), load(first / "master.yaml", MasterConfig)
    assert (ours.name, ours.rest_address) == ("m2", "192.168.1.12:6443")
    assert ours.cluster == theirs.cluster
    # Tokens that one master signs are good on all of them.
    assert ours.service_account_key.read_bytes() == theirs.service_account_key.read_bytes()
    assert not (second / "pki" / "ca.key").exists()
    assert run(["certs", "node", "n1", "--address", "192.168.1.101", "--out", "x", "--dir", str(second)]) == 1


@pytest.mark.parametrize("option", [[], ["--authority"]])
def test_every_master_can_issue_certificates(first: Path, tmp_path: Path, option: list[str]) -> None:
    bundle, second = tmp_path / "m2.tar", tmp_path / "m2"
    assert run(["certs", "master", "m2", "--out", str(bundle), "--dir", str(first), *option]) == 0
    assert run(["join", "master", "--bundle", str(bundle), "--dir", str(second)]) == 0
    node = ["certs", "node", "n1", "--address", "192.168.1.101", "--out", str(tmp_path / "n1.tar")]
    assert run([*node, "--dir", str(second)]) == 0
    assert "server: https://192.168.1.12:6443" in (second / "admin.kubeconfig").read_text()


def test_encryption_keys_come_with_a_master_bundle(first: Path, tmp_path: Path) -> None:
    assert MasterKeyring(load(first / "master.yaml", MasterConfig).encryption).encrypts_secrets
    bundle, second = tmp_path / "m2.tar", tmp_path / "m2"
    assert run(["certs", "master", "m2", "--out", str(bundle), "--dir", str(first)]) == 0
    assert run(["join", "master", "--bundle", str(bundle), "--dir", str(second)]) == 0
    configured = load(second / "master.yaml", MasterConfig).encryption
    assert configured == second / "pki" / "encryption.key"
    assert configured.read_bytes() == (first / "pki" / "encryption.key").read_bytes()
    assert stat.S_IMODE(configured.stat().st_mode) == 0o600


def enable_plugin(folder: Path, source: str) -> SchedulerConfig:
    scheduler = SchedulerConfig([SchedulerProfile(enabled=[f"rules.licences:{source}"])])
    config = replace(load(folder / "master.yaml", MasterConfig), scheduler=scheduler)
    (folder / "master.yaml").write_text(dump(config))
    (folder / "plugins/rules").mkdir(parents=True, exist_ok=True)
    (folder / "plugins/rules/licences.py").write_text(source)
    return scheduler


def test_a_master_joins_with_the_scheduler_and_its_plugins_and_then_keeps_its_own(first: Path, tmp_path: Path) -> None:
    scheduler, bundle, second = enable_plugin(first, "First"), tmp_path / "m2.tar", tmp_path / "m2"
    # A reset leaves such a file behind, and it must not stand in the way.
    (plugin := second / "plugins/rules/licences.py").parent.mkdir(parents=True)
    plugin.write_text("Earlier")
    assert run(["certs", "master", "m2", "--out", str(bundle), "--dir", str(first)]) == 0
    join = ["join", "master", "--bundle", str(bundle), "--dir", str(second)]
    assert run(join) == 0
    assert (load(second / "master.yaml", MasterConfig).scheduler, plugin.read_text()) == (scheduler, "First")
    own = enable_plugin(second, "Second")
    for command in ([*join, "--force"], ["certs", "renew", "--bundle", str(bundle), "--dir", str(second)]):
        assert run(command) == 0
        assert (load(second / "master.yaml", MasterConfig).scheduler, plugin.read_text()) == (own, "Second")
        assert not (second / "scheduler.yaml").exists()


@pytest.mark.parametrize(
    ("kind", "name"), [("master", "plugins/../evil.py"), ("master", "plugins/run.sh"), ("node", "plugins/rule.py")]
)
def test_only_a_masters_bundle_has_plugins_and_only_in_their_folder(first: Path, kind: str, name: str) -> None:
    (bundle := first / "bundle.tar").write_bytes(membership.master_bundle(first, "m2", utc_now()))
    manifest, files = bundles.unpack(bundle)
    bundle.write_bytes(bundles.pack(replace(manifest, kind=kind), files | {name: b""}))
    with pytest.raises(UserError, match="which no bundle has"):
        bundles.unpack(bundle)


def test_a_node_joins_with_its_bundle(first: Path, tmp_path: Path) -> None:
    bundle, folder = tmp_path / "n1.tar", tmp_path / "n1"
    assert run(["certs", "node", "n1", "--address", "192.168.1.101", "--out", str(bundle), "--dir", str(first)]) == 0
    options = ["--label", "disk=ssd", "--reserve", "memory=200Mi", "--docker", "unix:///run/x.sock"]
    options += ["--data-dir", str(folder / "data")]
    assert run(["join", "node", "--bundle", str(bundle), "--dir", str(folder), *options]) == 0
    config = load(folder / "node.yaml", NodeConfig)
    identity = check_files(config.tls.cert, config.tls.key, config.tls.ca, utc_now())
    assert (identity.name, identity.groups) == ("system:node:n1", ("system:nodes",))
    assert config.runtime == DockerRuntime(endpoint="unix:///run/x.sock")
    assert (config.labels, config.reserved) == ({"disk": "ssd"}, {"memory": "200Mi"})
    # A node holds nothing that opens the store or issues certificates.
    assert {p.name for p in folder.glob("pki/*")} == {"ca.crt", "node.crt", "node.key"}


def test_a_master_can_be_a_node_too(first: Path, tmp_path: Path) -> None:
    bundle = tmp_path / "m1.tar"
    assert run(["certs", "node", "m1", "--address", "192.168.1.11", "--out", str(bundle), "--dir", str(first)]) == 0
    assert run(["join", "node", "--bundle", str(bundle), "--dir", str(first), "--data-dir", str(first / "data")]) == 0
    assert load(first / "node.yaml", NodeConfig).name == "m1"
    assert load(first / "master.yaml", MasterConfig).name == "m1"


def test_a_node_bundle_of_another_cluster_is_refused(first: Path, tmp_path: Path) -> None:
    other, bundle = tmp_path / "other", tmp_path / "n1.tar"
    assert init(other) == 0
    assert run(["certs", "node", "n1", "--address", "192.168.1.101", "--out", str(bundle), "--dir", str(other)]) == 0
    assert run(["join", "node", "--bundle", str(bundle), "--dir", str(first)]) == 1
    assert not (first / "node.yaml").exists()


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["certs", "master", "m9", "--out", "m9.tar"], "no master m9"),
        (["certs", "master", "m9", "--address", "m9", "--out", "m9.tar"], "--address: 'm9'"),
        (["certs", "master", "m9", "--address", "192.168.1.19", "--out", "absent/m9.tar"], "there is no folder absent"),
        (["certs", "node", "N1", "--address", "192.168.1.101", "--out", "n1.tar"], "not a name"),
        (["certs", "node", "n1", "--address", "10.96.0.7", "--out", "n1.tar"], "range of the services"),
        # A certificate's name has 64 characters, and says before it what the host is.
        (["certs", "node", "n" * 53, "--address", "192.168.1.101", "--out", "n1.tar"], "room for 52"),
        (["certs", "master", "m" * 44, "--address", "192.168.1.19", "--out", "m9.tar"], "room for 43"),
        (["join", "node", "--bundle", "absent.tar"], "absent.tar"),
    ],
)
def test_errors_name_what_is_wrong(
    first: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, words: list[str], says: str
) -> None:
    monkeypatch.chdir(first.parent)
    before = (first / "cluster.yaml").read_bytes()
    assert run([*words, "--dir", str(first)]) == 1
    assert (first / "cluster.yaml").read_bytes() == before
    assert not (first.parent / "absent").exists()
    error = capsys.readouterr().err
    assert error.startswith("kybern: ")
    assert says in error
    assert list(first.parent.glob("*.tar")) == []


def test_the_longest_names_fit_into_certificates(first: Path, tmp_path: Path) -> None:
    address, out = ["--address", "192.168.1.101"], ["--out", str(tmp_path / "x.tar"), "--force", "--dir", str(first)]
    assert run(["certs", "node", "n" * 52, *address, *out]) == 0
    assert run(["certs", "master", "m" * 43, *address, *out]) == 0


def test_the_wrong_kind_of_bundle_is_explained(first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    bundle = tmp_path / "n1.tar"
    assert run(["certs", "node", "n1", "--address", "192.168.1.101", "--out", str(bundle), "--dir", str(first)]) == 0
    assert run(["join", "master", "--bundle", str(bundle), "--dir", str(tmp_path / "x")]) == 1
    assert f"kybern join node --bundle {bundle}" in capsys.readouterr().err
    assert not (tmp_path / "x").exists()


@pytest.mark.parametrize("name", ["../escape.key", "/abs.key", "pki/../../x.key", "pki/.hidden.key", "master.yaml"])
def test_path_traversal_in_a_bundle_is_refused(first: Path, tmp_path: Path, name: str) -> None:
    bundle = tmp_path / "n1.tar"
    assert run(["certs", "node", "n1", "--address", "192.168.1.101", "--out", str(bundle), "--dir", str(first)]) == 0
    with tarfile.open(bundle, "a") as archive:
        entry = tarfile.TarInfo(name)
        entry.size = 1
        archive.addfile(entry, io.BytesIO(b"x"))
    assert run(["join", "node", "--bundle", str(bundle), "--dir", str(tmp_path / "n1")]) == 1
    assert not (tmp_path / "n1").exists()


def test_an_invalid_bundle_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "x.tar").write_bytes(b"no tar at all")
    assert run(["join", "node", "--bundle", str(tmp_path / "x.tar"), "--dir", str(tmp_path / "n1")]) == 1
    assert "not a bundle" in capsys.readouterr().err


def test_the_first_master_is_a_member_without_being_named_twice(tmp_path: Path) -> None:
    where = ["--dir", str(tmp_path / "e"), "--data-dir", str(tmp_path / "d")]
    assert run(["init", "--name", "a", "--address", "192.168.1.1", *where]) == 0
    assert yaml.safe_load((tmp_path / "e" / "cluster.yaml").read_text())["members"] == {"a": "192.168.1.1"}
    both = ["--name", "a", "--address", "192.168.1.1", "--member", "b=192.168.1.2"]
    assert run(["init", *both, *where, "--force"]) == 0
    assert list(yaml.safe_load((tmp_path / "e" / "cluster.yaml").read_text())["members"]) == ["a", "b"]
    wrong = ["--name", "a", "--address", "192.168.1.1", "--member", "a=192.168.1.2"]
    assert run(["init", *wrong, "--dir", str(tmp_path / "f")]) == 1


def test_wrong_usage_is_2_and_help_is_0(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["init"]) == 2
    assert run(["init", "--help"]) == 0
    assert "--member" in capsys.readouterr().out
    assert run(["store", "snapshot", "restore", "--help"]) == 0
    # A docstring's lines are no lines of the help.
    assert "Members of the old group, and\n" not in "\n".join(map(str.rstrip, capsys.readouterr().out.splitlines()))


def test_first_master_that_is_also_a_node_renews_its_certificates(first: Path, tmp_path: Path) -> None:
    bundle, where = tmp_path / "n1.tar", ["--dir", str(first)]
    assert run(["certs", "node", "m1", "--address", "192.168.1.11", "--out", str(bundle), *where]) == 0
    assert run(["join", "node", "--bundle", str(bundle), *where, "--data-dir", str(first / "data")]) == 0
    before = contents(first)
    assert run(["certs", "renew", *where]) == 0
    pairs = [
        f"pki/{n}.{e}"
        for n in ("admin", "master", "master-client", "node", "store", "store-client")
        for e in ("crt", "key")
    ]
    assert changed(first, before) == sorted([*pairs, "admin.kubeconfig"])
    store, master = load(first / "store.yaml", StoreConfig), load(first / "master.yaml", MasterConfig)
    node = load(first / "node.yaml", NodeConfig)
    for tls in (store.tls, master.tls, master.store_tls, master.client_tls, node.tls):
        was = identity_of_pem(before[str(tls.cert.relative_to(first))])
        assert check_files(tls.cert, tls.key, tls.ca, utc_now()) == was
    kubeconfig = yaml.safe_load((first / "admin.kubeconfig").read_text())
    data = kubeconfig["users"][0]["user"]["client-certificate-data"]
    assert base64.b64decode(data) == (first / "pki/admin.crt").read_bytes()


@pytest.mark.parametrize("kind", ["master", "node"])
def test_another_host_renews_from_a_bundle_that_is_issued_anew(first: Path, tmp_path: Path, kind: str) -> None:
    bundle, other = tmp_path / "x.tar", tmp_path / "x"
    issue = ["certs", kind, "m2", "--out", str(bundle), "--dir", str(first)]
    issue += ["--address", "192.168.1.12"] if kind == "node" else []
    assert run(issue) == 0
    where = ["--bundle", str(bundle), "--dir", str(other)]
    assert run(["join", kind, *where, "--data-dir", str(other / "data")]) == 0
    before = contents(other)
    assert run([*issue, "--force"]) == 0
    assert run(["certs", "renew", *where]) == 0
    names = ("master", "master-client", "store", "store-client") if kind == "master" else ("node",)
    assert changed(other, before) == sorted(f"pki/{n}.{e}" for n in names for e in ("crt", "key"))


def test_renewal_refuses_the_bundle_of_another_host(
    first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    stranger, bundle = tmp_path / "stranger", tmp_path / "x.tar"
    assert init(stranger) == 0
    assert run(["certs", "master", "m2", "--out", str(bundle), "--dir", str(first)]) == 0
    before = contents(first)

    def refused(*words: str) -> None:
        capsys.readouterr()
        assert run(["certs", "renew", "--bundle", str(bundle), "--dir", str(first)]) == 1
        message = capsys.readouterr().err
        assert all(word in message for word in words), message
        assert contents(first) == before

    refused("was issued for the master m2", "this host is the master m1")
    assert (
        run(["certs", "node", "n1", "--address", "192.168.1.9", "--out", str(bundle), "--dir", str(first), "--force"])
        == 0
    )
    refused("was issued for the node n1", "this host is no node")
    assert run(["certs", "master", "m1", "--out", str(bundle), "--dir", str(stranger), "--force"]) == 0
    refused("is not that of whoever issued these certificates", "kybern join --force")
    (first / "pki/ca.key").unlink()
    before = contents(first)
    assert run(["certs", "master", "m2", "--out", str(bundle), "--dir", str(first), "--force"]) == 1
    assert "cannot issue certificates" in capsys.readouterr().err
    assert contents(first) == before


def test_a_further_master_becomes_a_part_of_the_cluster(
    first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    bundle, other = tmp_path / "m4.tar", tmp_path / "m4"
    issue = ["certs", "master", "m4", "--out", str(bundle), "--dir", str(first)]
    before = contents(first)
    for words, message in (
        ([], "the cluster has no master m4; it has m1, m2, m3"),
        (["--address", "192.168.1.13"], "two members have the same address"),
        (["--address", "10.96.0.9"], "lies in the range of the services"),
        (["--address", "m4.example"], "is not an IPv4 address"),
    ):
        assert run([*issue, *words]) == 1
        assert message in capsys.readouterr().err
        assert contents(first) == before
    bundle.write_text("")
    assert run([*issue, "--address", "192.168.1.14"]) == 1
    assert contents(first) == before
    assert run([*issue, "--address", "192.168.1.14", "--force"]) == 0
    assert changed(first, before) == ["admin.kubeconfig", "cluster.yaml"]
    assert run(["join", "master", "--bundle", str(bundle), "--dir", str(other), "--data-dir", str(other / "d")]) == 0
    assert "kybern store join" in capsys.readouterr().out
    store, master = load(other / "store.yaml", StoreConfig), load(other / "master.yaml", MasterConfig)
    assert store.members["m4"] == store.peer_address == "192.168.1.14:2380"
    assert set(store.members) == {"m1", "m2", "m3", "m4"}
    assert master.store == [f"192.168.1.{n}:2379" for n in (14, 11, 12, 13)]
    # Once its member has begun, the host's own does too: with its disk lost it must not found a group without asking.
    begun = load(first / "store.yaml", StoreConfig).data_dir
    begun.mkdir(parents=True)
    (begun / "identity.json").touch()
    before = contents(first)
    assert run([*issue, "--address", "192.168.1.15", "--force"]) == 0
    assert changed(first, before) == ["admin.kubeconfig", "cluster.yaml", "store.yaml"]
    store = load(first / "store.yaml", StoreConfig)
    assert (store.members["m4"], store.clients["m4"]) == ("192.168.1.15:2380", "192.168.1.15:2379")
    assert store.members["m1"] == store.peer_address
    assert run([*issue, "--address", "192.168.1.14", "--force"]) == 0
    # Those for whom bundles are issued from now on know of it.
    node, where = tmp_path / "n1.tar", ["--dir", str(tmp_path / "n1")]
    assert run(["certs", "node", "n1", "--address", "192.168.1.101", "--out", str(node), "--dir", str(first)]) == 0
    assert run(["join", "node", "--bundle", str(node), *where, "--data-dir", str(tmp_path / "d")]) == 0
    assert "192.168.1.14:6444" in load(tmp_path / "n1" / "node.yaml", NodeConfig).masters


def test_init_force_does_not_split_a_cluster_of_several_masters(
    first: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (first / "data/store").mkdir(parents=True, exist_ok=True)
    (first / "data/store/identity.json").write_text("{}")
    before = (first / "pki/ca.crt").read_bytes()
    assert run(["init", "--force", "--name=m1", "--address=192.168.1.11", f"--dir={first}"]) == 1
    assert "kybern cluster replace-ca" in capsys.readouterr().err
    assert (first / "pki/ca.crt").read_bytes() == before


def test_the_certificate_names_the_api_address(tmp_path: Path) -> None:
    assert init(tmp_path, "--api-address=127.0.0.9") == 0
    assert "127.0.0.9" in str(load_certificates(tmp_path / "pki/master.crt")[0].extensions)


def test_a_node_cannot_join_with_a_role_label(first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    bundle, folder = tmp_path / "n1.tar", tmp_path / "n1"
    assert run(["certs", "node", "n1", "--address", "192.168.1.101", "--out", str(bundle), "--dir", str(first)]) == 0
    options = ["--label", "node-role.kubernetes.io/worker=true", "--data-dir", str(folder / "data")]
    assert run(["join", "node", "--bundle", str(bundle), "--dir", str(folder), *options]) == 1
    assert "kubectl label" in " ".join(capsys.readouterr().err.split())
    assert not (folder / "node.yaml").exists()
