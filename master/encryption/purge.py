"""Removes the values that have been rewritten from one master: from its member of the store, and from its files.

Snapshots are encrypted in place and not deleted, because each is a state to which the cluster can go back.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from pathlib import Path

import grpc.aio

from kybern import atomic_file, presence
from kybern.bootstrap import health_checks
from kybern.bootstrap.bundles import load_config
from kybern.client.encrypted import Keyring
from kybern.client.etcd import EtcdClient
from kybern.client.etcd.errors import COMPACTED_TEXT
from kybern.config.models import MasterConfig, StoreConfig, Tls
from kybern.errors import UserError
from kybern.formats import snapshots
from kybern.formats.snapshots import InvalidSnapshotError
from kybern.pb.etcd import kv_pb2, kv_pb2_grpc, maintenance_pb2, maintenance_pb2_grpc
from master.alerts.parts import COPY_FILE

log = logging.getLogger(__name__)

_INSTALLED = Path("/etc/kybern")
_TIMEOUT = 300.0
# Space kept free for the store's log, which may share the disk; a full disk stops the member.
_SPARE_BYTES = 64 << 20


async def purge_store(config: MasterConfig, store: EtcdClient, revision: int) -> None:
    """Remove what was overwritten before a revision. An external etcd is left to its administrator.

    Raises:
        UserError, StartupError, StoreUnavailableError, StoreRefusedError: when something is left.
    """
    if (address := (await store.learn_members()).get(config.name)) is not None:
        await _forget_history(address, config.store_tls, revision)


async def purge_files(config: MasterConfig, keyring: Keyring) -> None:
    """Encrypt the plain values in this master's own files. Call this after `purge_store`.

    Raises:
        UserError, OSError: when something is left. A snapshot that fails holds up no other.
    """
    if presence.exists(alerts := config.service_account_key.with_name(COPY_FILE)):
        from master.alerts import local_copy  # noqa: PLC0415 - a master without alerts does without their modules

        await asyncio.to_thread(local_copy.encrypt, alerts, keyring)
    failures: list[UserError | OSError] = []
    for path in await asyncio.to_thread(_snapshots_of, config.issuing_dir or config.tls.ca.parents[1]):
        try:
            await asyncio.to_thread(encrypt_snapshot, path, keyring)
        except (UserError, OSError) as error:
            failures.append(error)
    if failures:
        raise failures[0]


async def _forget_history(address: str, tls: Tls, revision: int) -> None:
    async with health_checks.channel(address, tls) as channel:
        try:
            try:
                await kv_pb2_grpc.KVStub(channel).Compact(kv_pb2.CompactionRequest(revision=revision), timeout=_TIMEOUT)
            except grpc.aio.AioRpcError as error:
                if COMPACTED_TEXT not in (error.details() or ""):
                    raise
            request = maintenance_pb2.DefragmentRequest()
            await maintenance_pb2_grpc.MaintenanceStub(channel).Defragment(request, timeout=_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            raise UserError(f"the store at {address}: {health_checks.describe_rpc_error(error)}") from error


def _snapshots_of(folder: Path) -> list[Path]:
    """The snapshots that Kybern has saved by itself for the master whose configuration is in `folder`."""
    # A master with another folder, as in a lab, may share its machine with an installed one.
    paths = sorted(snapshots.BEFORE_UPGRADE.glob("*.snapshot")) if folder == _INSTALLED else []
    member = load_config(folder / "store.yaml", StoreConfig)
    if member is None or member.backup_directory is None or not presence.exists(member.backup_directory):
        return paths
    # The member may have begun this one before the compaction.
    for part in member.backup_directory.glob(".*.part"):
        if snapshots.member_of(part.stem.removeprefix(".")) == member.name:
            raise UserError(f"the store is still writing {part}")
    return [*paths, *(Path(backup.file) for backup in snapshots.list_backups(member.backup_directory, member.name))]


def encrypt_snapshot(path: Path, keyring: Keyring) -> None:
    """Encrypt a snapshot's plain values as the store's are. A damaged file stays as it is. Blocks.

    Raises:
        UserError, OSError: when the new file cannot be written. The old one stays then.
    """
    try:
        snapshots.verify(path)
        if all(keyring.seal_if_plain(key, value) == value for key, value in snapshots.values(path)):
            return
        if shutil.disk_usage(path.parent).free < path.stat().st_size + _SPARE_BYTES:
            raise UserError(f"{path.parent} has no room for an encrypted copy of {path.name}")
        with atomic_file.replacing(path, verify=snapshots.verify) as file:
            file.writelines(snapshots.with_values(path, keyring.seal_if_plain))
    except InvalidSnapshotError as error:
        log.warning("a snapshot is not encrypted: %s", error)
