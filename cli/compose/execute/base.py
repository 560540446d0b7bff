"""The base class of operations, the context that they run in, and the plan that lists them.

A planner in `plan/` returns a `Plan`, which is a list of operations. `session.py` runs them in their order, or prints
them in a dry run. Consecutive operations whose order does not matter run concurrently, as one *wave*. A plan that
changes objects, pods or data is a *deploy*, and gets a line in the *journal*, which `kybern compose history` shows.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import groupby, islice
from typing import ClassVar

from cli.compose.cluster.history import History
from cli.compose.cluster.objects import ProjectClient
from cli.compose.cluster.rollout import Rollout
from cli.compose.images.docker_builds import Uploads
from cli.compose.notes import Note, Output
from cli.shared.reporting import Detail, Unchanged

# The most operations that run concurrently. The lock is confirmed only between waves, so a wave must be short.
_MAX_WAVE = 128


@dataclass
class Context:
    """The client and the output that operations use, and the results that they pass on to later operations."""

    client: ProjectClient
    output: Output
    # The limit of each wait, in seconds.
    timeout: float
    uploads: Uploads
    # The project's history as its Secrets have it. The operations of `records.py` keep it up to date.
    history: History
    # By claim, the ids of the backups that this plan has made.
    backups: dict[str, str] = field(default_factory=dict)
    # By claim, the ids of the backups that this plan has made of the parent project.
    parent_backups: dict[str, str] = field(default_factory=dict)
    # By claim, the fingerprint of its files before an update. The session keeps them for a rollback after a failure.
    fingerprints: dict[str, str] = field(default_factory=dict)
    # False once a wait for stopping pods has timed out. `RequireStopped` checks it.
    has_stopped: bool = True
    # The pods that their nodes have not restarted in time, for `RequireRestarted`. A wave's copies share the set.
    not_restarted: set[str] = field(default_factory=set)

    @property
    def rollout(self) -> Rollout:
        """A `Rollout` that waits with this context's timeout, and reports to its output."""
        return Rollout(self.client, self.timeout, self.output.progress, self.output.line)


class Effect(Enum):
    """The kind of effect that an operation has. It decides whether a plan counts as a deploy."""

    # The operation changes objects, pods or data, which makes its plan a deploy.
    CHANGE = auto()
    # The operation makes a backup or names an image. It does not make its plan a deploy, but a dry run shows it.
    PREPARE = auto()
    # The operation only maintains the project's own records, or smooths a later change (as `BridgePorts` does).
    RECORD = auto()
    WAIT = auto()
    REPORT = auto()


@dataclass(frozen=True)
class Operation(ABC):
    """One step of a plan. `cause` tells the user why the step is needed, and is empty only if that is obvious."""

    cause: str
    effect: ClassVar[Effect] = Effect.CHANGE

    @abstractmethod
    def describe(self) -> str:
        """Return the operation's line in a dry run, without the cause."""

    @abstractmethod
    async def run(self, context: Context) -> None:
        """Carry out the operation. Raises UserError and StatusError."""

    def details(self) -> Sequence[str]:
        """Return further lines for a dry run with --verbose."""
        return ()

    def summary(self) -> str:
        """Return the operation's line in `kybern compose history`, or "" for none.

        Whoever may view the namespace can read that line, so it must hold no value of a variable or a secret.
        """
        return ""

    def wave(self) -> str:
        """Return the name of the operation's wave, or "" if it runs alone.

        Consecutive operations of a plan that return the same name run concurrently.
        """
        return ""

    def is_preemptible(self) -> bool:
        """Return whether another command may take the project's lock while this operation runs.

        If one does, the rest of the plan is skipped.
        """
        return False


@dataclass(frozen=True)
class Tell(Operation):
    """Prints a line."""

    text: str
    # The line for a dry run, if `text` would not be true there.
    forecast: str = ""
    effect = Effect.REPORT

    def describe(self) -> str:
        return self.forecast or self.text

    async def run(self, context: Context) -> None:
        context.output.line(self.text)


@dataclass(frozen=True)
class Plan:
    """The operations that a command carries out, in their order, and the notes that it shows."""

    operations: Sequence[Operation]
    notes: Sequence[Note] = ()
    # The number of the deploy that first applied the plan's manifests, or 0 if it applies none (`Deploy.revision`).
    revision: int = 0
    # Lines for `kybern compose history` that say which images change.
    images: Sequence[str] = ()
    # False if the plan applies services without waiting until they are healthy. Its result is then `applied`.
    is_verified: bool = True
    # Whether the project's journal is deleted after the plan.
    ends_project: bool = False

    @property
    def is_deploy(self) -> bool:
        """Whether the plan changes objects, pods or data, and not just the project's records."""
        return any(operation.effect is Effect.CHANGE for operation in self.operations)

    def waves(self) -> Iterator[list[Operation]]:
        """Yield the operations in groups. The groups run one after another, and a group's operations concurrently."""
        for wave, alike in groupby(self.operations, lambda operation: operation.wave()):
            while some := list(islice(alike, _MAX_WAVE if wave else 1)):
                yield some

    def describe(self) -> Iterator[str]:
        """Yield the lines of a dry run. Waits, records and the fields of objects are only `Detail`s."""
        for operation in self.operations:
            line = operation.describe()
            if not (operation.effect is Effect.REPORT and isinstance(line, Unchanged | Detail)):
                kind = Detail if operation.effect in (Effect.RECORD, Effect.WAIT) else type(line)
                yield kind(f"{line} ({operation.cause})" if operation.cause else line)
                yield from (Detail(f"    {detail}") for detail in operation.details())
        if not any(operation.effect in (Effect.CHANGE, Effect.PREPARE) for operation in self.operations):
            yield "Nothing would change."
