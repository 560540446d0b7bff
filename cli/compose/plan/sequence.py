"""Collects the operations of a plan.

A planner changes nothing, but its later decisions depend on what its earlier operations will have written. So
`Operations` keeps track of the project's *history* (the deploys that a rollback can return to) and its *record* (the
decisions about mounts and images), and `note` and `store` leave out a write that would change nothing.

A plan begins by correcting the outcome of the last deploy, if this command has found that it never worked, or that it
has become healthy after its own command had ended (`has_recovered`).
"""

from __future__ import annotations

from cli.compose.cluster.state import State
from cli.compose.execute.base import Operation, Tell
from cli.compose.execute.records import ChangeHistory, StoreRecord
from cli.compose.mounted import Record
from cli.compose.releases.state_machine import Event, Failed, Succeeded


class Operations:
    """A plan under construction. It tracks the history and the record that its operations so far will have stored."""

    def __init__(self, state: State, *, has_recovered: bool = False) -> None:
        self.all: list[Operation] = []
        self.history = state.history
        self._state = state
        self._record: Record | None = None
        if state.judged_history is not None:
            self.add(ChangeHistory("it has never worked", Failed(), is_optional=True))
        if has_recovered:
            self.add(ChangeHistory("the last one has become healthy since", Succeeded(), is_optional=True))

    def add(self, *operations: Operation) -> None:
        """Append operations, and apply their events to `history`."""
        for operation in operations:
            self.all.append(operation)
            if isinstance(operation, ChangeHistory):
                self.history = operation.event.after(self.history)

    def tell(self, *lines: str) -> None:
        """Append an operation that prints each line."""
        self.add(*(Tell("", line) for line in lines))

    def note(self, cause: str, *events: Event) -> None:
        """Append an operation for each event, unless the event would leave the history unchanged."""
        for event in events:
            if event.after(self.history) != self.history:
                self.add(ChangeHistory(cause, event))

    def store(self, cause: str, record: Record) -> None:
        """Append an operation that stores the project's record, unless that record is stored by then."""
        if record != (self._record or self._state.record):
            self.add(StoreRecord(cause, record))
            self._record = record
