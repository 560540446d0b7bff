"""Decides when an `up` without --detach ends by itself, and with which exit code."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime

from cli.compose import naming
from cli.compose.cluster.objects import ProjectClient
from cli.compose.verbs.containers import Container, containers

# The code of a container that SIGTERM has ended.
TERMINATED = 143


@dataclass(frozen=True)
class Ending:
    """The options that end an attached `up`, such as --abort-on-container-exit, and the exits from before it."""

    services: Sequence[str]
    on_exit: bool = False
    on_failure: bool = False
    exit_code_from: str = ""
    # As in Compose, only the services that the user has named count, and not their dependencies.
    named: Sequence[str] = ()
    # The tasks that another service waits for. Their success is what lets the run begin, so it does not end it.
    awaited: Sequence[str] = ()
    began: datetime = field(default_factory=lambda: datetime.now(UTC))
    # How often each container had ended before.
    before: Mapping[tuple[str, str, datetime | None], int] = field(default_factory=dict)

    async def from_now(self, client: ProjectClient) -> Ending:
        """Return a copy that ignores the exits which have happened so far. Raises StatusError."""
        return replace(self, before={_key(each): each.ends for each in await containers(client)})

    def exit_code(self, found: Sequence[Container]) -> int | None:
        """Return the command's exit code, or None if it has to keep running. Pure."""
        own, causes = self._watched(found), self.causes(found)
        if not causes and any(each.state != "exited" for each in own):
            return None
        if self.exit_code_from:
            label = naming.label(self.exit_code_from)
            chosen = [each for each in own if each.service == label and each.created_at and each.ends]
            return chosen[0].exit_code if chosen else TERMINATED
        return causes[0].exit_code if causes else 0

    def causes(self, found: Sequence[Container]) -> list[Container]:
        """Return the containers whose exit makes the command stop the other services. Pure."""
        own = self._watched(found)
        ended = [each for each in own if each.created_at and each.ends > self.before.get(_key(each), 0)]
        awaited = {naming.label(name) for name in self.awaited if name != self.exit_code_from}
        ended = [each for each in ended if each.exit_code or each.service not in awaited]
        return [each for each in ended if self.on_exit or (self.on_failure and each.exit_code)]

    def _watched(self, found: Sequence[Container]) -> list[Container]:
        labels = set(map(naming.label, filter(None, (*(self.named or self.services), self.exit_code_from))))
        return [each for each in found if each.service in labels and not each.one_off]

    def aborts(self, code: int) -> bool:
        """Return whether the command stops the remaining services when it ends by itself with this code. Pure."""
        return self.on_exit or (self.on_failure and code != 0)


def _key(container: Container) -> tuple[str, str, datetime | None]:
    # A StatefulSet's new pod has the name of the old one.
    return container.name, container.service, container.created_at
