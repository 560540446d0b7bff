"""The journal of a Compose project: its lock, and its last deploys. Commands write it, and masters read it.

A deploy is one run of a `kybern compose` command that changes the project, such as `up` or `stop`. The command takes
the lock, records its deploy as running, renews the lock while it works, and finally records the result. If the lock
expires first, the command is presumed dead, and its deploy counts as cut off unless it had made all its changes.

The journal is a ConfigMap, so that whoever may view the namespace can read it. For that reason it must hold no value of
a variable or a secret.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from enum import StrEnum
from typing import Annotated, Literal, TypeVar

import msgspec

from kybern.struct import Frozen, replace

T = TypeVar("T")
Moment = Annotated[datetime, msgspec.Meta(tz=True)]
Verb = Literal["up", "down", "stop", "start", "restart", "rm", "pull", "build", "move-out"]

# The value of the label compose.kybern.io/role on the journal's ConfigMap.
ROLE = "journal"
MAX_DEPLOYS = 30
# The seconds after which a lock that is not renewed has expired.
LOCK_SECONDS = 20.0
# The only options with which a recorded command is shown to users. Others, such as -n and --context, could point the
# command at another project.
_OPTIONS = frozenset({
    "-d", "--all-data", "--atomic", "--build", "--copy-again", "--force-conflicts", "--host-folders-on", "--https",
    "--leave-behind", "--mount", "--no-backup", "--no-build", "--no-data", "--no-deps", "--no-recreate",
    "--no-route-labels", "--no-start", "--remove-orphans", "--rename", "--rollback", "--route-labels", "--scale",
    "--set-aside", "--share", "--skip-mount", "--stop", "--to", "--volume-size", "--volumes", "--with-data",
    "--copy-from", "--rename-from",
})  # fmt: skip


class Result(StrEnum):
    """The outcome of a deploy, or that it is still running."""

    RUNNING = "running"
    # All changes were made, and nobody has waited for the services to become healthy.
    APPLIED = "applied"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CUT_OFF = "cut off"


class Command(Frozen, omit_defaults=True):
    """A deploy's command line after `kybern compose`, with which it can be repeated."""

    verb: Verb
    arguments: tuple[str, ...] = ()
    # Whether the command reads the project's Compose file.
    has_file: bool = False
    # Whether the command covers all services, and so supersedes whatever an earlier command has left half done.
    is_whole: bool = False

    def __str__(self) -> str:
        return " ".join((self.verb, *self.arguments))

    @property
    def has_known_options(self) -> bool:
        """Whether the command has only known options, and so may be shown for pasting.

        A tenant can write the journal, and could otherwise trick an administrator into running it against another
        project.
        """
        return all(word.partition("=")[0] in _OPTIONS for word in self.arguments if word.startswith("-"))

    def words(self, project: str, namespace: str) -> list[str]:
        """Return the words of the full command line. Check `has_known_options` before showing them to a user."""
        words = ["kybern", "compose", "-p", project]
        if namespace != project:
            words += ["-n", namespace]
        if self.has_file:
            words += ["-f", "."]
        return [*words, self.verb, *self.arguments]


class Holder(Frozen, omit_defaults=True):
    """The running command that holds the project's lock."""

    id: str
    user: str
    computer: str
    verb: str
    # When the command last renewed the lock, by the clock of its own computer.
    renewed: Moment
    # Whether the command has made its changes and is only waiting, so that another command may take over the lock.
    gives_way: bool = False

    def __str__(self) -> str:
        return f"`{self.verb}` by {self.user} on {self.computer}"


class Origin(Frozen, rename="camel", omit_defaults=True):
    """The computer, folder and git repository from which a project was deployed."""

    computer: str
    folder: str
    # The remotes of the folder's git repository, each as host and path, and the folder's path within that repository.
    # `inner_path` is None if the folder is not in one.
    remotes: tuple[str, ...] = ()
    inner_path: str | None = None

    def __str__(self) -> str:
        return f"{self.folder} on {self.computer}" + "".join(f" ({remote})" for remote in self.remotes[:1])


class Deploy(Frozen, omit_defaults=True):
    """One command that has changed the project."""

    number: int
    started: Moment
    user: str
    command: Command
    result: Result
    # The git commit of the project's folder. It ends with -dirty if tracked files had other changes.
    commit: str = ""
    changes: tuple[str, ...] = ()
    # The number of the deploy that first applied the same manifests as this one. It is 0 if this one applies none.
    revision: int = 0
    # Set only by a command that applies the Compose file.
    # Stored (0.5.0): that version records no origin.
    origin: Origin | None = None


class _Write(Frozen):
    time: Moment | None = None


class _Metadata(Frozen, rename="camel"):
    managed_fields: tuple[_Write, ...] = ()


class _Stored(Frozen):
    metadata: _Metadata = _Metadata()
    data: dict[str, str] = msgspec.field(default_factory=dict)


