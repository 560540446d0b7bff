"""The annotations through which users ask for backups, restores, moves and imports, and what they hold. Pure.

A command writes a `Request` on a claim, and the leading master answers there with a `Result`. Every action but a backup
is a transfer: it fills a new directory, and then switches the claim's volume to it. Meanwhile a hold, the annotation
`kybern.io/volume-hold`, keeps pods from starting with the volume.

The progress of a transfer is a `Transfer` on the PersistentVolume, which tenants cannot write. A tenant is a user who
may not patch claims in all namespaces.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Annotated, Any, Literal

import msgspec

from kybern import reasons
from kybern.api.records.backups.volume_backups import KEPT_BACKUP, LAST_BACKUP, UNFINISHED, Backup
from kybern.api.records.record_json import Record, decode, encode

# A PUT with `namespace`, `claim`, `request`, `offset` and `last` uploads a piece of an import's archive.
# With `entry` in place of `offset` and `last`, the node imports that entry of its trash by renaming it.
# With `checksum` in place of `last`, the PUT asks to continue an interrupted import at `offset`.
# The answer is a `Receipt`.
IMPORT_PATH = "/kybern/v1/volumeimports"
# The message in an import's `Result` while its node waits for the pieces of the archive.
RECEIVING = "receiving the files"
OVER_QUOTA = "the files are larger than the claim, and a quota limits the namespace's storage; use a larger claim"
# The type of the Secrets in kube-system that hold a `Grant`, and its key there.
GRANT_TYPE = "backup.kybern.io/grant"
GRANT_KEY = "grant"
MAX_GROUP = 64

# Annotations on claims.
REQUEST = "backup.kybern.io/request"
# The store's revision when a request with `overwrite` was made. The API server writes it, so that a request which a
# restored store brings back fails instead of overwriting newer data.
REQUEST_REVISION = "backup.kybern.io/request-revision"
# The user who has made the request, if that is a tenant. The API server writes it.
REQUEST_TENANT = "backup.kybern.io/request-tenant"
# The `Hints` of the request.
REQUEST_HINTS = "backup.kybern.io/request-hints"
RESULT = "backup.kybern.io/result"
# Marks a claim that was created, with a hold, for a restore or import. The claim is deleted if that fails.
PROVISIONAL = "backup.kybern.io/provisional"
# The storage class to which a move has taken the claim's volume. Validation lets a claim's own class change only to
# this one.
MOVED_TO_CLASS = "backup.kybern.io/moved-to-class"
# Annotations on pods.
PRE_HOOK = "backup.kybern.io/pre-hook"
POST_HOOK = "backup.kybern.io/post-hook"
HOOK_CONTAINER = "backup.kybern.io/container"
HOOK_TIMEOUT = "backup.kybern.io/timeout"
PAUSE = "backup.kybern.io/pause"
# An annotation on PersistentVolumes, which holds a `Transfer`.
TRANSFER = "backup.kybern.io/transfer"
# The reason of the event which says that a transfer has left a directory that the volume does not need.
LEFTOVER_EVENT = reasons.VOLUME_LEFTOVER

_Name = Annotated[str, msgspec.Meta(max_length=253)]
# Prefixes of the annotations that describe one particular claim and its volume. A claim that is recreated from a backup
# does not get them.
_NOT_KEPT = (
    REQUEST, RESULT, PROVISIONAL, LAST_BACKUP, UNFINISHED, "kybern.io/volume-hold", "pv.kubernetes.io/",
    KEPT_BACKUP, MOVED_TO_CLASS, "volume.kubernetes.io/", "volume.beta.kubernetes.io/storage-provisioner",
)  # fmt: skip
_LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"


class Request(Record, frozen=True, forbid_unknown_fields=True):
    """A user's request to back up, restore, move, import or convert a claim. Removing the annotation cancels it."""

    id: Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
    action: Literal["backup", "restore", "move", "import", "convert"]
    # The UID of the claim that the request is for, so that a request which was copied with a claim's manifest does
    # nothing. It is empty if the claim was created together with the request (`PROVISIONAL`).
    claim_uid: _Name
    # Restore: the backup's id or a prefix of it, and the name of the claim whose backup it is. The default is this
    # claim's newest backup.
    backup: _Name = ""
    source: _Name = ""
    # Restore, move, import: the node that gets the data.
    node: _Name = ""
    # Restore, import: replace files that the volume has.
    overwrite: bool = False
    # Backup: create a new repository, although the one that had the earlier backups is missing.
    init: bool = False
    # Restore, move: the claims that change together or not at all. Each has a request with this id and this group.
    # Backup: further claims to read at the same moment, which need no request.
    group: Annotated[tuple[_Name, ...], msgspec.Meta(max_length=MAX_GROUP)] = ()
    # Restore: the Secret with the `Grant` for a backup that is not this namespace's.
    grant: _Name = ""
    # Convert: the replicated class whose parameters the volume gets.
    storage_class: _Name = ""
    # Move: the class that claim and volume get.
    to_class: _Name = ""


class Hints(Record, frozen=True):
    """Optional information from the sender of the request with this id. A master may ignore it."""

    id: str
    # Import: about how many bytes the files take.
    size: Annotated[int, msgspec.Meta(ge=0, le=1 << 62)] | None = None
    # Import: the node whose trash has the files, and which can therefore import them by a rename.
    node: _Name = ""
    # Backup: report the result without first removing expired backups, because a Compose update is waiting for it.
    tidy_later: bool = False


