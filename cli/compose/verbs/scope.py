"""Chooses the workloads on which a command such as `stop` or `down` acts. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from cli.compose import naming
from cli.compose.cluster.objects import ObjectName, containers_of, name_of
from cli.compose.load.project import Project, did_you_mean
from cli.compose.ownership import Document
from kybern.api.records.compose.deploys import Command, Verb
from kybern.errors import UserError

if TYPE_CHECKING:
    from cli.compose.cluster.state import State


@dataclass(frozen=True)
class Scope:
    """The services that the user has named, and the project's file, if it was read."""

    names: Sequence[str] = ()
    project: Project | None = None

    @property
    def size(self) -> int:
        """The number of services in the scope, as far as that is known without the cluster."""
        return len(self.names or (self.project.services if self.project else ()))

    def workloads(self, state: State) -> list[ObjectName]:
        """Return the scope's workloads among those that the project has in the cluster; see `among`."""
        return self.among(state.workloads, state.project)

    def removed(self, state: State) -> list[str]:
        """Return the named services whose workloads an earlier `down` or `rm` has deleted.

        If that command was cut off, their Services may be left.
        """
        present = {each["name"] for workload in state.workloads for each in containers_of(workload)}
        absent = (name for name in self.names if naming.label(name) not in present)
        return [name for name in absent if naming.label(name) in state.record.last_images]

    def to_remove(self, state: State) -> list[ObjectName]:
        """Return the scope's workloads, skipping services that are `removed`, so that a command can be repeated."""
        removed = self.removed(state)
        names = [name for name in self.names if name not in removed]
        return [] if removed and not names else Scope(names, self.project).workloads(state)

    def among(self, workloads: Sequence[Document], project: str) -> list[ObjectName]:
        """Return the workloads of the named services, or else of the file's active ones, or without a file all.

        Raises:
            UserError: when neither the file nor the cluster knows a name.
        """
        present = {each["name"]: name_of(workload) for workload in workloads for each in containers_of(workload)}
        for name in self.names if self.project is None else ():
            if naming.label(name) not in present:
                raise UserError(f"there is no service {name} in {project}{did_you_mean(name, present)}")
        wanted = map(naming.label, self.names or (present if self.project is None else self.project.services))
        return list(dict.fromkeys(present[label] for label in wanted if label in present))

    def command(self, verb: Verb, *flags: str) -> Command:
        """Return the command line that the journal records for a verb with this scope."""
        is_whole = verb == "down" and not self.names
        return Command(verb, (*flags, *self.names), has_file=self.project is not None, is_whole=is_whole)
