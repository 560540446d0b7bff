"""The ConfigMap `backup-state`: the leading master's records of the backup destination, and requests to it. Pure.

The destination is the directory, bucket or server that holds the backups, in one restic repository for each namespace.
The master writes a `Status` for the destination, and a `MaintenanceRecord` for each repository. Commands such as
`kybern backup check` write a `Request`, which the master replaces with a `Result`.

Each record has a key of its own, so that merge patches of different writers never conflict.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Literal, TypeVar

import msgspec

from kybern.api.records.ages import Age
from kybern.api.records.record_json import Record, decode

T = TypeVar("T")

# The ConfigMap's name, in kube-system. A restored cluster starts without it, and so gets a cluster id of its own.
NAME = "backup-state"

CLUSTER_ID = "cluster"
# This key says that the cluster has had a backup password. A missing password Secret is then lost, and must not be
# replaced with a newly generated one.
HAD_PASSWORD = "had-password"  # noqa: S105 - a name
# This key holds the fingerprint of a password that no node has seen. The password thus still counts as private if a
# user recreates its Secret by hand, without the annotation that says so.
PRIVATE = "private"
# This key holds the destination to which this cluster has last written a backup.
USED = "used"
STATUS = "status"
# This key holds the `Emptied` record.
EMPTIED = "emptied"
# These keys suspend backups after credentials were stolen. The first stops all backups while the keys are being
# replaced. The second lists, one per line, the destinations that the thief may be able to read.
HELD_EVERYWHERE = "held-everywhere"
HELD_AT = "held-at"
# Prefixes of keys. A repository's name follows the first, and a request's id follows the other two.
REPOSITORY = "repository."
REQUEST = "request."
RESULT = "result."
# A request's id follows this prefix. The API server writes the store's revision at the time of the request there, so
# that a request which a restored store brings back is recognized as outdated.
REVISION = "revision."

_Time = Annotated[datetime, msgspec.Meta(tz=True)]


class Status(Record, frozen=True):
    """The state of the backup destination when the leading master last checked it."""

    destination: str
    # The default backup schedule of claims, and since when this destination and this schedule have been set.
    schedule: str
    since: _Time
    # Why no backup can be written to the destination; empty if backups can.
    problem: Literal["", "Password", "NotOwner", "Drill", "Unusable"] = ""
    message: str = ""
    # Two reasons why the cluster's own state cannot be backed up: a node has seen the password, or the master reaches
    # the destination only through nodes.
    password_exposed: bool = False
    through_nodes: bool = False
    # The name of the Secret whose credentials were used for the check; empty if the leader has not recorded it.
    credentials_secret: str = ""


class Orphaned(Record, frozen=True):
    """The backups in a repository whose namespace has been deleted, and how long they have been left over."""

    # When the namespace was first found missing.
    since: _Time
    # The number of backups, or None if they could not be listed; and whether another cluster has made some of them.
    backups: int | None = None
    foreign: bool = False
    # The id of the newest backup. If that changes, the namespace has existed again meanwhile, and `age` starts over.
    newest: str = ""
    # How long the backups have been left over. None while they are kept for ever.
    age: Age | None = None


class DeletedClaims(Record, frozen=True):
    """For how long the backups of a namespace's deleted claims have been left over."""

    # Its time `counted` says when the next day is added to `days`.
    calendar: Age
    # For each deleted claim, the number of days by which its backups have outlived it. The key is the short id of its
    # newest backup, so the count starts over if the claim is created and backed up again.
    days: dict[str, int]
    # The keys of `days` whose backups are all kept, because they are the history of an existing claim of the same name.
    spared: tuple[str, ...] = ()


class Emptied(Record, frozen=True):
    """One record in place of a `MaintenanceRecord` for each repository that has neither a namespace nor backups."""

    destination: str
    # As in `MaintenanceRecord`. The names are valid only for this destination and these keys.
    keys: str
    names: tuple[str, ...]


class MaintenanceRecord(Record, frozen=True):
    """The maintenance that has been done on one repository: its keys, retention and integrity checks."""

    destination: str
    # When the leader first saw the repository.
    since: _Time
    # Identifies the password for which the repository has keys, and whether it has only the nodes' key.
    keys: str = ""
    # When retention was last applied, and with which policy.
    tidied: _Time | None = None
    policy: str = ""
    # When the repository's data was last read back, and the damage that was found then.
    checked: _Time | None = None
    damage: str = ""
    # When the last check began to read, and how many shares of the data the scheduled checks have read so far.
    check_began: _Time | None = None
    shares_read: int = 0
    # The backups that still lack some of their data after a repair: the claim's name, by the backup's short id.
    broken: dict[str, str] = {}
    # When and why the repository's maintenance last failed.
    failed: _Time | None = None
    error: str = ""
    # Set by the first retention run after the namespace was deleted.
    orphaned: Orphaned | None = None
    # None while no deleted claim of the namespace has backups, or while such backups are kept for ever.
    deleted_claims: DeletedClaims | None = None

    @property
    def sound(self) -> bool:
        """Whether all backups in the repository can be read, as far as is known."""
        return not self.damage and not self.broken


class Request(Record, frozen=True, forbid_unknown_fields=True):
    """An administrator's request for work on a repository. Removing it from the ConfigMap cancels it."""

    action: Literal["check", "repair", "remove", "rekey", "take-over"]
    repository: str
    # For `remove`: the full ids of the backups to remove.
    backups: tuple[str, ...] = ()


class Result(Record, frozen=True):
    """The outcome of a request, which takes the request's place in the ConfigMap. The requester removes it."""

    time: _Time
    message: str
    failed: bool = False


class Overview(Record, frozen=True):
    """The destination's owner and repositories: the answer at `volume_backups.LIST_PATH` without parameters."""

    destination: str
    cluster: str
    owner: str
    repositories: tuple[str, ...]


def repair_command(repository: str = "") -> str:
    """Return the command that repairs a namespace's repository, or all repositories if no namespace is named."""
    return "kybern backup check --repair" + (f" -n {repository}" if repository and repository[0] != "_" else "")


def status_of(data: Mapping[str, str]) -> Status | None:
    """Return the destination's status from the ConfigMap's data, or None if none is recorded."""
    return decode(data.get(STATUS), Status)


def records(data: Mapping[str, str], prefix: str, kind: type[T]) -> dict[str, T]:
    """Decode the records whose keys begin with `prefix`, and return them by the rest of the key. Skip invalid ones."""
    decoded = {key.removeprefix(prefix): decode(text, kind) for key, text in data.items() if key.startswith(prefix)}
    return {name: record for name, record in decoded.items() if record is not None}


def held_at(data: Mapping[str, str]) -> list[str]:
    """Return the destinations to which backups are suspended because a thief may be able to read them."""
    return data.get(HELD_AT, "").splitlines()


def why_held(data: Mapping[str, str], destination: str) -> str:
    """Return why backups to a destination are suspended and how to resume them, or an empty string if they are not."""
    if HELD_EVERYWHERE in data:
        return "backups are held until `kybern cluster lock-out` has finished and a new destination is set"
    if destination.rstrip("/") in (held.rstrip("/") for held in held_at(data)):
        remedy = "set a new one with `kybern config set volume_backup.destination=NEW`"
        return f"backups are held, because a thief may be able to read {destination}; {remedy}"
    return ""
