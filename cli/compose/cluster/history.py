"""The stored form of the deploys that a rollback can return to. They hold passwords, so they are in Secrets. Pure.

A project's `History` has four *slots*, each of which is one Secret: `current`, `previous`, `way-back` and `earlier`. An
`Entry` is one deploy: its manifests (the *revision*), whether it has succeeded, its backups, and a *stamp* for each
workload, by which the next deploy tells whether the user has edited it. The *rollback point* is the entry to which
`--rollback --with-data` returns. The *phase* of its backups says what has happened to the claims since they were made.

`releases/state_machine.py` explains the slots and the phases, and is the only module that changes them.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Literal, TypeVar

import msgspec

from cli.compose import naming, ownership
from cli.compose.cluster.objects import (
    ObjectName,
    images_of,
)
from cli.compose.cluster.revisions import Revision, Stamp, unpack
from cli.compose.cluster.slots import CURRENT, EARLIER, PREVIOUS, SUCCEEDED, WAY_BACK, secret_name
from cli.compose.convert.service.config_objects import content_object
from cli.compose.ownership import RECORD, ROLE
from kybern.document import Document
from kybern.images.manifests import PREVIOUS_IMAGE

T = TypeVar("T")
Phase = Literal["", "used", "returned", "restored"]


class Backups(msgspec.Struct, frozen=True, omit_defaults=True):
    """The backups of a project's claims that were made just before a newer release replaced an entry's images."""

    # By claim, the id of its backup.
    claims: dict[str, str] = {}
    phase: Phase = ""
    # In the phase `used`, the Unix time until which the next update keeps these backups as its rollback point.
    # Stored (0.5.0): that version does not set it.
    hold_until: int | None = None


@dataclass(frozen=True)
class Entry:
    """One deploy in a project's history, and its outcome. `Entry()` stands for an empty slot."""

    packed: bytes = b""
    has_succeeded: bool = False
    # Whether `down` has removed the project's services since this deploy.
    is_down: bool = False
    stamps: Mapping[str, Stamp] = field(default_factory=dict)
    backups: Backups = field(default_factory=Backups)
    # If this deploy's rollback point is in the slot `way-back`, the `mark` of that entry.
    way_back: str = ""
    # The journal's number of the deploy that first applied these manifests. Stored (0.4.0): its entries have none.
    number: int = 0

    @classmethod
    def of(cls, data: Mapping[str, bytes]) -> Entry:
        """Parse the data of a slot's Secret. A damaged value counts as absent."""
        return cls(
            data.get("revision", b""),
            SUCCEEDED in data,
            "down" in data,
            _decoded(data.get("stamps"), dict[str, Stamp], {}),
            _decoded(data.get("backups"), Backups, Backups()),
            data.get(WAY_BACK, b"").decode(errors="replace"),
            _decoded(data.get("number"), int, 0),
        )

    @property
    def data(self) -> dict[str, bytes]:
        """The entry as the data of a Secret, which `of` parses."""
        values = {SUCCEEDED: self.has_succeeded, "down": self.is_down, "stamps": self.stamps, "number": self.number}
        data = {key: msgspec.json.encode(value, order="deterministic") for key, value in values.items() if value}
        if self.backups.claims:
            data["backups"] = msgspec.json.encode(self.backups)
        if self.way_back:
            data[WAY_BACK] = self.way_back.encode()
        return {"revision": self.packed, **data}

    @cached_property
    def revision(self) -> Revision | None:
        """The manifests that the deploy has applied. None if they were too large to store, or are damaged."""
        return unpack(self.packed)

    @property
    def workloads(self) -> list[Document]:
        """The manifests of the deploy's workloads."""
        return self.revision.documents if self.revision else []

    @property
    def mark(self) -> str:
        """A digest of the entry's backup ids, by which another entry's `way_back` refers to it."""
        return hashlib.sha256(msgspec.json.encode(self.backups.claims, order="deterministic")).hexdigest()

    def has(self, revision: Revision | None) -> bool:
        """Return whether this deploy has applied the same manifests as `revision`."""
        return self.revision is not None and revision is not None and self.revision.digest == revision.digest


