"""The gate that every purge and expiry on a node passes: the cluster's records, read at that moment, must agree.

A restore of the store can bring a deleted volume back at any time, and a node that is cut off cannot know. So no cache
is used, and the gate is closed while no master answers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from pathlib import Path

from kybern.api import errors
from kybern.api.helpers.volume_binding import BOUND_ELSEWHERE, StorageObject, host_path_of
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.types import decode
from kybern.api.types.base import ObjectMeta
from kybern.client.interface import Client
from kybern.formats.trash import Entry

_TIMEOUT = 10.0

# Reads the volumes that have files on this node, and the named ones wherever they are. Raises StatusError if it cannot.
Records = Callable[[Collection[str]], Awaitable[Sequence[StorageObject]]]


async def volumes_of(client: Client, node: str, names: Collection[str] = ()) -> list[StorageObject]:
    """The `Records` of a node: its local volumes, the replicated volumes of which it has a copy, and the named ones."""
    try:
        async with asyncio.timeout(_TIMEOUT):
            local = await client.list(PERSISTENT_VOLUMES, fields=f"spec.nodeName={node}")
            copies = await client.list(PERSISTENT_VOLUMES, labels=replication.label_of(node))
            named = [volume for name in names if (volume := await _find(client, name)) is not None]
    except TimeoutError:
        raise errors.unavailable(f"no master has answered for {_TIMEOUT:g} s") from None
    return [*(decode(item, StorageObject) for item in (*local.items, *copies.items)), *named]


async def _find(client: Client, name: str) -> StorageObject | None:
    """A volume that may be another node's. Of such a volume, a node learns only whether it is bound."""
    try:
        return decode(await client.get(PERSISTENT_VOLUMES, name), StorageObject)
    except errors.StatusError as error:
        if error.code not in (400, 403, 404):
            raise
        is_bound = BOUND_ELSEWHERE in error.message
        return StorageObject(metadata=ObjectMeta(name), status={"phase": "Bound"}) if is_bound else None


def volume_of(entry: Entry) -> str:
    """The name of the volume with whose deletion an entry came to the trash; empty for other entries. Pure."""
    claim = entry.record.claim if entry.record else None
    return entry.data.name.partition("_")[0] if claim is not None and claim.replaced is False else ""


def revived(entries: Iterable[Entry], volumes: Iterable[StorageObject]) -> list[Entry]:
    """The deleted entries whose volumes the records still have, so that the deletion was undone. Pure."""
    living = [volume for volume in volumes if _keeps_its_data(volume)]
    names = {volume.name for volume in living}
    # The name alone counts, because the files that were replaced in a replicated volume are copied out of it.
    directories = {Path(host_path_of(volume)).name for volume in living}
    directories |= {Path(record.folder).name for volume in living if (record := replication.of_volume(volume))}

    def is_revived(entry: Entry) -> bool:
        # The volume may name an earlier directory or node, which a transfer has replaced since the snapshot.
        return entry.data.name in directories or volume_of(entry) in names

    return [entry for entry in entries if entry.is_deleted and is_revived(entry)]


def is_in_use(directory: Path, volumes: Iterable[StorageObject]) -> bool:
    """Whether a volume that keeps its data names this directory. Pure."""
    return any(Path(host_path_of(volume)).name == directory.name for volume in volumes if _keeps_its_data(volume))


def _keeps_its_data(volume: StorageObject) -> bool:
    retained = volume.spec.get("persistentVolumeReclaimPolicy") != "Delete"
    phase = volume.status.get("phase")
    return phase == "Bound" or (not volume.deleting and (retained or phase not in ("Released", "Failed")))
