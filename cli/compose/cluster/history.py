"""The stored form of the deploys that a rollback can return to. They hold passwords, so they are in Secrets. Pure.

A project's `History` is one list. An `Entry` is one deploy: its manifests (the *revision*), and a *stamp* for each
workload, by which the next deploy tells whether the user has edited it. The Secret `current` has the last entry, and
the Secret `previous` has the others. `releases/deploy_list.py` adds entries, and chooses among them.
"""

from __future__ import annotations

import base64
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import msgspec

from cli.compose import naming
from cli.compose.cluster import old_histories
from cli.compose.cluster.objects import ObjectName
from cli.compose.cluster.revisions import Revision, Stamp, unpack
from cli.compose.naming import CURRENT, PREVIOUS
from cli.compose.ownership import Document

# The Secrets, in the order in which they are written. A kill between two writes then loses no entry.
PARTS = (PREVIOUS, CURRENT, *old_histories.PARTS)
# The key in `previous` with the number of the deploy that follows its entries.
_SUCCESSOR = "successor"
# The fields of an entry, each with its key in a Secret and its type.
_FIELDS: Mapping[str, tuple[str, Any]] = {
    "number": ("number", int),
    "is_applied": (naming.APPLIED, bool),
    "is_down": ("down", bool),
    "stamps": ("stamps", dict[str, Stamp]),
    "backups": ("last-backups", dict[str, str]),
    "tried": ("tried", tuple[str, ...]),
    "steps_back": ("steps-back", int),
    "starts": ("starts", tuple[str, ...]),
    "has_restored": ("restored", bool),
}


@dataclass(frozen=True)
class Entry:
    """One deploy in a project's history. `Entry()` stands for none."""

    packed: bytes = b""
    # The deploy's number in the journal. Stored (0.4.0): its entries have none.
    number: int = 0
    # Whether the deploy has written all of its objects. That says nothing about the health of its services.
    is_applied: bool = False
    # Whether `down` has removed the project's services since this deploy.
    is_down: bool = False
    stamps: Mapping[str, Stamp] = field(default_factory=dict)
    # For each claim that the next deploy could change, the id of the backup from before that, or "" if none was made.
    backups: Mapping[str, str] = field(default_factory=dict)
    # For a `run` that has changed no service, the new images and code that its command had.
    tried: tuple[str, ...] = ()
    # For a rollback: how many entries before this one its target is, the workloads that it has yet to leave running,
    # and whether it has restored the data.
    steps_back: int = 0
    starts: tuple[str, ...] = ()
    has_restored: bool = False

    @classmethod
    def of(cls, data: Mapping[str, bytes]) -> Entry:
        """Parse an entry's keys in a Secret. A damaged value counts as absent."""
        values: dict[str, Any] = {}
        for name, (key, kind) in _FIELDS.items():
            if key in data and (value := True if kind is bool else old_histories.decoded(data[key], kind)) is not None:
                values[name] = value
        return cls(data.get("revision", b""), **values)

    @property
    def data(self) -> dict[str, bytes]:
        """The entry as keys of a Secret, which `of` parses."""
        values = {key: getattr(self, name) for name, (key, _) in _FIELDS.items()}
        data = {key: msgspec.json.encode(value, order="deterministic") for key, value in values.items() if value}
        return {"revision": self.packed, **data}

    @cached_property
    def revision(self) -> Revision | None:
        """The deploy's manifests. None if they were too large to store, or are damaged."""
        return unpack(self.packed)

    @property
    def workloads(self) -> list[Document]:
        """The manifests of the deploy's workloads."""
        return [*self.revision.documents] if self.revision else []

    def has(self, revision: Revision | None) -> bool:
        """Return whether this deploy has applied the same manifests as `revision`."""
        return self.revision is not None and revision is not None and self.revision.digest == revision.digest


@dataclass(frozen=True)
class History:
    """A project's last deploy, and those before it, oldest first."""

    current: Entry = Entry()
    earlier: tuple[Entry, ...] = ()
    # The data that the Secrets have in the cluster, by part.
    stored: Mapping[str, Mapping[str, bytes]] = field(default_factory=dict, compare=False)

    @classmethod
    def of(cls, project: str, owned: Mapping[ObjectName, Document]) -> History:
        """Read the history from the Secrets among a project's objects."""
        secrets = {part: owned.get(naming.history_secret(project, part), {}).get("data", {}) for part in PARTS}
        stored = {part: {key: base64.b64decode(text) for key, text in data.items()} for part, data in secrets.items()}
        if _SUCCESSOR not in stored[PREVIOUS]:
            *earlier, current = map(Entry.of, old_histories.entries(stored))
            return cls(current, tuple(earlier), stored)
        listed = defaultdict[int, dict[str, bytes]](dict)
        for key, value in stored[PREVIOUS].items():
            if (position := key.partition(".")[0]).isdecimal():
                listed[int(position)][key.partition(".")[2]] = value
        current, earlier = Entry.of(stored[CURRENT]), [Entry.of(listed[position]) for position in sorted(listed)]
        # A deploy that was killed between its two writes has changed no service, so its predecessor is still current.
        successor = old_histories.decoded(stored[PREVIOUS][_SUCCESSOR], int)
        if earlier and earlier[-1].number == current.number != successor and current.packed:
            earlier.pop()
        return cls(current, tuple(earlier), stored)

    @property
    def entries(self) -> tuple[Entry, ...]:
        """All deploys, oldest first."""
        return (*self.earlier, self.current)

    @property
    def previous(self) -> Entry:
        """The deploy before the last one."""
        return self.earlier[-1] if self.earlier else Entry()

    @property
    def unfinished(self) -> Revision | None:
        """The revision of the last deploy, unless all of it was applied."""
        return None if self.current.is_applied else self.current.revision

    @property
    def needs(self) -> set[ObjectName]:
        """The claims and copies of files that are kept for a rollback. Those of all entries would take much room."""
        with_backups = [each for each in self.earlier if each.backups]
        kept = (*self.entries[-3:], *with_backups[-2:])
        return {name for entry in kept if entry.revision for name in entry.revision.needs}

    def entries_in(self, part: str) -> tuple[Entry, ...]:
        """Return the entries that a Secret holds."""
        return {CURRENT: (self.current,), PREVIOUS: self.earlier}.get(part, ())

    def content(self, part: str) -> dict[str, bytes]:
        """Return the data of a Secret. It is empty if the Secret should not exist."""
        if part == CURRENT:
            return {} if self.current == Entry() else self.current.data
        entries = enumerate(self.entries_in(part))
        data = {f"{position}.{key}": value for position, entry in entries for key, value in entry.data.items()}
        return data | {_SUCCESSOR: msgspec.json.encode(self.current.number)} if data else {}
