"""Forecasts which trash, backups and images would be deleted earlier if retention settings were shortened.

The commands that change settings print these warnings. Each setting that shrinks has a forecast in `FORECASTS`, which
lists the affected data through the API. The trash is where nodes keep the files of deleted volumes, and leftovers are
the backups of deleted claims and namespaces.
"""

from __future__ import annotations

import asyncio
import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from operator import attrgetter

import msgspec

from cli.data.backups import backup_requests
from kybern import struct
from kybern.api.errors import StatusError
from kybern.api.records.routes.volume_trash import Item
from kybern.backups import retention
from kybern.backups.leftover_ages import leftovers_in
from kybern.claims import fact_reader, stakes
from kybern.claims.whereabouts import Facts, Place, locate_all
from kybern.client.objects import ObjectsClient
from kybern.config.models import KEEP_LEFTOVERS, Cluster
from kybern.config.retention import IMAGE_KEEP_LAST, IMAGE_TTL, KEEP, LEFTOVER_DAYS, NAMES, TRASH_TTL
from kybern.document import Document
from kybern.formatting import count, several
from kybern.images.manifests import ListedImage
from kybern.images.push import list_images

_SECTIONS = {name.partition(".")[0] for name in NAMES}
_MAX_PARALLEL_NAMESPACES = 4

# Returns warnings, given the retention values in force by setting name, and the new settings.
_Forecast = Callable[[ObjectsClient, Mapping[str, float], Cluster], Awaitable[list[str]]]


async def describe_losses(
    api: ObjectsClient, before: Document, after: Document, confirmed: Collection[str] = ()
) -> list[str]:
    """Return warnings about the trash, backups and images that the settings `after` would delete earlier.

    Data that cannot be listed gets a warning too. `confirmed` names settings that the user is setting again. Those are
    checked even if they look unchanged: after a restore of the store, a longer value than the stored one may be in
    force.
    """
    try:
        old, new = (msgspec.convert({k: each[k] for k in _SECTIONS if k in each}, Cluster) for each in (before, after))
    except msgspec.ValidationError:
        # The API will refuse these invalid settings with its own message.
        return []
    had, gets = ({name: attrgetter(name)(each) for name in NAMES} for each in (old, new))
    had |= {name: sys.maxsize for name in NAMES if name in confirmed and had[name] == gets[name]}
    # If the destination changes too, the forecast uses the old one, because only that can be listed.
    new = struct.replace(
        new, volume_backup=struct.replace(new.volume_backup, destination=old.volume_backup.destination)
    )
    lines = []
    for forecast in dict.fromkeys(FORECASTS[name] for name in NAMES if gets[name] < had[name]):
        try:
            lines += await forecast(api, had, new)
        except StatusError as error:
            lines.append(f"this may delete data, which cannot be checked: {error.message}")
    return lines


async def _of_trash(api: ObjectsClient, _had: Mapping[str, float], new: Cluster) -> list[str]:
    """Return warnings about the trash entries that a shorter `volume_trash_ttl` would purge."""
    trash, problem = await fact_reader.read_trash(api)
    lines = [f"this may purge entries of the trash that cannot be listed: {problem}"] if problem else []
    for facts in await _gather(api, {item.claim.partition("/")[0] for item in trash if item.claim}, trash):
        lines += (stake.text for stake in stakes.describe_shorter_trash(facts, new.volume_trash_ttl, datetime.now(UTC)))
    return lines


async def _of_backups(api: ObjectsClient, had: Mapping[str, float], new: Cluster) -> list[str]:
    """Return warnings about the backups that a shorter retention policy would delete."""
    if not new.volume_backup.destination:
        return []
    before, after = {period: int(had[name]) for period, name in KEEP.items()}, retention.policy_of(new.volume_backup)
    lines: list[str] = []
    for facts in await _gather(api, await _namespaces_with_backups(api), ()):
        lines += (stake.text for stake in stakes.describe_shorter_retention(facts, before, after))
        if Place.BACKUP in facts.unseen:
            lines.append(f"namespace {facts.namespace} may lose backups: {facts.unseen[Place.BACKUP]}")
    return lines


async def _of_leftovers(api: ObjectsClient, had: Mapping[str, float], new: Cluster) -> list[str]:
    """Return warnings about the backups of deleted claims that a smaller `leftover_days` would delete."""
    if not new.volume_backup.destination or new.leftover_days == KEEP_LEFTOVERS:
        return []
    counted = list(leftovers_in(await backup_requests.state(api), new.volume_backup.destination))
    lines = [
        f"this removes the backups of {one} within {count(max(new.leftover_days - one.days, 1), 'day')}"
        for one in counted
    ]
    # The leading master counts the backups of deleted claims once a day, so claims deleted since are looked up here.
    days = count(new.leftover_days, "day")
    for facts in await _gather(api, await _namespaces_with_backups(api) - {one.namespace for one in counted}, ()):
        lines += (
            f"this removes the backups of the deleted claim {facts.namespace}/{found.name} in {days}"
            for found in locate_all(facts)
            if found.claim is None and any(copy.place is Place.BACKUP for copy in found.copies)
        )
    if had[LEFTOVER_DAYS] == KEEP_LEFTOVERS:
        lines.append(f"this removes the backups of all deleted claims in {days}; `kybern backup list` shows them")
    return lines


async def _of_images(api: ObjectsClient, _had: Mapping[str, float], new: Cluster) -> list[str]:
    """Return a warning about the unused pushed images that could expire with the new settings."""
    repositories = defaultdict[str, list[ListedImage]](list)
    for image in sorted(await list_images(api), key=lambda image: image.pushed, reverse=True):
        repositories[image.name.rpartition(":")[0]].append(image)
    going = [image.name for own in repositories.values() for image in own[new.image_keep_last :] if image.unused]
    return [f"this lets the unused pushed images {several(going)} expire, unless a backup needs them"] if going else []


async def _namespaces_with_backups(api: ObjectsClient) -> set[str]:
    """Return the namespaces that have a repository. Names that begin with an underscore are the cluster's own."""
    return {name for name in (await backup_requests.overview(api)).repositories if name[0] != "_"}


async def _gather(api: ObjectsClient, namespaces: Iterable[str], trash: Sequence[Item]) -> list[Facts]:
    """Gather the facts about the claims' data in each of these namespaces, a few at a time."""
    limit = asyncio.Semaphore(_MAX_PARALLEL_NAMESPACES)

    async def facts_of(namespace: str) -> Facts:
        async with limit:
            # Retention settings also delete the data of earlier namespaces with this name, so no UID is filtered out.
            return replace(await fact_reader.gather(api, namespace, trash=trash), adopted=None)

    return await asyncio.gather(*map(facts_of, sorted(namespaces)))


# The forecast for each setting that limits how long data is kept.
FORECASTS: Mapping[str, _Forecast] = {
    TRASH_TTL: _of_trash,
    **dict.fromkeys(KEEP.values(), _of_backups),
    LEFTOVER_DAYS: _of_leftovers,
    IMAGE_KEEP_LAST: _of_images,
    IMAGE_TTL: _of_images,
}
