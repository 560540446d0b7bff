"""Masters of an unencrypted cluster agree on a key, and encrypt the store, on virtual time."""

import asyncio
import json
import shutil
from pathlib import Path
from typing import cast
from unittest.mock import AsyncMock

import pytest

from kybern.bootstrap import bundles, encryption_key
from kybern.bootstrap.health_checks import StoreStatus
from kybern.client import reencryption
from kybern.client.encrypted import EncryptedStore, MasterKeyring
from kybern.client.etcd import EtcdClient
from kybern.client.memory_store import MemoryStore
from kybern.client.store import Put
from kybern.clock import run_virtual
from kybern.config import encryption, legacy_defaults, yaml_file
from kybern.config.loading import load
from kybern.config.models import MasterConfig
from kybern.errors import UserError
from kybern.explain.control_plane import ControlPlane, MasterReport
from kybern.struct import replace
from master.encryption import purge
from master.encryption.keeper import Keeper, all_masters
from tests.unit.kybern.bootstrap.commands import init

PLACE, PLAIN = b"/registry/secrets/shop/db", b"made-up"
LED = {"m1": StoreStatus(1, 1, 1, 1)}


@pytest.fixture
def old(tmp_path: Path) -> dict[str, Path]:
    """The `master.yaml` of two masters that have no encryption file."""
    assert init(tmp_path / "m1") == 0
    (tmp_path / "m1/pki/encryption.key").unlink()
    config = replace(load(tmp_path / "m1/master.yaml", MasterConfig), encryption=None)
    shutil.copytree(tmp_path / "m1", tmp_path / "m2")
    files = {name: tmp_path / name / "master.yaml" for name in ("m1", "m2")}
    for name, file in files.items():
        file.write_bytes(b"# Ours.\n" + bundles.encode_config(replace(config, name=name)))
    return files


def started(file: Path) -> MasterConfig:
    return encryption_key.provide(file, load(file, MasterConfig))


@pytest.mark.parametrize("was_rewritten", [False, True])
def test_no_master_encrypts_before_all_can_read_and_each_purges_afterwards(old, monkeypatch, was_rewritten):
    monkeypatch.setattr(purge, "purge_store", purged := AsyncMock())
    monkeypatch.setattr(purge, "purge_files", AsyncMock())
    # The virtual clock would run on while a thread works.
    monkeypatch.setattr(asyncio, "to_thread", AsyncMock(side_effect=lambda call, *arguments: call(*arguments)))

    async def scenario():
        store, serving = MemoryStore(), dict[str, MasterKeyring]()

        async def gather():
            reports = {name: MasterReport(name, True, encrypts_secrets=False) for name in old}
            for name, keyring in serving.items():
                reports[name] = replace(
                    reports[name], encrypts_secrets=keyring.encrypts_secrets, encryption_keys=keyring.names
                )
            return ControlPlane(reports, LED)

        async def upgrade(name):
            config = started(old[name])
            serving[name] = MasterKeyring(config.encryption)
            keepers.append(tasks.create_task(Keeper(config, cast(EtcdClient, store), gather).run()))
            await asyncio.sleep(120)
            return (await store.range(PLACE)).items[0].value

        await store.txn([], [Put(PLACE, PLAIN)])
        if was_rewritten:
            await store.txn([], [Put(b"/kybern/encryption/rewritten", b"true")])
        async with asyncio.TaskGroup() as tasks:
            keepers: list[asyncio.Task[None]] = []
            assert await upgrade("m1") == PLAIN
            assert (serving["m1"].encrypts_secrets, purged.await_count) == (False, 0)
            assert PLAIN not in await upgrade("m2")
            assert sorted(call.args[0].name for call in purged.await_args_list) == ["m1", "m2"]
            assert (await reencryption.progress(store)).purged == {"m1", "m2"}
            await reencryption.request_purge(store)
            assert (await reencryption.progress(store)).awaits("m1")
            await asyncio.sleep(120)
            assert purged.await_count == 4
            for keeper in keepers:
                keeper.cancel()
        for file in old.values():
            restarted = EncryptedStore(store, MasterKeyring(started(file).encryption))
            assert (await restarted.range(PLACE)).items[0].value == PLAIN
            assert file.read_text().startswith("# Ours.\n")

    run_virtual(scenario())


@pytest.mark.parametrize(
    ("plane", "holds"),
    [
        (ControlPlane({"m1": MasterReport("m1", True)}, LED), True),
        (ControlPlane({"m1": MasterReport("m1", True), "m2": None}, LED), False),
        (ControlPlane({"m1": MasterReport("m1", True)}, {"m1": None}), False),
        (ControlPlane({"m1": MasterReport("m1", True)}, LED, {"7f": "m2"}), False),
    ],
)
def test_a_master_that_is_silent_unknown_or_joining_holds_the_others_back(plane, holds):
    assert all_masters(plane, lambda report: report.ready) is holds


def test_a_users_choice_of_plain_text_stays(old):
    path = started(old["m1"]).encryption
    assert path is not None
    path.write_text(own := path.read_text().removeprefix(encryption.WAITING))
    assert started(old["m1"]).encryption == path
    assert (path.read_text(), encryption_key.waiting_key(path)) == (own, None)


def test_the_keys_of_a_file_that_the_configuration_no_longer_names_are_kept(old):
    key = encryption.new_key(b"1" * 32)
    path = old["m1"].with_name("pki") / "encryption.key"
    path.write_text(encryption.render(encryption.for_secrets(key)))
    assert started(old["m1"]).encryption == path
    assert encryption_key.waiting_key(path) == key


def test_a_file_in_json_keeps_the_settings_that_the_migration_reads(old):
    document = yaml_file.parse(old["m1"].read_bytes())
    document["cluster"] |= {"public_addresses": "auto", "ingress_ipv6": True}
    old["m1"].write_text(json.dumps(document))
    assert started(old["m1"]) == load(old["m1"], MasterConfig)
    assert legacy_defaults.file_settings(old["m1"].read_bytes()) == document["cluster"]


def test_a_master_that_cannot_keep_a_key_starts_without_one(old, caplog):
    old["m1"].with_name("pki").joinpath("encryption.key").mkdir()
    assert started(old["m1"]).encryption is None
    assert "Secrets stay unencrypted" in caplog.text


def test_a_snapshot_without_room_holds_up_no_other_and_is_retried_without_the_store(tmp_path, monkeypatch):
    assert init(tmp_path) == 0
    config, tried = load(tmp_path / "master.yaml", MasterConfig), list[str]()

    def encrypt_snapshot(path, _):
        tried.append(path.name)
        if path.name == "large":
            raise UserError("no room")

    monkeypatch.setattr(purge, "_forget_history", forgotten := AsyncMock())
    monkeypatch.setattr(purge, "_snapshots_of", lambda _: [Path("large"), Path("small")])
    monkeypatch.setattr(purge, "encrypt_snapshot", encrypt_snapshot)
    monkeypatch.setattr(asyncio, "to_thread", AsyncMock(side_effect=lambda call, *arguments: call(*arguments)))
    monkeypatch.setattr(MemoryStore, "learn_members", AsyncMock(return_value={config.name: "a:1"}), raising=False)

    async def scenario():
        store = MemoryStore()
        await reencryption.record_rewritten(store)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(Keeper(config, cast(EtcdClient, store), AsyncMock()).run(), 600)
        assert (await reencryption.progress(store)).awaits(config.name)

    run_virtual(scenario())
    assert (forgotten.await_count, tried[:4]) == (1, ["large", "small"] * 2)
