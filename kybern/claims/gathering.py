"""Reads the facts about a namespace's claims with the user's rights. What cannot be read is noted, not guessed."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Protocol

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.backups.volume_backups import LIST_PATH, Backup
from kybern.api.helpers.backups.volume_trash import TRASH_PATH, Item, Listing
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.apps import DAEMON_SETS, DEPLOYMENTS, STATEFUL_SETS
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.resources import Resource
from kybern.api.types import decode
from kybern.claims.whereabouts import Facts, Place
from kybern.client.interface import ListResult

_WORKLOADS = (DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS, CRON_JOBS, resources.PODS)
# A master waits 45 s for a silent node, and then answers with the entries of the others.
_SEARCH_TIMEOUT = 60.0
_FORBIDDEN = "only administrators may list it"


class Lister(Protocol):
    """Lists objects as the user: a command's client, or that of a request in a master."""

    async def list(self, resource: Resource, namespace: str = "") -> ListResult:
        """The objects of a kind. Raises StatusError."""


class Searcher(Lister, Protocol):
    """Also reads the paths that list the trash and the backups."""

    async def get(self, path: str, query: Mapping[str, str], seconds: float = ...) -> Any:
        """A JSON document. Raises StatusError."""


async def gather_live(api: Lister, namespace: str) -> Facts:
    """The claims, their volumes and their users, which is all that matters about claims that exist.

    Raises:
        StatusError: when the claims cannot be listed, or the API fails.
    """
    claims, volumes, workloads = await asyncio.gather(
        api.list(PERSISTENT_VOLUME_CLAIMS, namespace),
        _permitted(api, PERSISTENT_VOLUMES, ""),
        asyncio.gather(*(_permitted(api, resource, namespace) for resource in _WORKLOADS)),
    )
    stored = (decode(item, StorageObject) for item in volumes or ())
    return Facts(
        namespace,
        claims=[decode(item, StorageObject) for item in claims.items],
        volumes=[volume for volume in stored if (volume.spec.get("claimRef") or {}).get("namespace") == namespace],
        workloads=[
            {**msgspec.json.decode(item), "kind": resource.kind}
            for resource, items in zip(_WORKLOADS, workloads, strict=True)
            for item in items or ()
        ],
        unseen={Place.RETAINED: _FORBIDDEN} if volumes is None else {},
    )


async def gather(api: Searcher, namespace: str, *, backups: list[Backup] | None = None) -> Facts:
    """All facts. This asks every node, and the backups' destination unless the caller has the `backups` already.

    Raises:
        StatusError: as `gather_live`.
    """
    facts, (trash, no_trash), (listed, no_backups) = await asyncio.gather(
        gather_live(api, namespace), read_trash(api), read_backups(api, namespace, backups)
    )
    unseen = {**facts.unseen, Place.TRASH: no_trash, Place.BACKUP: no_backups}
    return replace(facts, trash=trash, backups=listed, unseen={place: why for place, why in unseen.items() if why})


async def read_trash(api: Searcher) -> tuple[list[Item], str]:
    """The entries of all namespaces, and why some may be missing."""
    try:
        listing = msgspec.convert(await api.get(TRASH_PATH, {}, _SEARCH_TIMEOUT), Listing)
    except StatusError as error:
        # Legacy (0.2.0): it has no trash, and no such path.
        return [], "" if error.code == 404 else _FORBIDDEN if error.reason == Reason.FORBIDDEN else error.message
    return list(listing.items), "; ".join(listing.warnings)


async def read_backups(api: Searcher, namespace: str, known: list[Backup] | None = None) -> tuple[list[Backup], str]:
    """The backups of a namespace, and why they are missing if they are."""
    if known is not None:
        return known, ""
    try:
        return msgspec.convert(await api.get(LIST_PATH, {"namespace": namespace}, _SEARCH_TIMEOUT), list[Backup]), ""
    except StatusError as error:
        return [], "" if error.code == 404 else error.message


async def _permitted(api: Lister, resource: Resource, namespace: str) -> list[bytes] | None:
    try:
        return list((await api.list(resource, namespace)).items)
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return None
