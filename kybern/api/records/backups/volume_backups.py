"""The backups of claims, and the annotations that schedule and record them. Pure.

A `Backup` is an entry of a restic repository's listing, as masters return it to commands. After each attempt, the
leading master writes a `LastBackup` into the claim's annotation, from which the next backup is scheduled. Claims whose
files must agree, such as those of a Compose project, are read at one moment, and their backups share a `moment` id.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from datetime import datetime
from typing import Annotated

import msgspec

from kybern.api import wellknown
from kybern.api.records.backups.namespace_uids import belongs
from kybern.api.records.record_json import Record, decode
from kybern.api.types import Object, Pod

# A GET with the parameter `namespace` returns a list of `Backup` to users who may list that namespace's claims. Users
# who may list all claims can name any `repository` instead, or pass no parameter to get an overview.
LIST_PATH = "/kybern/v1/volumebackups"
# The Secret in kube-system that holds the backups' password under the key `password`.
PASSWORD_SECRET = "volume-backup-password"  # noqa: S105 - a name
KEEP_PASSWORD = (
    "Backups cannot be read without their password. Keep a copy outside the cluster:\n"  # noqa: S105 - a message
    "  kybern backup password"
)

# Annotations on claims.
LAST_BACKUP = "backup.kybern.io/last-backup"
SCHEDULE = "backup.kybern.io/schedule"
UNFINISHED = "backup.kybern.io/unfinished"
# The id of the backup that the claim's owner keeps from expiring.
KEPT_BACKUP = "backup.kybern.io/keep"
# The id of the backup from before the last update of a Compose project, and those from before earlier ones, between
# spaces. They do not expire either. Unlike `KEPT_BACKUP`, these annotations are restored with the claim, because the
# project's restored history names those backups.
ROLLBACK_BACKUP = "backup.kybern.io/rollback"
EARLIER_ROLLBACK_BACKUPS = "backup.kybern.io/earlier-rollbacks"
MAX_EARLIER_ROLLBACK_BACKUPS = 10

# The beginning of a backup's error message when no destination is configured.
NO_DESTINATION = "backups have no destination"

# A backup that has started more often than this without succeeding or failing is reported as a finding. The limit
# allows for one change of the leading master, which makes a backup start over.
MAX_STARTS = 2

_MAX_CANDIDATES = 5


class LastBackup(Record, frozen=True):
    """A claim's last attempt at a backup, and the last one that succeeded."""

    attempted: Annotated[datetime, msgspec.Meta(tz=True)]
    # Why the attempt failed; empty if it did not.
    error: str = ""
    succeeded: Annotated[datetime, msgspec.Meta(tz=True)] | None = None
    id: str = ""
    destination: str = ""
    # Why the last successful backup may be less safe than it seems.
    warnings: tuple[str, ...] = ()
    # Whether the last successful backup is consistent, and the id of its moment, as in `Backup`.
    consistent: bool | None = None
    moment: str = ""
    # True if that backup is inconsistent only because the setting `volume_backup_pause` forbade pausing its pods.
    pause_was_off: bool = False
    # The seconds for which pods were paused for that backup.
    paused: float = 0.0
    # The claims that should have been read at the same moment as this one, and may not have been.
    apart: tuple[str, ...] = ()

    @property
    def pause_note(self) -> str:
        """A clause on how long pods were paused, to append to a sentence about the backup; empty if none were."""
        return f"; its pods were paused for {max(self.paused, 0.1):.1f} s" if self.paused else ""

    @property
    def summary(self) -> str:
        """A sentence for the user that says where the backup is, and how long pods were paused for it."""
        return f"backup {self.id[:8]} is in {self.destination}{self.pause_note}"


class Unfinished(Record, frozen=True):
    """A backup that has begun and has no outcome yet. It starts over when its master stops leading."""

    since: Annotated[datetime, msgspec.Meta(tz=True)]
    starts: Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)]
    # The id of the request that asked for the backup; empty for a scheduled backup.
    request: str = ""


class Backup(Record, frozen=True):
    """A completed backup of a claim, with the metadata that is needed to recreate the claim."""

    id: str
    claim: str
    time: datetime
    size: int = 0
    storage: str = ""
    storage_class: str = ""
    access_modes: tuple[str, ...] = ()
    claim_uid: str = ""
    # The id of the cluster that made it, and whether that is the cluster that lists it.
    # Stored (0.2.0): its backups name no cluster, and have the sequence number 0.
    cluster: str = ""
    own: bool = False
    # The backup's number in its repository. A later backup has a higher number, whatever the clocks say.
    sequence: int = 0
    # Why the backup may be less safe than it seems.
    warnings: tuple[str, ...] = ()
    # The claim's labels and annotations at the time of the backup.
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    # The snapshot's tags of the form `key=value`.
    tags: dict[str, str] = {}
    # Whether the backup holds the files as they were at one moment. None means unknown.
    # Stored (0.3.0): its agents do not say whether a backup is consistent.
    consistent: bool | None = None
    # The other claims that were backed up together with it, and a random id that all those backups share.
    together: tuple[str, ...] = ()
    moment: str = ""
    # The UID of the claim's namespace, which decides who may see the backup (`namespace_uids.py`).
    namespace_uid: str = ""
    # Set in a listing if the backup belongs to a deleted namespace whose name another namespace has taken. Only
    # administrators see such backups.
    earlier: bool = False
    # The claims that should have been read at the same moment, and are not known to have been.
    apart: tuple[str, ...] = ()

    @property
    def order(self) -> tuple[int, datetime, str]:
        """The key that sorts backups oldest first: by sequence number, and by time only where the numbers are equal."""
        return self.sequence, self.time, self.id

    @property
    def origin(self) -> str:
        """A name for the cluster that made the backup, as in "from this cluster"."""
        # Stored (0.2.0): names the origin of a backup that names no cluster.
        return "this cluster" if self.own else f"cluster {self.cluster}" if self.cluster else "version 0.2.0"

    @property
    def short_id(self) -> str:
        """The id as restic prints it."""
        return self.id[:8]


