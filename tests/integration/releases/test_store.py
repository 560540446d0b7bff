"""Today's store serves the data directories and snapshot files of each release."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

from msgspec.structs import replace

from kybern.client.etcd.client import EtcdClient
from kybern.client.store import Put
from kybern.clock import SystemClock
from kybern.config.loading import load
from kybern.config.models import StoreConfig
from store.epoch import EpochNode
from store.ops.restore import RestoreOptions, restore
from store.server.member import StoreMember
from tests.integration.releases.catalog import Format
from tests.integration.releases.stored import Stored, each_release_with
from tests.integration.store.serving import Certificates, store_config


def configure(stored: Stored, data_dir: str) -> StoreConfig:
    """The release's member, on loopback and with new certificates."""
    original = load(stored.folder / "etc/store.yaml", StoreConfig)
    config = store_config(Certificates(stored.folder), name=original.name)
    return replace(config, data_dir=stored.folder / data_dir, cluster_name=original.cluster_name)  # type: ignore[type-var]


@contextlib.asynccontextmanager
async def serving(config: StoreConfig) -> AsyncIterator[EtcdClient]:
    member = StoreMember.create(config, EpochNode(config), SystemClock())
    async with contextlib.AsyncExitStack() as stack:
        await member.start()
        stack.push_async_callback(member.stop)
        await member.until_ready()
        client = EtcdClient([config.client_address], config.tls, timeout=120)
        stack.push_async_callback(client.close)
        yield client


async def assert_holds_everything(client: EtcdClient, stored: Stored) -> None:
    # The cluster's own leases may expire while the test runs.
    pairs = (await client.range(b"/", b"0")).items
    assert [pair for pair in pairs if not pair.lease] == [pair for pair in stored.pairs if not pair.lease]
    changed, leased = (await client.range(b"/test/", b"/test0")).items
    assert (changed.value, changed.version, leased.value) == (b"second", 2, b"held")
    assert await client.lease_keep_alive(leased.lease)


@each_release_with(Format.STORE)
async def test_a_data_directory_keeps_keys_and_leases_and_takes_writes(stored):
    # History is not compared: a lone member that notices that its files were copied begins a new epoch.
    config = configure(stored, "store")
    async with serving(config) as client:
        await assert_holds_everything(client, stored)
        assert (await client.txn([], [Put(b"new", b"today")])).revision > stored.revision
    async with serving(config) as client:
        await assert_holds_everything(client, stored)
        assert [pair.value for pair in (await client.range(b"new")).items] == [b"today"]


@each_release_with(Format.STORE)
async def test_a_snapshot_file_is_restored_with_keys_history_and_leases(stored):
    config = configure(stored, "restored")
    file = stored.folder / "store.snapshot"
    restore(RestoreOptions(file, config.data_dir, config.name, config.members, config.clients, config.cluster_name))
    async with serving(config) as client:
        await assert_holds_everything(client, stored)
        assert list((await client.range(b"/", b"0", revision=stored.revision)).items) == stored.pairs
        (changed,) = (await client.range(b"/test/changed")).items
        (earlier,) = (await client.range(changed.key, revision=changed.create_revision)).items
        assert earlier.value == b"first"
