"""Snapshots that are encrypted in place, and the keys that their restore needs."""

from pathlib import Path

import pytest

from cli.cluster.store import snapshot_keys
from cli.shared import saved_keys
from cli.shared.saved_keys import Keys
from kybern.bootstrap import bundles, encryption_key
from kybern.client.encrypted import Keyring, MasterKeyring
from kybern.config.encryption import for_secrets, new_key
from kybern.config.loading import load
from kybern.config.models import MasterConfig
from kybern.errors import UserError
from kybern.struct import replace
from master.encryption.purge import encrypt_snapshot
from store.ops.state import read_file
from tests.unit.kybern.bootstrap.commands import contents, init
from tests.unit.store.driver import Driver, delete, put, read, txn
from tests.unit.store.ops.snapshots import sealed

DB, GONE, MAP = b"/registry/secrets/shop/db", b"/registry/secrets/shop/gone", b"/registry/configmaps/shop/motto"
KEY = new_key(b"1" * 32)
KEYRING = Keyring([for_secrets(KEY)])


@pytest.fixture
def snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """It has plain Secrets: a present one, its history, a deleted one, and the outcome of a client's last call."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.delenv("KUBECONFIG", raising=False)
    store = Driver()
    for request in (put(DB, b"made-up-1"), put(GONE, b"made-up-2"), delete(GONE), put(MAP, b"open")):
        store.do(request)
    store.batch(9, {1: txn(read(DB))})
    store.do(put(DB, b"made-up-3"))
    (path := tmp_path / "old.snapshot").write_bytes(sealed(store.machine))
    return path


def test_an_encrypted_snapshot_has_the_same_state_and_no_plain_secret(snapshot: Path) -> None:
    before, _ = read_file(snapshot, check=True)
    encrypt_snapshot(snapshot, KEYRING)
    assert b"made-up" not in (encrypted := snapshot.read_bytes())
    after, _ = read_file(snapshot, check=True)
    assert {key: (KEYRING.unseal(key, each.value), each.mod) for key, each in after.keys.live.items()} == {
        key: (each.value, each.mod) for key, each in before.keys.live.items()
    }
    assert after.keys.live[MAP].value == b"open"
    encrypt_snapshot(snapshot, KEYRING)
    assert snapshot.read_bytes() == encrypted


def test_a_damaged_snapshot_gets_no_new_checksum(snapshot: Path) -> None:
    snapshot.write_bytes(damaged := snapshot.read_bytes().replace(b"open", b"shut"))
    encrypt_snapshot(snapshot, KEYRING)
    assert snapshot.read_bytes() == damaged


def test_a_restore_stops_without_the_key_and_finds_a_saved_one(snapshot: Path, tmp_path: Path) -> None:
    folder = tmp_path / "m1"
    assert init(folder) == 0
    before, own = contents(folder), MasterKeyring(folder / "pki/encryption.key").writing(DB)
    snapshot_keys.provide(snapshot, folder, print)
    encrypt_snapshot(snapshot, KEYRING)
    with pytest.raises(UserError, match=f"encrypted with the key secretbox/{KEY.name}.*nothing was changed"):
        snapshot_keys.provide(snapshot, folder, print)
    assert contents(folder) == before
    saved = Keys("shop", "a" * 32, encryption=(new_key(b"2" * 32), KEY))
    saved_keys.save([tmp_path / "home/.kube/config"], saved, print)
    snapshot_keys.provide(snapshot, folder, print)
    keyring = MasterKeyring(folder / "pki/encryption.key")
    assert own is not None
    assert (keyring.writing(DB), keyring.names) == (own, (own.name, KEY.name))


def test_a_restore_says_how_to_get_a_lost_key_file_back(snapshot: Path, tmp_path: Path) -> None:
    folder = tmp_path / "m1"
    assert init(folder) == 0
    encrypt_snapshot(snapshot, KEYRING)
    saved_keys.save([tmp_path / "home/.kube/config"], Keys("shop", "a" * 32, encryption=(KEY,)), print)
    (key_file := folder / "pki/encryption.key").unlink()
    before = contents(folder)
    with pytest.raises(UserError, match=r"encryption\.key is missing; nothing was changed"):
        snapshot_keys.provide(snapshot, folder, print)
    assert contents(folder) == before
    (saved,) = tmp_path.glob("home/.kube/kybern-keys/*/encryption-key-*")
    key_file.write_bytes(saved.read_bytes())
    snapshot_keys.provide(snapshot, folder, print)
    assert MasterKeyring(key_file).writing(DB) == KEYRING.writing(DB)


def test_a_key_that_only_the_history_needs_stops_no_restore() -> None:
    history = [(DB, KEYRING.seal(DB, b"1")), (GONE, KEYRING.seal(GONE, b"2")), (DB, b"plain"), (GONE, b"")]
    assert snapshot_keys.by_key(history) == {}
    assert list(snapshot_keys.by_key(history[:3])) == [f"secretbox/{KEY.name}"]


@pytest.mark.parametrize("is_saved", [False, True])
def test_files_from_before_the_upgrade_restore_a_later_snapshot(snapshot: Path, tmp_path: Path, is_saved: bool) -> None:
    folder = tmp_path / "m1"
    assert init(folder) == 0
    file, key_file = folder / "master.yaml", folder / "pki/encryption.key"
    older = replace(load(file, MasterConfig), encryption=None)
    key_file.unlink()
    key = encryption_key.waiting_key(encryption_key.provide(file, older).encryption or key_file)
    assert key is not None
    encrypt_snapshot(snapshot, Keyring([for_secrets(key)]))
    if is_saved:
        saved_keys.save([tmp_path / "home/.kube/config"], Keys("shop", "a" * 32, encryption=(key,)), print)
    key_file.unlink()
    file.write_bytes(bundles.encode_config(older))

    snapshot_keys.provide(snapshot, folder, print)
    assert MasterKeyring(load(file, MasterConfig).encryption).names == (key.name,)
