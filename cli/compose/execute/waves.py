"""Runs the operations of a wave concurrently, and prints their lines in the order of their plan."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from cli.compose.execute.base import Context, Operation
from cli.compose.notes import Note, Output
from cli.shared.waiting import all_of


@dataclass
class _HeldOutput:
    """Collects an operation's lines, to be printed once its wave has ended."""

    output: Output
    lines: list[str] = field(default_factory=list)

    def line(self, text: str) -> None:
        self.lines.append(text)

    def progress(self, title: str, done: int = 0, total: int = 0) -> None:
        self.output.progress(title, done, total)

    def notes(self, notes: Sequence[Note]) -> None:
        self.output.notes(notes)


async def run_wave(wave: Sequence[Operation], context: Context) -> None:
    """Run operations concurrently. Raises as `Operation.run` does.

    Each gets a copy of the context, so only an operation that runs alone can assign a field for later operations.
    """
    if len(wave) == 1:
        await wave[0].run(context)
        return
    held = [(operation, _HeldOutput(context.output)) for operation in wave]
    try:
        await all_of(operation.run(replace(context, output=output)) for operation, output in held)
    finally:
        for _, output in held:
            for line in output.lines:
                context.output.line(line)
