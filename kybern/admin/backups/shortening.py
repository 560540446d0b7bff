"""Says which data of claims a change of the settings would give up."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Collection
from dataclasses import replace
from datetime import UTC, datetime

import msgspec

from kybern.admin.backups import backup_requests
from kybern.api.errors import StatusError
from kybern.backups import retention
from kybern.claims import gathering, stakes
from kybern.claims.whereabouts import Facts, Place
from kybern.client.objects import ObjectsClient
from kybern.config.models import Cluster
from kybern.config.retention import KEEP, TRASH_TTL
from kybern.document import Document

_KEPT = ("volume_trash_ttl", "volume_backup")
_MAX_PARALLEL_NAMESPACES = 4


async def consequences(
    api: ObjectsClient, before: Document, after: Document, confirmed: Collection[str] = ()
) -> list[str]:
    """A line for each claim that loses files in the trash, or backups. What cannot be read gets a line too.

    After a restore of the store, a longer value than the stored one may be in force until the setting is `confirmed`.
    """
    try:
        old, new = (msgspec.convert({k: each[k] for k in _KEPT if k in each}, Cluster) for each in (before, after))
    except msgspec.ValidationError:
        # The API refuses such settings, and says why.
        return []
    had, keeps = retention.policy_of(old.volume_backup), retention.policy_of(new.volume_backup)
    had |= {period: sys.maxsize for period in had if KEEP[period] in confirmed and keeps[period] == had[period]}
    is_confirmed = TRASH_TTL in confirmed and new.volume_trash_ttl == old.volume_trash_ttl
    purges = is_confirmed or new.volume_trash_ttl < old.volume_trash_ttl
    expires = bool(old.volume_backup.destination) and any(keeps[period] < had[period] for period in had)
    if not purges and not expires:
        return []
    trash, problem = await gathering.read_trash(api) if purges else ([], "")
    lines = [f"this may purge entries of the trash that cannot be listed: {problem}"] if problem else []
    namespaces = {item.claim.partition("/")[0] for item in trash if item.claim}
    limit = asyncio.Semaphore(_MAX_PARALLEL_NAMESPACES)

    async def facts_of(namespace: str) -> Facts:
        async with limit:
            # A setting also purges the data of earlier namespaces.
            return replace(await gathering.gather(api, namespace, trash=trash), adopted=None)

    try:
        if expires:
            # The other repositories are the cluster's own.
            namespaces |= {name for name in (await backup_requests.overview(api)).repositories if name[0] != "_"}
        gathered = await asyncio.gather(*map(facts_of, sorted(namespaces)))
    except StatusError as error:
        return [*lines, f"this may give up data of claims, which cannot be checked: {error.message}"]
    for facts in gathered:
        if purges:
            lines += (stake.text for stake in stakes.of_shorter_trash(facts, new.volume_trash_ttl, datetime.now(UTC)))
        if expires:
            lines += (stake.text for stake in stakes.of_shorter_retention(facts, had, keeps))
        if expires and Place.BACKUP in facts.unseen:
            lines.append(f"namespace {facts.namespace} may lose backups: {facts.unseen[Place.BACKUP]}")
    return lines
