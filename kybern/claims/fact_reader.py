"""Reads the `Facts` about a namespace's claims from the API, with the user's rights.

The facts say who uses each claim and where copies of its data are: in volumes, in the nodes' trash, and in backups.
Commands and the dashboard read them before an action that could lose data, in order to warn the user. If a place cannot
be searched, that is recorded in `Facts.unseen`, so that callers do not conclude that no data is there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Protocol

import msgspec

from kybern.api import offload, resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject, claim_key
from kybern.api.kinds.apps import DAEMON_SETS, DEPLOYMENTS, STATEFUL_SETS
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records.backups import namespace_uids
from kybern.api.records.backups.volume_backups import LIST_PATH, Backup
from kybern.api.records.routes.volume_trash import TRASH_PATH, Item, Listing
from kybern.api.resources import Resource
from kybern.api.types import Object, decode
from kybern.claims.whereabouts import Facts, Place
from kybern.client.interface import ListResult

_WORKLOADS = (DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS, CRON_JOBS, resources.PODS)
# The default timeout in seconds for listing the trash or the backups. A master waits 45 s for a silent node, and then
# answers with the entries of the others.
PATIENT = 60.0
# The timeout for facts that are only printed. A lost node or destination must not delay a recovery.
BRIEF = 5.0
_FORBIDDEN = "only administrators may list it"


class Lister(Protocol):
    """A client that lists objects with the user's rights: that of a command, or of a request in a master."""

    async def list(self, resource: Resource, namespace: str = "") -> ListResult:
        """List the objects of a resource. Raises StatusError."""


class Searcher(Lister, Protocol):
    """A `Lister` that can also read the routes that list the trash and the backups."""

    async def get(self, path: str, query: Mapping[str, str], seconds: float = ...) -> Any:
        """Return the JSON document at a path. Raises StatusError."""


async def gather_live(api: Lister, namespace: str) -> Facts:
    """Read a namespace's claims, their volumes and the workloads, but neither the trash nor the backups.

    That is enough for questions about claims that exist.

    Raises:
        StatusError: when the claims cannot be listed, or the API fails.
    """
    claims, volumes, workloads = await asyncio.gather(
        api.list(PERSISTENT_VOLUME_CLAIMS, namespace),
        _permitted(api, PERSISTENT_VOLUMES, ""),
        asyncio.gather(*(_permitted(api, resource, namespace) for resource in _WORKLOADS)),
    )
    listed = [(resource.kind, items or ()) for resource, items in zip(_WORKLOADS, workloads, strict=True)]

    def decoded() -> Facts:
        stored = (decode(item, StorageObject) for item in volumes or ())
        return Facts(
            namespace,
            claims=[decode(item, StorageObject) for item in claims.items],
            volumes=[volume for volume in stored if claim_key(volume).startswith(f"{namespace}/")],
            workloads=[{**msgspec.json.decode(item), "kind": kind} for kind, items in listed for item in items],
            unseen={Place.RETAINED: _FORBIDDEN} if volumes is None else {},
        )

    documents = [*claims.items, *(volumes or ()), *(item for _, items in listed for item in items)]
    return await offload.run(decoded, documents=documents)


async def gather(
    api: Searcher,
    namespace: str,
    *,
    trash: Sequence[Item] | None = None,
    backups: Sequence[Backup] | None = None,
    patience: float = PATIENT,
) -> Facts:
    """Read all facts about a namespace's claims, including the trash and the backups.

    This asks every node and the backup destination, unless the caller passes `trash` or `backups`. `patience` is the
    timeout for each, in seconds.

    Raises:
        StatusError: as `gather_live`.
    """

    async def entries() -> tuple[Sequence[Item], str]:
        return await read_trash(api, patience) if trash is None else (trash, "")

    async def listed() -> tuple[Sequence[Backup], str]:
        return await _read_backups(api, namespace, patience) if backups is None else (backups, "")

    facts, (items, no_trash), (saved, no_backups), uids = await asyncio.gather(
        gather_live(api, namespace), entries(), listed(), _read_uids(api, namespace, patience)
    )
    unseen = {**facts.unseen, Place.TRASH: no_trash, Place.BACKUP: no_backups}
    unseen = {place: why for place, why in unseen.items() if why}
    return replace(facts, trash=items, backups=saved, unseen=unseen, uids=uids)


async def read_trash(api: Searcher, patience: float = PATIENT) -> tuple[Sequence[Item], str]:
    """Return the trash entries of all namespaces, and why some may be missing, or an empty string."""
    answer, problem = await _search(api, TRASH_PATH, {}, patience)
    listing = msgspec.convert(answer or {}, Listing)
    return listing.items, problem or "; ".join(listing.warnings)


async def _read_backups(api: Searcher, namespace: str, patience: float) -> tuple[Sequence[Backup], str]:
    answer, problem = await _search(api, LIST_PATH, {"namespace": namespace}, patience)
    return msgspec.convert(answer or [], list[Backup]), problem


async def _read_uids(api: Searcher, namespace: str, patience: float) -> frozenset[str] | None:
    found, _ = await _search(api, f"/api/v1/namespaces/{namespace}", {}, patience)
    return namespace_uids.lineage_of(msgspec.convert(found, Object)) if found else None


async def _search(api: Searcher, path: str, query: Mapping[str, str], patience: float) -> tuple[Any, str]:
    """Return the JSON document at a path and an empty string, or None and the reason why it cannot be read."""
    try:
        # The timeout is set here, because the client would try each master in turn, and all of them wait for the same
        # node or destination.
        async with asyncio.timeout(patience):
            return await api.get(path, query, 2 * patience), ""
    except TimeoutError:
        return None, f"it was not listed within {patience:g} s"
    except StatusError as error:
        return None, _FORBIDDEN if error.reason == Reason.FORBIDDEN else error.message


async def _permitted(api: Lister, resource: Resource, namespace: str) -> list[bytes] | None:
    """List the objects of a resource, or return None if the user may not list them."""
    try:
        return list((await api.list(resource, namespace)).items)
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return None
