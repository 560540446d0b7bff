"""The annotations through which volumes are backed up, restored and moved, and what they hold. Pure.

Users write a request on a claim, and the controller answers there. What a restore or move has done so far is on the
PersistentVolume, which tenants cannot write.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Literal, TypeVar

import msgspec

T = TypeVar("T")

# GET with `namespace` answers a list of `Backup`, to those who may list the namespace's claims.
LIST_PATH = "/kybern/v1/volumebackups"
# In kube-system, with the key `password`.
PASSWORD_SECRET = "volume-backup-password"  # noqa: S105 - a name
KEEP_PASSWORD = (
    "Backups cannot be read without their password. Keep a copy outside the cluster:\n"
    f"  kubectl -n kube-system get secret {PASSWORD_SECRET} -o jsonpath='{{.data.password}}' | base64 -d"
)

# On claims.
REQUEST = "backup.kybern.io/request"
RESULT = "backup.kybern.io/result"
LAST_BACKUP = "backup.kybern.io/last-backup"
SCHEDULE = "backup.kybern.io/schedule"
# On pods.
PRE_HOOK = "backup.kybern.io/pre-hook"
POST_HOOK = "backup.kybern.io/post-hook"
HOOK_CONTAINER = "backup.kybern.io/container"
HOOK_TIMEOUT = "backup.kybern.io/timeout"
PAUSE = "backup.kybern.io/pause"
# On volumes.
TRANSFER = "backup.kybern.io/transfer"

_Name = Annotated[str, msgspec.Meta(max_length=253)]


class _Record(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    pass


class Request(_Record, frozen=True, forbid_unknown_fields=True):
    """What a user asks for. Removing it from the claim cancels it."""

    id: Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
    action: Literal["backup", "restore", "move"]
    # So that a request that was copied with a claim's manifest does nothing.
    claim_uid: _Name
    # Restore: the id of the backup or its beginning, and whose backup it is. Default: this claim's newest.
    backup: _Name = ""
    source: _Name = ""
    # Restore, move: the node that gets the data.
    node: _Name = ""
    # Restore: replace files that the volume has.
    overwrite: bool = False
    # Backup: create the repository although the one with earlier backups is gone.
    init: bool = False


class Result(_Record, frozen=True):
    """How far the request with this id is."""

    id: str
    phase: Literal["Running", "Succeeded", "Failed"]
    message: str = ""
    warnings: tuple[str, ...] = ()


class LastBackup(_Record, frozen=True):
    """A claim's last attempt at a backup, and the last one that succeeded."""

    attempted: Annotated[datetime, msgspec.Meta(tz=True)]
    # Why the attempt failed; empty if it did not.
    error: str = ""
    succeeded: Annotated[datetime, msgspec.Meta(tz=True)] | None = None
    id: str = ""
    destination: str = ""
    # Why that backup may be less safe than it seems.
    warnings: tuple[str, ...] = ()


class Backup(_Record, frozen=True):
    """A backup in the repository, with what it takes to create its claim again."""

    id: str
    claim: str
    time: datetime
    size: int = 0
    storage: str = ""
    storage_class: str = ""
    access_modes: tuple[str, ...] = ()

    @property
    def short_id(self) -> str:
        """The id as restic prints it."""
        return self.id[:8]


class Directory(_Record, frozen=True):
    """Where a volume's data is."""

    node: str
    path: str
    identity: str = ""


class Transfer(_Record, frozen=True):
    """A restore or move. It has taken effect exactly if the volume's path is the target's."""

    request: str
    target: Directory
    # What is removed once it has taken effect.
    obsolete: Directory | None = None
    # Whether all that is left is to remove a directory.
    ended: bool = False


def encode(record: _Record) -> str:
    """The value of a record's annotation."""
    return msgspec.json.encode(record).decode()


def _decode(text: str | None, kind: type[T]) -> T | None:
    try:
        return msgspec.json.decode(text, type=kind) if text else None
    except (msgspec.DecodeError, RecursionError):
        return None


def request_of(annotations: Mapping[str, str]) -> Request | None:
    """The request in a claim's annotations, if there is a valid one."""
    return _decode(annotations.get(REQUEST), Request)


def result_of(annotations: Mapping[str, str]) -> Result | None:
    """The state of a claim's current or last request."""
    return _decode(annotations.get(RESULT), Result)


def last_backup(annotations: Mapping[str, str]) -> LastBackup | None:
    """The time and outcome of a claim's last backup; None if none was tried."""
    return _decode(annotations.get(LAST_BACKUP), LastBackup)


def transfer_of(annotations: Mapping[str, str]) -> Transfer | None:
    """The restore or move that a volume is part of."""
    return _decode(annotations.get(TRANSFER), Transfer)


def choose(backups: list[Backup], claim: str, prefix: str) -> Backup:
    """A claim's backup whose id begins with `prefix`; without one, its newest.

    Raises:
        LookupError: saying that there is none, or more than one.
    """
    matching = [backup for backup in backups if backup.claim == claim and backup.id.startswith(prefix)]
    if not matching:
        raise LookupError(f"claim {claim} has no backup {prefix}".rstrip())
    if prefix and len(matching) > 1:
        raise LookupError(f"the ids of {len(matching)} backups of claim {claim} begin with {prefix}")
    return max(matching, key=lambda backup: backup.time)
