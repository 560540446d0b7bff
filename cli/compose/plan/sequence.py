"""Collects the operations of a plan, and leaves out a write of the project's record that would change nothing."""

from __future__ import annotations

from cli.compose.cluster.state import State
from cli.compose.execute.base import Operation, Tell
from cli.compose.execute.records import StoreRecord
from cli.compose.mounted import Record


class Operations:
    """A plan under construction. It tracks the record that its operations so far will have stored."""

    def __init__(self, state: State) -> None:
        self.all: list[Operation] = []
        self._state = state
        self._record: Record | None = None

    def add(self, *operations: Operation) -> None:
        """Append operations."""
        self.all.extend(operations)

    def tell(self, *lines: str) -> None:
        """Append an operation that prints each line."""
        self.add(*(Tell("", line) for line in lines))

    def store(self, cause: str, record: Record) -> None:
        """Append an operation that stores the project's record, unless that record is stored by then."""
        if record != (self._record or self._state.record):
            self.add(StoreRecord(cause, record))
            self._record = record
