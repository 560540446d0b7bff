"""`kybern store snapshot compare`: restores a snapshot into a scratch store and compares it with the running one."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kybern.admin.host.paths import CONFIG_DIR
from kybern.admin.store.scratch_store import ScratchStore, read_all_keys, scratch_store
from kybern.admin.store.snapshot_files import inspect, scheduled_backups
from kybern.cli.util.console import run_with_spinner
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.cli.util.tables import OutputOption, format_size
from kybern.client.store import KeyValue
from kybern.config.loading import load
from kybern.config.models import StoreConfig
from kybern.errors import UserError
from kybern.formats import snapshots


class VerifyResult(msgspec.Struct, frozen=True):
    """The result. `changed` counts keys written since the snapshot was made, which is expected."""

    file: str
    revision: int
    keys: int
    same: int
    changed: int
    # Keys that have not changed since the snapshot was made, but are missing or different in it.
    wrong: list[str]


def compare_snapshot(
    file: Annotated[Path | None, typer.Argument(help="A snapshot. Default: the newest one on this machine.")] = None,
    output: OutputOption = "table",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Restore a snapshot into a temporary store on this machine, and compare all keys with the running store.

    This changes nothing. Exits with 1 if something is missing from the snapshot.
    """
    config = load(folder.absolute() / "store.yaml", StoreConfig)
    snapshot = file.absolute() if file is not None else _newest_backup(config)
    info = inspect(snapshot)
    with (
        tempfile.TemporaryDirectory(prefix="kybern-backup-") as scratch_dir,
        scratch_store(snapshot, Path(scratch_dir)) as scratch,
    ):
        result = run_with_spinner("comparing", _compare_with_live(snapshot, scratch, config))
    if result.keys != info.keys:
        raise UserError(f"{snapshot} claims {info.keys} keys, but {result.keys} were restored")
    if output == "json":
        typer.echo(msgspec.json.encode(result).decode())
    else:
        typer.echo(
            f"{snapshot}: {format_size(info.size)}, revision {result.revision}, {result.keys} keys; it can be restored."
        )
        typer.echo(f"{result.same} keys are as in the store now, {result.changed} have changed since.")
    if result.wrong:
        raise UserError(f"{len(result.wrong)} keys are missing or wrong in the snapshot: {', '.join(result.wrong[:3])}")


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


def _newest_backup(config: StoreConfig) -> Path:
    if config.backup_directory is None:
        raise UserError("store.yaml names no backup_directory", "name a file")
    backups = scheduled_backups(config.backup_directory)
    if not backups:
        raise UserError(
            f"there is no backup in {config.backup_directory} yet",
            "the first is written minutes after the store starts; `kybern store snapshot save FILE` makes one now",
        )
    return Path(backups[-1].file)


async def _compare_with_live(snapshot: Path, scratch: ScratchStore, config: StoreConfig) -> VerifyResult:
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