class Grant(Record, frozen=True):
    """An administrator's permission for the claims of the namespace `into` to get these backups of `namespace`."""

    into: str
    namespace: str
    # The full ids of the backups that may be read.
    backups: tuple[str, ...]
    # The destination that has the backups, if it is not the cluster's own. The grant's Secret then also holds the
    # `password` and the credentials for it.
    destination: str = ""
    # The UID of the namespace `into`, so that a later namespace of that name cannot use the grant.
    into_uid: str = ""


class Result(Record, frozen=True):
    """The progress or outcome of the request with this id."""

    id: str
    phase: Literal["Running", "Succeeded", "Failed"]
    message: str = ""
    warnings: tuple[str, ...] = ()


class Receipt(msgspec.Struct, frozen=True, omit_defaults=True):
    """A node's answer to the upload of a piece of an import's archive."""

    # Set only before the first byte is sent: how many bytes the node has kept of the claim's interrupted import, and
    # the key with which to compute their `kybern.formats.checksums.Checksum`.
    kept: int = 0
    key: bytes = b""
    # The answer to a checksum: whether the import continues at the checksum's offset. If not, it starts over.
    continues: bool | None = None


class Directory(Record, frozen=True):
    """A directory on a node that holds a volume's data."""

    node: str
    path: str
    # A random id that the node stores with the directory, to tell it from any other at that path. Empty until the
    # directory has been used.
    identity: str = ""


class Transfer(Record, frozen=True):
    """The record, on a PersistentVolume, of a restore, move or import that gives the volume a new directory.

    The transfer has taken effect if and only if one of its volumes already has the path of its target. From then on,
    any leader must switch the other volumes too, or the claims would hold data from different times.
    """

    request: str
    target: Directory
    # The volume's old directory, which is removed once the transfer has taken effect.
    obsolete: Directory | None = None
    # The volume's resourceVersion when `obsolete` was chosen; empty if that was not noted.
    revision: str = ""
    # Whether the transfer is over, and only the directory that the volume does not use remains to be removed.
    ended: bool = False
    # The names of the volumes that are switched together, in order, each with the identity of its target directory.
    volumes: dict[str, str] = {}
    # If the volume was created for this transfer, the uid of its claim. The volume is bound once it has the data, and
    # is deleted if the transfer fails.
    new_for: str = ""
    # Whether the target's files differ from those in `obsolete`, which is then moved to the trash instead of deleted.
    overwrites: bool = False
    # The most bytes that a quota allows the archive of an import to have; None for no limit.
    limit: int | None = None
    # The storage class that the volume and its claim get when the transfer takes effect; empty if it stays the same.
    storage_class: str = ""


def request_of(annotations: Mapping[str, str]) -> Request | None:
    """Return the request in a claim's annotations, if there is a valid one."""
    return decode(annotations.get(REQUEST), Request)


def hints_of(annotations: Mapping[str, str], request: Request) -> Hints:
    """Return the hints for a request in its claim's annotations; empty ones if there are none."""
    hints = decode(annotations.get(REQUEST_HINTS), Hints)
    return hints if hints is not None and hints.id == request.id else Hints(request.id)


def result_of(annotations: Mapping[str, str]) -> Result | None:
    """Return the result of a claim's current or last request, or None if the claim has no valid one."""
    return decode(annotations.get(RESULT), Result)


def transfer_of(annotations: Mapping[str, str]) -> Transfer | None:
    """Return the transfer in a volume's annotations, or None if there is no valid one."""
    return decode(annotations.get(TRANSFER), Transfer)


def hold_for(action: str) -> str:
    """Return the text of the volume hold for a claim that is created for a restore or an import."""
    return f"it waits for its {action}"


def kept_annotations(annotations: Mapping[str, str]) -> dict[str, str]:
    """Return those of a claim's annotations that a claim gets when it is recreated from a backup."""
    return {key: value for key, value in annotations.items() if not key.startswith(_NOT_KEPT)}


def new_claim(name: str, storage: str, storage_class: str = "", modes: tuple[str, ...] = ()) -> dict[str, Any]:
    """Build the document of a PersistentVolumeClaim. The access mode defaults to ReadWriteOnce."""
    spec: dict[str, Any] = {
        "accessModes": list(modes or ["ReadWriteOnce"]),
        "resources": {"requests": {"storage": storage}},
    }
    if storage_class:
        spec["storageClassName"] = storage_class
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}


def claim_document(name: str, backup: Backup) -> dict[str, Any]:
    """Build the document of a claim with the size, class, labels and annotations that a backup has recorded."""
    document = new_claim(name, backup.storage or str(max(backup.size, 1)), backup.storage_class, backup.access_modes)
    annotations = kept_annotations(backup.annotations)
    if name != backup.claim:
        annotations.pop(_LAST_APPLIED, None)
    document["metadata"] |= {"labels": dict(backup.labels), "annotations": annotations}
    return document


def grant_secret(name: str, grant: Grant, extra: Mapping[str, bytes] | None = None) -> dict[str, Any]:
    """Build the Secret that holds a grant.

    Masters accept grants only in kube-system, where no tenant can create one.
    """
    data = {**(extra or {}), GRANT_KEY: encode(grant).encode()}
    return {
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": "kube-system"},
        "type": GRANT_TYPE, "data": {key: base64.b64encode(value).decode() for key, value in data.items()},
    }  # fmt: skip
