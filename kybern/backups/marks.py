"""Marks: the commit records that turn restic snapshots into completed backups. Pure.

A mark is an empty snapshot that is written last, and names the snapshot with the data. Unlike `restic tag`, writing a
mark needs no exclusive lock, which the stale lock of a lost machine could block. The mark's tags say which cluster made
the backup, and give the backup the repository's next sequence number.
"""

from __future__ import annotations

import base64
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC

import msgspec

from kybern.api.records.backups import namespace_uids
from kybern.api.records.backups.volume_backups import Backup
from kybern.pb.v1 import node_agent_pb2 as pb

# Stored (0.2.0): its backups are the snapshots without this tag, so all later snapshots and marks have it.
PARTIAL = "partial"
HOST = "kybern-mark"
# The tag of a mark that records the retention settings in force when the backup was made. After a restore of the store,
# masters learn from it of later settings that the store has lost.
RETENTION = "keep"
# A tag is one argument of a command, and Linux allows 128 KiB for that.
MAX_NOTES_LENGTH = 64 << 10
_MAX_UNPACKED_BYTES = 1 << 20
_MAX_DIGITS = 19


class Notes(msgspec.Struct, frozen=True, omit_defaults=True):
    """The extra metadata that is stored with a backup: how it was read, and the claim's labels and annotations."""

    warnings: tuple[str, ...] = ()
    # The labels and annotations of the claim.
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    # These fields have the same meaning as in `Backup`.
    consistent: bool | None = None
    together: tuple[str, ...] = ()
    moment: str = ""
    apart: tuple[str, ...] = ()

    def packed(self) -> str:
        """Encode the notes as the value of a restic tag, which must not contain a comma."""
        return base64.urlsafe_b64encode(zlib.compress(msgspec.json.encode(self))).decode()

    @classmethod
    def unpacked(cls, text: str) -> Notes:
        """Decode notes from the value of a tag. An unreadable value gives notes that contain a warning."""
        if not text:
            return cls()
        try:
            data = zlib.decompressobj().decompress(base64.urlsafe_b64decode(text), _MAX_UNPACKED_BYTES)
            return msgspec.json.decode(data, type=cls)
        except (ValueError, zlib.error, msgspec.DecodeError):
            return cls(warnings=("what was noted with this backup cannot be read",))


@dataclass(frozen=True, slots=True)
class Listing:
    """A repository's snapshots, classified as completed backups, their marks, and leftovers."""

    # Oldest first.
    backups: Sequence[Backup] = ()
    # The ids of each backup's marks, by the backup's id.
    marks: Mapping[str, Sequence[str]] = field(default_factory=dict)
    # Snapshots without a mark, and marks without a snapshot.
    leftovers: Sequence[str] = ()
    next_sequence: int = 1
    # The path that each backup has saved, by the backup's id. An unknown path is empty.
    paths: Mapping[str, str] = field(default_factory=dict)

    def snapshots_of(self, backups: Iterable[Backup]) -> list[str]:
        """Return the ids of the data snapshots and the marks of these backups."""
        return [one for backup in backups for one in (*self.marks.get(backup.id, ()), backup.id)]


def tags_of(snapshot: pb.VolumeBackup) -> dict[str, str]:
    """Return a snapshot's tags of the form `key=value` as a mapping."""
    return dict(tag.partition("=")[::2] for tag in snapshot.tags if "=" in tag)


def number(tags: Mapping[str, str], key: str) -> int:
    """Return a tag's value as an integer, or 0 if the tag is missing or is not a number."""
    text = tags.get(key, "")
    return int(text) if text.isascii() and text.isdecimal() and len(text) <= _MAX_DIGITS else 0


def mark_tags(snapshot: str, cluster: str, sequence: int, notes: Notes) -> list[str]:
    """Return the tags for the mark that records a snapshot as a completed backup."""
    noted = [f"notes={notes.packed()}"] if notes != Notes() else []
    return [PARTIAL, f"marks={snapshot}", f"cluster={cluster}", f"sequence={sequence}", *noted]


def classify(snapshots: Sequence[pb.VolumeBackup], cluster: str = "", *, damaged: bool = False) -> Listing:
    """Classify a repository's snapshots as completed backups, marks and leftovers.

    `damaged` means that some snapshots are unreadable. Nothing counts as a leftover then, because the matching mark or
    data may be among the unreadable snapshots.
    """
    marks: dict[str, list[pb.VolumeBackup]] = {}
    data = []
    for snapshot in snapshots:
        if target := tags_of(snapshot).get("marks"):
            marks.setdefault(target, []).append(snapshot)
        else:
            data.append(snapshot)
    backups, marked = [], {}
    for snapshot in data:
        own = marks.get(snapshot.id) or marks.get(tags_of(snapshot).get("original", ""), [])
        if own or PARTIAL not in snapshot.tags:
            backups.append(_backup(snapshot, own[0] if own else None, cluster))
            marked[snapshot.id] = [mark.id for mark in own]
    needed = {*marked, *(mark for ids in marked.values() for mark in ids)}
    return Listing(
        sorted(backups, key=lambda backup: backup.order),
        marked,
        [] if damaged else [snapshot.id for snapshot in snapshots if snapshot.id not in needed],
        1 + max((number(tags_of(snapshot), "sequence") for snapshot in snapshots), default=0),
        {snapshot.id: snapshot.path for snapshot in data},
    )


def _backup(snapshot: pb.VolumeBackup, mark: pb.VolumeBackup | None, cluster: str) -> Backup:
    """Build a `Backup` from a snapshot and its mark.

    Stored (0.2.0): backups of that version have no mark, and their time comes from a node's clock.
    """
    tags, identity = tags_of(snapshot), tags_of(mark) if mark is not None else {}
    notes = Notes.unpacked(identity.get("notes", ""))
    return Backup(
        snapshot.id,
        snapshot.claim,
        (snapshot if mark is None else mark).time.ToDatetime(tzinfo=UTC),
        size=number(tags, "bytes"),
        storage=tags.get("storage", ""),
        storage_class=tags.get("class", ""),
        access_modes=tuple(filter(None, tags.get("modes", "").split("+"))),
        claim_uid=tags.get("uid", ""),
        cluster=identity.get("cluster", ""),
        own=bool(cluster) and identity.get("cluster") == cluster,
        sequence=number(identity, "sequence"),
        warnings=notes.warnings,
        labels=notes.labels,
        annotations=notes.annotations,
        tags=tags | {key: value for key, value in identity.items() if key == RETENTION},
        consistent=notes.consistent,
        together=notes.together,
        moment=notes.moment,
        apart=notes.apart,
        namespace_uid=tags.get(namespace_uids.TAG, ""),
    )