@dataclass(frozen=True)
class History:
    """The deploys that a project's Secrets hold, by slot."""

    # The last deploy, which may have failed, and the last one that has succeeded before it.
    current: Entry = Entry()
    previous: Entry = Entry()
    # The deploy from before the present images, once deploys without new images have pushed it out of `previous`.
    way_back: Entry = Entry()
    # By number, the packed revisions of successful deploys that are older than `previous`.
    earlier: Mapping[int, bytes] = field(default_factory=dict)

    @classmethod
    def of(cls, project: str, owned: Mapping[ObjectName, ownership.Document]) -> History:
        """Read the history from the Secrets among a project's objects."""

        def data(slot: str) -> dict[str, bytes]:
            stored = owned.get(secret_name(project, slot), {}).get("data", {})
            return {key: base64.b64decode(value) for key, value in stored.items()}

        earlier = {int(key): packed for key, packed in data(EARLIER).items() if key.isdecimal()}
        return cls(Entry.of(data(CURRENT)), Entry.of(data(PREVIOUS)), Entry.of(data(WAY_BACK)), earlier)

    @property
    def entries(self) -> dict[str, Entry]:
        """The entries by slot, without those of `earlier`."""
        return {CURRENT: self.current, PREVIOUS: self.previous, WAY_BACK: self.way_back}

    @property
    def all_entries(self) -> Iterator[Entry]:
        """The current deploy, the previous one, and those of `earlier`, newest first."""
        yield from (self.current, self.previous)
        yield from (Entry(self.earlier[number]) for number in sorted(self.earlier, reverse=True))

    @property
    def unfinished(self) -> Revision | None:
        """The revision of the last deploy, unless that is recorded as successful."""
        return None if self.current.has_succeeded else self.current.revision

    @property
    def needs(self) -> set[ObjectName]:
        """The claims and copies of files that a rollback to one of `entries` would need."""
        return {name for entry in self.entries.values() if entry.revision for name in entry.revision.needs}

    def numbered(self, number: int) -> Entry | None:
        """Return the entry of the successful deploy with this number, or None if the history does not keep it."""
        for entry in self.entries.values():
            if number and entry.number == number and entry.has_succeeded:
                return entry
        return Entry(self.earlier[number], has_succeeded=True, number=number) if number in self.earlier else None

    def with_entry(self, slot: str, entry: Entry) -> History:
        """Return the history with another entry in a slot."""
        entries = {**self.entries, slot: entry}
        return History(entries[CURRENT], entries[PREVIOUS], entries[WAY_BACK], self.earlier)

    def content(self, slot: str) -> dict[str, bytes]:
        """Return the data of a slot's Secret. It is empty if the Secret should not exist."""
        if slot == EARLIER:
            return {str(number): packed for number, packed in self.earlier.items()}
        return {} if self.entries[slot] == Entry() else self.entries[slot].data

    def secret(self, project: str, slot: str) -> Document:
        """Return a slot's Secret.

        Its annotations name the images that a rollback needs, so that the cluster keeps them.
        """
        entries = map(Entry, self.earlier.values()) if slot == EARLIER else [self.entries[slot]]
        images = sorted({image for entry in entries for image in images_of(entry.workloads).values()})
        document = content_object(*secret_name(project, slot), self.content(slot))
        document["metadata"]["labels"] = {naming.PROJECT: project, ROLE: RECORD}
        document["metadata"]["annotations"] = {f"{PREVIOUS_IMAGE}{n}": image for n, image in enumerate(images)}
        return document


def _decoded(text: bytes | None, kind: type[T], otherwise: T) -> T:
    try:
        return msgspec.json.decode(text, type=kind) if text else otherwise
    except msgspec.MsgspecError:
        return otherwise
