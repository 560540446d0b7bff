"""Describes the volumes that a reset would delete, so that it can warn or refuse. Reads the disk and the API.

`kybern reset` calls this module before it asks for confirmation, and again while it deletes the host's data. The trash
is the folder in which a node keeps the files of deleted and replaced volumes for a while.

A directory that has held a volume's data, but that no PersistentVolume names, may have a claim's newest data. A reset
must not delete it, so `set_aside` moves it into the trash, where it does not expire.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

import msgspec

from cli.cluster.host import cleanup
from kybern import atomic_file, command
from kybern.api.errors import StatusError
from kybern.api.helpers.volume_binding import StorageObject, host_path_of, is_reserved_for
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.types import decode
from kybern.bootstrap.cluster_file import Layout
from kybern.claims.descriptions import describe_volume
from kybern.client.interface import Client
from kybern.formats import trash

_MEASURE_TIMEOUT = 10.0


def folders(layout: Layout) -> list[Path]:
    """Return the volume folders, which hold users' data, that a reset deletes."""
    return [path for path in cleanup.volume_paths(layout) if path.is_dir()]


def trash_folders(layout: Layout) -> list[Path]:
    """Return the trash folders on all disks. Call this before a reset, which deletes the agent's list of them."""
    return sorted({cleanup.trash_folder(layout), *trash.indexed_folders(layout.data / "node")})


def describe_trash(folder: Path) -> list[str]:
    """Return a sentence for each directory that a reset has left in a trash folder."""
    try:
        entries = trash.entries_in(folder)
    except OSError as error:
        return [f"{folder} may hold the data of volumes, and cannot be read: {error.strerror}"]
    return [
        f"{entry.data} stays: it holds the files of a deleted claim"
        if entry.is_deleted
        else f"{entry.data} stays: Kybern has set it aside, and it may be a volume's last copy"
        for entry in entries
    ]


def deleted_claims(layout: Layout) -> list[Path]:
    """Return the directories of deleted claims in the trash, which a reset deletes together with the volumes."""
    return [entry.data for entry in trash.entries_in(cleanup.trash_folder(layout)) if entry.is_deleted]


def is_replica(folder: Path) -> bool:
    """Return whether a folder holds a copy of a replicated volume, judging by the suffix of its name."""
    return folder.name == _volume_name(folder) + replication.FOLDER_SUFFIX


async def describe(client: Client, paths: Sequence[Path], now: datetime) -> dict[Path, str]:
    """Describe each folder's claim, with its size and last backup. A folder that no volume names is left out.

    Raises:
        StatusError: when the API does not answer.
    """
    lines = {}
    for folder in paths:
        volume = await _read(client, _volume_name(folder))
        if volume is None or folder.name not in Path(host_path_of(volume)).parts:
            continue
        owner = volume.spec.get("claimRef") or {}
        claim = await _read(client, owner["name"], owner["namespace"]) if {"name", "namespace"} <= set(owner) else None
        text = describe_volume(volume, claim if claim is not None and is_reserved_for(volume, claim) else None, now)
        if volume.spec.get("persistentVolumeReclaimPolicy") == "Retain":
            text += ", despite its reclaim policy Retain"
        lines[folder] = f"a copy of {text}" if is_replica(folder) else text
    return lines


def has_held_data(folder: Path) -> bool:
    """Return whether a folder has files, and the `.identity` marker that shows it was a local volume's directory."""
    return folder.with_name(f".{folder.name[:200]}.identity").exists() and any(folder.iterdir())


def size_of(folder: Path) -> int | None:
    """Return a folder's disk usage in bytes, or None if `du` fails or takes too long."""
    try:
        # These options are POSIX's, because `kybern volume import` measures folders on macOS too.
        return 1024 * int(command.run(["du", "-skx", "--", folder], timeout=_MEASURE_TIMEOUT).stdout.split()[0])
    except OSError:
        return None


def set_aside(folder: Path, now: datetime) -> None:
    """Move a folder into the trash as a possible last copy. The agent must be stopped. Raises OSError."""
    if not folder.exists():
        return
    entry = folder.parent / trash.FOLDER / f"{now:%Y%m%d}-{secrets.token_hex(4)}"
    atomic_file.make_directories(entry.parent, mode=0o700)
    record = trash.Record(str(folder), "", trash.Removal.UNKNOWN, now)
    atomic_file.write(entry / trash.RECORD, msgspec.json.encode(record))
    folder.rename(entry / folder.name)
    atomic_file.sync_directory(entry)


def _volume_name(folder: Path) -> str:
    """Return the name of the PersistentVolume that a volume's folder is named after."""
    return folder.name.partition("_")[0]


async def _read(client: Client, name: str, namespace: str = "") -> StorageObject | None:
    """Read a volume, or with `namespace` a claim. Return None if it does not exist or may not be read.

    A node may read only the claims that its pods use.
    """
    resource = PERSISTENT_VOLUME_CLAIMS if namespace else PERSISTENT_VOLUMES
    try:
        return decode(await client.get(resource, name, namespace), StorageObject)
    except StatusError as error:
        if error.code not in (403, 404):
            raise
        return None
