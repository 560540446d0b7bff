"""A master's files go into a backup, and become those of a restored cluster's first master."""

import pytest

from cli.data.backups.restoring.cluster import is_prepared
from kybern import pki
from kybern.bootstrap import membership, saved_files
from kybern.bootstrap.cluster_file import ClusterFile, Layout
from kybern.config.loading import load
from kybern.config.models import Audit, ControllersConfig, MasterConfig, PowerOffHook, StoreConfig
from kybern.errors import UserError
from kybern.struct import replace

NEW = ClusterFile("https://127.0.0.2:6443", {"r1": "127.0.0.2"}, restore_id="abc")


@pytest.fixture
def original(tmp_path):
    layout = Layout(tmp_path / "old", tmp_path / "old-data")
    membership.init(ClusterFile("https://127.0.0.1:6443", {"m1": "127.0.0.1"}), "m1", layout, pki.utc_now())
    return layout


def test_the_restored_master_has_the_keys_and_the_files_that_the_settings_name(original, tmp_path):
    lost = {name: tmp_path / name for name in ("issuers", "policy", "hook")}
    for name, path in lost.items():
        path.write_text(f"#!{name}")
    config = replace(
        load(original.folder / "master.yaml", MasterConfig),
        authentication=lost["issuers"],
        audit=Audit(lost["policy"], tmp_path / "absent/audit.log"),
        controllers=ControllersConfig(power_off=PowerOffHook([str(lost["hook"]), "--hard"])),
    )
    saved = saved_files.collect(config)
    for path in lost.values():
        path.unlink()
    layout = Layout(tmp_path / "new", tmp_path / "new-data")
    files = saved_files.restored(saved, NEW, layout, pki.utc_now())
    files.write(layout.folder)

    master, issuers = load(layout.folder / "master.yaml", MasterConfig), layout.folder / "authentication.yaml"
    assert (master.name, master.store, master.authentication) == ("r1", ["127.0.0.2:2379"], issuers)
    assert issuers.read_text() == "#!issuers"
    assert master.controllers.power_off == PowerOffHook([str(layout.folder / "power-off"), "--hard"])
    assert master.audit is None
    assert "the audit log is off" in files.notes[0]
    assert load(layout.folder / "store.yaml", StoreConfig).members == {"r1": "127.0.0.2:2380"}
    same = {
        n: layout.key(n).read_bytes() == original.key(n).read_bytes() for n in ("ca", "service-account", "store-ca")
    }
    assert same == {"ca": True, "service-account": True, "store-ca": False}
    assert f"{pki.RESTORED_GROUP_PREFIX}abc" in pki.identity_of_pem(master.client_tls.cert.read_bytes()).groups

    # Until the store's data is whole, the command starts over.
    (store := layout.data / "store").mkdir(parents=True)
    for name in ("restoring", "identity.json"):
        (store / name).touch()
        assert not is_prepared(layout)
    (store / "restoring").unlink()
    assert is_prepared(layout)


def test_the_restored_master_has_the_scheduler_plugins(original, tmp_path):
    sources = {"plugins/licences.py": "class Licences: ...", "plugins/rules/__init__.py": ""}
    for name, text in (sources | {"plugins/__pycache__/licences.cpython-314.pyc": "compiled"}).items():
        (original.folder / name).parent.mkdir(exist_ok=True)
        (original.folder / name).write_text(text)
    saved = saved_files.collect(load(original.folder / "master.yaml", MasterConfig))
    new = tmp_path / "new"
    saved_files.restored(saved, NEW, Layout(new, tmp_path / "new-data"), pki.utc_now()).write(new)
    assert {str(path.relative_to(new)): path.read_text() for path in new.glob("plugins/**/*.*")} == sources


def test_a_machine_of_a_cluster_is_not_restored_onto(original):
    with pytest.raises(UserError, match="belongs to a cluster, and nothing was changed"):
        is_prepared(original)


def test_a_master_without_the_cas_key_makes_no_backup(original):
    original.key("ca").unlink()
    with pytest.raises(UserError, match="does not have the CA's key"):
        saved_files.collect(load(original.folder / "master.yaml", MasterConfig))