class Journal(Frozen):
    """The content of the journal's ConfigMap: the lock's holder, the deploys, and the notes that were shown."""

    holder: Holder | None = None
    # Oldest first.
    deploys: tuple[Deploy, ...] = ()
    # Digests of the notes that `up` has shown.
    notes: tuple[str, ...] = ()

    @classmethod
    def of(cls, data: Mapping[str, str]) -> Journal:
        """Parse the ConfigMap's data. A damaged deploy is skipped, and a damaged lock counts as free."""
        items = _decoded(data.get("deploys", ""), list[msgspec.Raw]) or []
        deploys = filter(None, (_decoded(bytes(item), Deploy) for item in items[-MAX_DEPLOYS:]))
        return cls(_decoded(data.get("lock", ""), Holder), tuple(deploys), tuple(data.get("notes", "").split()))

    @classmethod
    def by_server_clock(cls, config_map: bytes) -> Journal:
        """Parse the whole ConfigMap's JSON, and date the lock's renewal by the API server's time of the last write.

        The holder's own clock may be wrong.
        """
        stored = _decoded(config_map, _Stored) or _Stored()
        journal = cls.of(stored.data)
        times = [write.time for write in stored.metadata.managed_fields if write.time]
        if journal.holder is None or not times:
            return journal
        return replace(journal, holder=replace(journal.holder, renewed=max(times)))

    @property
    def data(self) -> dict[str, str]:
        """The journal as the ConfigMap's data, which `of` parses."""
        return {
            "lock": msgspec.json.encode(self.holder).decode() if self.holder else "",
            "deploys": msgspec.json.encode(self.deploys).decode(),
            "notes": " ".join(self.notes),
        }

    @property
    def unfinished(self) -> Deploy | None:
        """The latest deploy that was cut off and still needs to be repeated, or None if later deploys supersede it."""
        later: list[Command] = []
        is_started = False
        for deploy in reversed(self.deploys):
            # A successful `start` of all services supersedes an interrupted command that had stopped them. Repeating a
            # rollback with data would even discard what the services have written since.
            stops = deploy.command.verb in ("stop", "restart") or "--with-data" in deploy.command.arguments
            if deploy.result is Result.CUT_OFF and deploy.command not in later and not (stops and is_started):
                return deploy
            if deploy.command.is_whole:
                return None
            later.append(deploy.command)
            is_started |= str(deploy.command) == "start" and deploy.result is Result.SUCCEEDED
        return None

    def with_deploy(self, deploy: Deploy) -> Journal:
        """Return the journal with this deploy added, or replacing the one of the same number.

        A full journal first drops deploys that applied no manifests, so that nightly restarts do not push out those
        that did.
        """
        kept = [each for each in self.deploys if each.number != deploy.number]
        if len(kept) >= MAX_DEPLOYS:
            kept.remove(next((each for each in kept if not each.revision and each != self.unfinished), kept[0]))
        return replace(self, deploys=(*kept, deploy))

    def ended(self, result: Result) -> Journal:
        """Return the journal with this result recorded for the running deploy."""
        deploys = (replace(each, result=result) if each.result is Result.RUNNING else each for each in self.deploys)
        return replace(self, deploys=tuple(deploys))

    def abandoned(self) -> Journal:
        """Return the journal as it is once the lock's holder has died, without the lock.

        The running deploy counts as applied if it had made all its changes, and otherwise as cut off.
        """
        has_applied = self.holder is not None and self.holder.gives_way
        return replace(self.ended(Result.APPLIED if has_applied else Result.CUT_OFF), holder=None)

    def at(self, now: datetime, margin: float = LOCK_SECONDS) -> Journal:
        """Return the journal as it is at `now`, which is `abandoned` if the lock has expired.

        `margin` is how many seconds the reader's clock may be ahead of the holder's.
        """
        is_held = self.holder is not None and is_fresh(self.holder.renewed, now, margin)
        return self if is_held else self.abandoned()


def is_fresh(renewed: datetime, now: datetime, margin: float = LOCK_SECONDS) -> bool:
    """Return whether a lock is still valid at `now`. `margin` is how many seconds that clock may be ahead."""
    return (now - renewed).total_seconds() < LOCK_SECONDS + margin


def name_for(project: str) -> str:
    """Return the name of the ConfigMap that holds a project's journal."""
    return f"compose.{project}.deploys"


def history_name(project: str, part: str) -> str:
    """Return the name of one of the Secrets with the manifests of a project's deploys, `current` or `previous`."""
    return f"compose.{project}.{part}"


def kept_numbers(data: Mapping[str, bytes]) -> set[int]:
    """Return the numbers of the deploys whose manifests such a Secret has. `cli/compose/cluster/history.py` writes it.

    No manifest is unpacked, because a tenant can write them.
    """
    prefixes = (key.removesuffix("revision") for key, packed in data.items() if key.endswith("revision") and packed)
    numbers = (_decoded(data.get(f"{prefix}number", b""), int) for prefix in prefixes)
    return {number for number in numbers if number is not None and number > 0}


def _decoded(text: str | bytes, kind: type[T]) -> T | None:
    try:
        return msgspec.json.decode(text, type=kind)
    except (msgspec.MsgspecError, RecursionError):
        return None
