"""Compares the keys of a snapshot with those of the running store.

`kybern store snapshot compare` uses this to show that a snapshot can be restored and has the right content. The store
is Kybern's replacement for etcd. The command first restores the snapshot into a scratch store, a temporary store on
loopback, from which the keys are read here. A scheduled snapshot is one that the store has written by itself, into the
`backup_directory` of `store.yaml`.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from cli.cluster.store.scratch_store import ScratchStore, read_all_keys
from cli.cluster.store.snapshot_files import scheduled_backups
from kybern.client.store import KeyValue
from kybern.config.models import StoreConfig
from kybern.errors import UserError
from kybern.formats import snapshots


class VerifyResult(msgspec.Struct, frozen=True):
    """The result of comparing a snapshot with the store. `changed` counts the keys written after the snapshot."""

    file: str
    revision: int
    keys: int
    same: int
    changed: int
    # Keys that have not changed since the snapshot was made, but are missing or different in it.
    wrong: list[str]


def compare(
    restored_keys: dict[bytes, KeyValue], live: dict[bytes, KeyValue], revision: int
) -> tuple[int, list[bytes]]:
    """Count the matching keys, and list those that are missing or wrong in the snapshot. Pure.

    Keys modified after `revision`, the snapshot's, may differ.
    """
    same, wrong = 0, []
    for key, value in live.items():
        restored_value = restored_keys.get(key)
        if restored_value is not None and (restored_value.value, restored_value.mod_revision) == (
            value.value,
            value.mod_revision,
        ):
            same += 1
        elif value.mod_revision <= revision:
            wrong.append(key)
    return same, wrong


def newest_snapshot(config: StoreConfig) -> Path:
    """Return the path of the newest scheduled snapshot on this host. Raise UserError if there is none."""
    if config.backup_directory is None:
        raise UserError("store.yaml names no backup_directory", "name a file")
    backups = scheduled_backups(config.backup_directory)
    if not backups:
        raise UserError(
            f"there is no backup in {config.backup_directory} yet",
            "the first is written minutes after the store starts; `kybern store snapshot save FILE` makes one now",
        )
    return Path(backups[-1].file)


async def compare_with_live(snapshot: Path, scratch: ScratchStore, config: StoreConfig) -> VerifyResult:
    """Compare the keys of a snapshot, which the scratch store has restored, with those of the running store."""
    revision = snapshots.read_header(snapshot).revision
    restored_keys = await read_all_keys([scratch.address], scratch.tls)
    live = await read_all_keys(sorted(config.clients.values()), config.tls)
    same, wrong = compare(restored_keys, live, revision)
    names = [key.decode(errors="replace") for key in wrong]
    return VerifyResult(
        str(snapshot),
        revision,
        len(restored_keys),
        same,
        len(restored_keys.keys() | live.keys()) - same - len(wrong),
        names,
    )
