"""Collects the operations of a plan."""

from __future__ import annotations

from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.execute.base import Operation, Tell
from kybern.admin.compose.execute.records import Fail, HistoryChange, StoreRecord, Succeed
from kybern.admin.compose.mounted import Record


class Operations:
    """The operations so far, and the history and the record that they will leave."""

    def __init__(self, state: State, *, has_recovered: bool = False) -> None:
        self.all: list[Operation] = []
        self.history = state.history
        self._state = state
        self._record: Record | None = None
        if state.has_failed:
            self.add(Fail("it has never worked"))
        if has_recovered:
            self.add(Succeed("the last one has become healthy since", is_optional=True))

    def add(self, *operations: Operation) -> None:
        """Append operations."""
        for operation in operations:
            self.all.append(operation)
            if isinstance(operation, HistoryChange):
                self.history = operation.after(self.history)

    def tell(self, *lines: str) -> None:
        """Append lines for the user."""
        self.add(*(Tell("", line) for line in lines))

    def note(self, change: HistoryChange) -> None:
        """Append a change of the history, unless it changes nothing."""
        if change.after(self.history) != self.history:
            self.add(change)

    def store(self, cause: str, record: Record) -> None:
        """Append the writing of a record, unless the project has it."""
        if record != (self._record or self._state.record):
            self.add(StoreRecord(cause, record))
            self._record = record
