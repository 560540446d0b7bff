"""A line on the terminal that shows what a command is waiting for, with a bar while it sends data."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rich.progress import Progress


class ProgressLine:
    """Shows nothing unless standard error is a terminal. Close it before printing anything else."""

    def __init__(self) -> None:
        self._bar: Progress | None = None

    def progress(self, title: str, done: int = 0, total: int = 0) -> None:
        """Show a title, and how many bytes are done. `total` may be an estimate, and is 0 if unknown."""
        if not sys.stderr.isatty():
            return
        if self._bar is None:
            self._bar = _start(with_bytes=done > 0)
        self._bar.update(
            self._bar.task_ids[0], description=title, completed=done, total=max(total, done) if total else None
        )

    def close(self) -> None:
        """Remove the line, until the next call of `progress`."""
        if self._bar is not None:
            self._bar.stop()
            self._bar = None


def _start(*, with_bytes: bool) -> Progress:
    from rich import console, progress  # noqa: PLC0415 - most runs wait for nothing

    columns = [progress.SpinnerColumn(), progress.TextColumn("{task.description}", markup=False)]
    if with_bytes:
        columns += [progress.BarColumn(), progress.DownloadColumn(binary_units=True), progress.TransferSpeedColumn()]
    bar = progress.Progress(*columns, console=console.Console(stderr=True), transient=True, redirect_stdout=False)
    bar.add_task("", total=None)
    bar.start()
    return bar
