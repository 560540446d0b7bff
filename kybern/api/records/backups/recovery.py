"""The records of the backups of the cluster's state, and of a restore from such a backup. Pure.

They are stored in two ConfigMaps in kube-system, and in an annotation on each claim that waits for its data.

A restored cluster begins as a drill: the original may still run, so settings that would disturb it are withheld until
`kybern backup take-over`.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Any

import msgspec

from kybern.api.records.record_json import Record, decode

NAMESPACE = "kube-system"
# The ConfigMap for backups of the cluster's state, and its keys: a `Status`, and the id of the latest backup request.
BACKUPS = "cluster-backup"
STATUS = "status"
REQUEST = "request"
# Its key for the `Admitted` of the last backup.
ADMITTED = "admitted"
# The ConfigMap that a restored cluster has, and the key of its `Recovery` record.
RECOVERY = "cluster-recovery"
RECORD = "recovery"
# An annotation on a claim that waits for its data. It holds an `Awaited` record.
AWAITED = "backup.kybern.io/awaited"
# On objects that the restore of a namespace has created: the id of the backup.
RESTORED_FROM = "backup.kybern.io/restored-from"

# The reasons, for the annotation `kybern.io/volume-hold`, why no pod may use a restored claim yet.
AWAITS_DATA = "it waits for its data from a backup"
NO_BACKUP = "no backup of the claim was found"
ON_LOST_MACHINE = "its volume was a directory or disk of the original's machines, and has no backup"
SHARED = "its volume is outside the cluster, where the original may still use it"
# An annotation on a volume outside the cluster during a drill: its original reclaim policy. The policy is set to Retain
# meanwhile, so that the drill cannot delete data that the original cluster still uses.
RECLAIM_POLICY = "backup.kybern.io/reclaim-policy"

_Time = Annotated[datetime, msgspec.Meta(tz=True)]


class Status(Record, frozen=True):
    """The last attempt to back up the cluster's state and images, and the last one that succeeded."""

    # The id of the last request that was answered.
    request: str = ""
    # The master that is making a backup, and the step that it is at.
    master: str = ""
    step: str = ""
    attempted: _Time | None = None
    error: str = ""
    succeeded: _Time | None = None
    id: str = ""
    destination: str = ""
    warnings: tuple[str, ...] = ()
    # How often a backup has started since one last succeeded or failed.
    starts: int = 0


class Admitted(Record, frozen=True):
    """Who has access to a cluster: the UIDs of the users' accounts, and a digest of the revocations, if it has any."""

    users: frozenset[str] = frozenset()
    revocations: str = ""

    def lacks_removal(self, present: Admitted) -> bool:
        """Whether a restore to this state would let somebody back in who has been removed since."""
        return self.revocations != present.revocations or not self.users <= present.users


class Recovery(Record, frozen=True):
    """The backup that a cluster was restored from, and the parts of the restore that are still to be done."""

    backup: str
    time: _Time
    # The master that restores the pushed images; empty once that is done.
    master: str = ""
    # The id of the backup of the pushed images that belongs to the backup of the state.
    images: str = ""
    # The progress of the images' restore, or which images the backups lack.
    images_message: str = ""
    images_failed: bool = False
    # Whether the steps that end the drill are still to be carried out, and the settings that they put back in force.
    drill: bool = False
    withheld: dict[str, Any] = {}
    # The `restore_id` of cluster.yaml; empty if the version that wrote the record did not note it.
    restore_id: str = ""
    # When the restore of the pushed images was complete.
    images_restored: _Time | None = None


class Awaited(Record, frozen=True):
    """The backup that is to be restored into a waiting claim.

    Tenants can write this annotation, which gives them no more than a restore request on the claim would.
    """

    # The backup's id; empty for the claim's newest backup.
    backup: str = ""
    # The claim's name in the backup.
    source: str = ""
    # Whether the backup is read with the namespace's grant (`grant_of`).
    granted: bool = False
    # The restore waits until this many nodes are ready.
    min_nodes: int = 1


def grant_of(namespace: str) -> str:
    """Return the name of the Secret in kube-system that lets a namespace read the backups it is restored from."""
    return f"backup-grant-for-restore-of-{namespace}"


def status_of(data: Mapping[str, str]) -> Status:
    """Return the status in the data of the ConfigMap `BACKUPS`."""
    return decode(data.get(STATUS), Status) or Status()


def recovery_of(data: Mapping[str, str]) -> Recovery | None:
    """Return the `Recovery` record in the data of the ConfigMap `RECOVERY`, or None if there is no valid one."""
    return decode(data.get(RECORD), Recovery)


def awaited_of(annotations: Mapping[str, str]) -> Awaited | None:
    """Return the backup that a claim waits for according to its annotations, or None if it waits for none."""
    return decode(annotations.get(AWAITED), Awaited)
