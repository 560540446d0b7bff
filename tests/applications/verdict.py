"""Decides which writes a step has lost, and whether that is Kybern's fault. Writes are numbered in their order."""

from __future__ import annotations

from collections.abc import Sequence, Set
from dataclasses import dataclass


@dataclass(frozen=True)
class Span:
    """The writes that were under way when a step began, and when it ended."""

    first: int
    last: int


@dataclass(frozen=True)
class Outcome:
    """What a step did to the acknowledged writes. With an `error`, they could not be read."""

    step: str
    kept: int = 0
    lost_old: tuple[int, ...] = ()
    lost_new: tuple[int, ...] = ()
    not_undone: tuple[int, ...] = ()
    error: str = ""

    @property
    def problems(self) -> dict[str, str]:
        """The details of each kind of problem."""
        kinds = {
            "lost writes from before the step": self.lost_old,
            "lost writes from during or after the step": self.lost_new,
            "kept writes that the backup cannot have": self.not_undone,
        }
        details = {kind: f"{len(each)} (between {each[0]} and {each[-1]})" for kind, each in kinds.items() if each}
        return {"failed": self.error} if self.error else details

    def __str__(self) -> str:
        parts = [] if self.error else [f"kept {self.kept} writes"]
        parts += [f"{kind}: {details}" for kind, details in self.problems.items()]
        return f"{self.step}: {'; '.join(parts)}"


def judge(step: str, span: Span, acknowledged: Set[int], stored: Set[int], backup: Span | None = None) -> Outcome:
    """The outcome of a step. For a restore, `backup` is the span in which its backup was made."""
    may_go = range(backup.first, span.last + 1) if backup else range(0)
    must_go = range(backup.last + 1, span.first) if backup else range(0)
    kept = acknowledged & stored
    lost = sorted(number for number in acknowledged - stored if number not in may_go)
    return Outcome(
        step,
        kept=len(kept),
        lost_old=tuple(number for number in lost if number < span.first),
        lost_new=tuple(number for number in lost if number >= span.first),
        not_undone=tuple(number for number in must_go if number in kept),
    )


def faults(kybern: Sequence[Outcome], compose: Sequence[Outcome]) -> list[Outcome]:
    """Kybern's outcomes with a kind of problem that Compose does not have in that step. Nothing excuses a failure."""
    excused = {(outcome.step, kind) for outcome in compose if not outcome.error for kind in outcome.problems}
    return [outcome for outcome in kybern if any((outcome.step, kind) not in excused for kind in outcome.problems)]
