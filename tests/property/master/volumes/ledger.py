"""The rows that databases have committed, and what their owners have given up. It uses none of the product's code.

A row is an empty file. Each commit also renames the file `at-ROW`, so files that were read at different times show.
"""

import itertools
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from tests.property.master.volumes.edges import names_in

HEAD = "at-"
_ROW = "w"


def rows_of(names):
    return {name for name in names if name.startswith(_ROW)}


def rows_in(directory):
    return rows_of(names_in(directory))


def is_torn(names):
    """Whether a database's files are in a state that never existed."""
    return any(name.startswith(HEAD) and name.removeprefix(HEAD) not in names for name in names)


def number_of(row):
    return int(row.removeprefix(_ROW))


def listed(rows):
    return ", ".join(sorted(rows, key=number_of))


@dataclass(frozen=True)
class Mount:
    # The namespace and the mount path. They stay the same when a service, a volume or a claim is replaced.
    database: str
    claim_uid: str
    directory: Path


@dataclass(eq=False)
class Container:
    name: str
    mounts: list[Mount]
    # The epoch of the store in which it started.
    epoch: int
    image: str = ""
    is_paused: bool = False
    # The rows of each of its commits, one for each mount.
    commits: list[set[str]] = field(default_factory=list)


@dataclass
class _Seen:
    """What a database had at its last commit, and the containers that it has had."""

    claim_uid: str = ""
    rows: set[str] = field(default_factory=set)
    writers: list[Container] = field(default_factory=list)
    may_leave: bool = False


class Ledger:
    def __init__(self, history):
        self._history = history
        self._numbers = itertools.count(1)
        self.epoch = 0
        # By claim uid, the rows that a container has written or found there and that must be on a disk.
        self._held = defaultdict[str, set[str]](set)
        # Of these, the rows that an overwrite has replaced.
        self._replaced = defaultdict[str, set[str]](set)
        self._deleted = set[str]()
        self._ever_deleted = set[str]()
        self._seen = defaultdict[str, _Seen](_Seen)
        # By database, the row that it has got under Docker since it moved out.
        self.elsewhere = dict[str, str]()
        # By node and path, the namespace whose per-node volume it is.
        self._folders = dict[tuple[str, str], str]()

    def write_to_folder(self, node, path, namespace):
        self._history.effects["per-node volume written"] += 1
        if (owner := self._folders.setdefault((node, path), namespace)) != namespace:
            self._history.violate(f"copy writes to its original: {namespace} has {path} of {owner}")

    def new_row(self):
        return f"{_ROW}{next(self._numbers)}"

    def commit(self, container, mount, *, claim_is_live):
        names, row = names_in(mount.directory), self.new_row()
        (mount.directory / row).touch()
        if head := next((name for name in names if name.startswith(HEAD)), None):
            (mount.directory / head).rename(mount.directory / f"{HEAD}{row}")
        else:
            (mount.directory / f"{HEAD}{row}").touch()
        self._history.effects["row committed"] += 1
        self._history.tell(f"    {container.name} commits {row} in {mount.directory}")
        rows = {row, *rows_of(names)}
        # What a container from before a restore of the store writes is owed, but may end up set aside.
        if container.epoch == self.epoch:
            self._check_continuity(container, mount, rows)
        self._held[mount.claim_uid] |= rows
        self._replaced[mount.claim_uid] -= rows
        if claim_is_live:
            self._deleted.discard(mount.claim_uid)
        return row

    def _check_continuity(self, container, mount, rows):
        seen = self._seen[mount.database]
        if (newest := self.elsewhere.pop(mount.database, None)) and newest not in rows:
            self._history.violate(f"stale after a move: {mount.database} lacks Docker's {newest}")
        if container not in seen.writers:
            seen.writers.append(container)
        if (last := seen.writers[-1]) is not container:
            self._history.violate(f"two writers: {container.name} commits to {mount.database} after {last.name}")
        elif seen.may_leave and mount.claim_uid != seen.claim_uid:
            seen.may_leave = False
        elif missing := (seen.rows - rows) & self._live(seen.claim_uid):
            self._history.violate(f"back in time: {mount.database} lacks {listed(missing)}, and nobody asked for that")
        seen.claim_uid, seen.rows = mount.claim_uid, rows

    # --- what people decide

    def delete(self, claim_uid):
        self._deleted.add(claim_uid)
        self._ever_deleted.add(claim_uid)

    def begins_to_go(self, claim_uid):
        """A claim is being deleted. That excuses nothing unless its owner has asked for it."""
        self._deleted |= {claim_uid} & self._ever_deleted

    def replace(self, claim_uid, rows):
        self._replaced[claim_uid] |= rows

    def undelete(self, rows):
        """These rows pass from a deleted claim to another, whose owner decides about them from now on."""
        for claim_uid in self._deleted:
            self.replace(claim_uid, rows)

    def go_back(self, claim_uid):
        """The owner has asked for other files in a claim whose node is lost. Its rows stay live on that node."""
        for seen in self._seen.values():
            if seen.claim_uid == claim_uid:
                seen.rows = set()

    def give_up(self, claim_uid, rows):
        """The owner has agreed to lose these rows at once."""
        self._held[claim_uid] -= rows

    def leave(self, database):
        """The owner has agreed that a database's next claim lacks its rows, which stay in the present claim."""
        self._seen[database].may_leave = True

    def set_store_back(self):
        """Any database may go back in time. The store may also have a deletion again that it had forgotten."""
        self.epoch += 1
        self._seen.clear()
        self.elsewhere.clear()
        self._deleted |= self._ever_deleted

    def release(self, rows):
        """The time of these rows in the trash is over. Those that a claim still has stay owed."""
        for claim_uid, held in self._held.items():
            held -= rows - self._live(claim_uid)  # noqa: PLW2901

    # --- what is owed

    def _live(self, claim_uid):
        return set() if claim_uid in self._deleted else self._held[claim_uid] - self._replaced[claim_uid]

    def live(self):
        """The rows that nobody has deleted or replaced."""
        return set[str]().union(*map(self._live, list(self._held)))

    def owed(self):
        """The rows that must be in a claim or in the trash."""
        return set[str]().union(*self._held.values())

    def last_rows(self, database):
        """The rows of a database at its last commit in this epoch."""
        return self._seen[database].rows