def last_backup(annotations: Mapping[str, str]) -> LastBackup | None:
    """Return the record of a claim's last backup from its annotations, or None if no backup was tried."""
    return decode(annotations.get(LAST_BACKUP), LastBackup)


def unfinished_backup(annotations: Mapping[str, str], request: str) -> Unfinished | None:
    """Return the record of a claim's unfinished backup for the request with this id, or None.

    The record is ignored if a later backup of the claim has succeeded or failed.
    """
    unfinished, last = decode(annotations.get(UNFINISHED), Unfinished), last_backup(annotations)
    if unfinished is None or unfinished.request != request or (last is not None and last.attempted > unfinished.since):
        return None
    return unfinished


def kept_backups(claims: Iterable[Object]) -> dict[str, Collection[str]]:
    """Return the ids of the backups that each claim protects from expiry, by the claim's UID."""
    kept: dict[str, Collection[str]] = {}
    for claim in claims:
        values = claim.metadata.annotations
        earlier = values.get(EARLIER_ROLLBACK_BACKUPS, "").split()[:MAX_EARLIER_ROLLBACK_BACKUPS]
        kept[claim.uid] = [*filter(None, map(values.get, (KEPT_BACKUP, ROLLBACK_BACKUP))), *earlier]
    return kept


def is_deleted_and_unused(claim: Object) -> bool:
    """Return whether a claim was deleted and no pod uses it any more.

    A deleted claim that a pod still uses needs backups.
    """
    return claim.deleting and wellknown.FINALIZER_PVC_PROTECTION not in claim.metadata.finalizers


def pods_using(claim: Object, pods: Iterable[Pod]) -> list[Pod]:
    """Return the pods that use a claim: scheduled, not finished and not being deleted.

    `pods` are those of the claim's namespace.
    """
    return [
        pod
        for pod in pods
        if pod.spec.node_name
        and not (pod.finished or pod.deleting)
        and any(
            v.persistent_volume_claim and v.persistent_volume_claim.claim_name == claim.name for v in pod.spec.volumes
        )
    ]


def flag_earlier(backups: Iterable[Backup], uids: Collection[str] | None) -> list[Backup]:
    """Return the backups oldest first, with `earlier` set on those of another namespace than that with lineage `uids`.

    Stored (0.3.0): its backups have no namespace UID. They get the UID from another backup of their claim, or else from
    the next backup that has one. Otherwise a new namespace of the same name would own them, and a restore would prefer
    them to their claim's newer backups.
    """
    ordered = sorted(backups, key=lambda backup: backup.order)
    by_claim = {one.claim_uid: one.namespace_uid for one in ordered if one.claim_uid and one.namespace_uid}
    result, following = [], ""
    for one in reversed(ordered):
        following = one.namespace_uid or following
        uid = one.namespace_uid or by_claim.get(one.claim_uid, following)
        result.append(msgspec.structs.replace(one, namespace_uid=uid, earlier=not belongs(uid, uids)))
    return result[::-1]


def choose(backups: Iterable[Backup], claim: str, prefix: str, uid: str = "") -> Backup:
    """Return the backup of a claim whose id begins with `prefix`, or the claim's newest backup if `prefix` is empty.

    Several claims may have had this name. `uid` is the UID of the claim that has it now, whose own backups are
    preferred. Without such backups, the choice between different claims is left to the user.

    Raises:
        LookupError: saying that there is none, or naming the candidates.
    """
    matching = [backup for backup in backups if backup.claim == claim and backup.id.startswith(prefix)]
    if not matching:
        raise LookupError(f"claim {claim} has no backup {prefix}".rstrip())
    if prefix and len(matching) > 1:
        raise LookupError(f"the ids of {len(matching)} backups of claim {claim} begin with {prefix}")
    matching = [backup for backup in matching if not backup.earlier] or matching
    matching.sort(key=lambda backup: backup.order)
    # A restored cluster's claims have the UIDs of the original's, and both clusters may have made backups since. This
    # cluster's own backups are preferred.
    if own := [backup for backup in matching if uid and backup.claim_uid == uid]:
        return next((backup for backup in reversed(own) if backup.own), own[-1])
    newest = sorted({backup.claim_uid: backup for backup in matching}.values(), key=lambda b: b.order, reverse=True)
    if len(newest) > 1:
        named = (f"{b.short_id} ({b.time:%Y-%m-%d %H:%M} UTC, from {b.origin})" for b in newest[:_MAX_CANDIDATES])
        raise LookupError(
            f"{len(newest)} different claims named {claim} have backups; choose with --backup among their newest: "
            + ", ".join(named)
        )
    return newest[0]
