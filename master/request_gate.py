"""The gate for requests: who may set each field, what it can reach, and which requests a restored store may replay.

Admission enforces the writers and notes each request's revision. Controllers keep to the reach, and ask `is_replayed`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum, auto
from typing import NamedTuple

from kybern.api.helpers.volume_binding import SAME_NODE_AS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, SELECTED_NODE, VOLUME_HOLD
from kybern.api.records.backups import backup_state, recovery, volume_backups
from kybern.api.records.backups import volume_transfers as transfers
from kybern.api.records.import_marks import IMPORTED_FROM, MOVED_OUT, RENAMED_TO
from kybern.api.records.nodes import reboots
from kybern.api.records.record_json import Record
from kybern.api.syntax.counts import parse_count
from kybern.client.interface import Client

# A new epoch of the store skips a revision for each microsecond since the last epoch began.
_MIN_EPOCH_JUMP = 1_000_000
REPLAYED = "the store was restored, or its only machine has booted, since this was asked for"


class Who(Enum):
    """Who may set something. An administrator may patch claims in all namespaces, or write to kube-system."""

    TENANT = auto()
    ADMINISTRATOR = auto()
    SERVER = auto()


class Reach(Enum):
    """The most that a value can affect."""

    CLAIM = auto()
    # The claims, the pods and the repository of the claim's namespace.
    NAMESPACE = auto()
    # A node that is open to the namespace's pods, and room there within the namespace's quota.
    NODE = auto()
    # The backups that an administrator has granted to the namespace.
    GRANT = auto()
    CLUSTER = auto()


class Rule(NamedTuple):
    """One row of the gate."""

    who: Who
    reach: Reach


def _rows(who: Who, **keys: Iterable[str]) -> dict[str, Rule]:
    """Rows for one writer. Each keyword is a reach."""
    return {key: Rule(who, Reach[reach.upper()]) for reach, listed in keys.items() for key in listed}


FIELDS: Mapping[type[Record], Mapping[str, Rule]] = {
    transfers.Request: _rows(
        Who.TENANT,
        claim=["id", "claim_uid", "overwrite"],
        # `init` replaces one repository. Only `take-over` makes the cluster the owner of an emptied destination.
        namespace=["action", "backup", "source", "group", "init"],
        node=["node", "storage_class", "to_class"],
        grant=["grant"],
    ),
    transfers.Hints: _rows(Who.TENANT, claim=["id"], namespace=["tidy_later"], node=["size", "node"]),
    recovery.Awaited: _rows(Who.TENANT, claim=["min_nodes"], namespace=["backup", "source"], grant=["granted"]),
    transfers.Grant: _rows(Who.ADMINISTRATOR, cluster=["into", "into_uid", "namespace", "backups", "destination"]),
    backup_state.Request: _rows(Who.ADMINISTRATOR, cluster=["action", "repository", "backups"]),
    reboots.Request: _rows(Who.ADMINISTRATOR, cluster=["id", "action", "machines", "force"]),
}
# The annotations of claims that hold one of those records.
RECORDS: Mapping[str, type[Record]] = {
    transfers.REQUEST: transfers.Request,
    transfers.REQUEST_HINTS: transfers.Hints,
    recovery.AWAITED: recovery.Awaited,
}
# The other annotations of claims, and those of pods, on which backups and transfers act.
ANNOTATIONS: Mapping[str, Rule] = {
    **_rows(
        Who.TENANT,
        claim=[
            IMPORTED_FROM, MOVED_OUT, RENAMED_TO, transfers.PROVISIONAL, VOLUME_HOLD, recovery.RESTORED_FROM,
            volume_backups.KEPT_BACKUP, volume_backups.ROLLBACK_BACKUP, volume_backups.EARLIER_ROLLBACK_BACKUPS,
        ],
        namespace=[
            volume_backups.SCHEDULE, transfers.PRE_HOOK, transfers.POST_HOOK, transfers.HOOK_CONTAINER,
            transfers.HOOK_TIMEOUT, transfers.PAUSE,
        ],
        node=[SAME_NODE_AS, SELECTED_NODE],
    ),
    # The controller concludes from the last backup whose the destination is, and `kybern backup run` from a result.
    **_rows(Who.ADMINISTRATOR, cluster=[volume_backups.LAST_BACKUP, volume_backups.UNFINISHED, transfers.RESULT]),
    **_rows(Who.ADMINISTRATOR, claim=[transfers.MOVED_TO_CLASS]),
    **_rows(Who.SERVER, claim=[transfers.REQUEST_REVISION], node=[transfers.REQUEST_TENANT]),
}  # fmt: skip


def is_destructive(request: Record | None) -> bool:
    """Whether a request loses data or stops a service. A backup of the cluster does neither."""
    if isinstance(request, transfers.Request):
        return request.overwrite
    if isinstance(request, backup_state.Request):
        return request.action not in ("check", "rekey")
    return isinstance(request, reboots.Request)


async def is_replayed(client: Client, request: Record, revision: str | None) -> bool:
    """Whether a destructive request is from before a restore, after which its author may have cancelled it."""
    return is_destructive(request) and await has_epoch_changed(client, revision)


async def has_epoch_changed(client: Client, noted: str | None) -> bool:
    """Whether the store has begun a new epoch, as after a restore, since a revision was noted."""
    return bool(noted) and are_apart(parse_count(noted or ""), await revision_of(client))


async def revision_of(client: Client) -> int:
    """The store's revision."""
    # Any list has it, and this list is short.
    return (await client.list(PERSISTENT_VOLUME_CLAIMS, recovery.NAMESPACE)).revision


def are_apart(one: int, other: int) -> bool:
    """Whether two revisions may be from different epochs. Pure."""
    return abs(one - other) >= _MIN_EPOCH_JUMP
