"""`kybern compose wait`: waits until the containers of services have exited, and returns their exit codes."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from cli.compose import naming
from cli.compose.cluster.objects import ProjectClient
from cli.compose.notes import Output
from cli.compose.verbs.attached import TERMINATED
from cli.compose.verbs.containers import Container, containers, outdated_pods
from cli.compose.verbs.scope import Scope
from cli.shared import waiting
from cli.shared.reporting import warning
from kybern.api.records.compose import finished_pods
from kybern.document import Document
from kybern.errors import UserError
from kybern.formatting import several


class Exits:
    """Collects the first exit code of each container of some services. Pure.

    The services in `run_once` have no `restart`. Docker would have left them down after a failure, while Kybern may
    have restarted a server before this command began. That failure counts, or tests could pass at their second run.
    """

    def __init__(self, services: Collection[str], run_once: Collection[str]) -> None:
        self._services = services
        self._run_once = run_once
        # By service and name: how often a container had been restarted when it was first seen, and its exit code.
        self._restarts: dict[tuple[str, str], int] = {}
        self.codes: dict[tuple[str, str], int] = {}
        # The services that have run more than once, although Docker would not have restarted them.
        self.repeated: set[str] = set()

    def note(self, found: Sequence[Container]) -> bool:
        """Record the exits among the present containers, and return whether all containers have exited."""
        own = [each for each in found if each.service in self._services and not each.one_off]
        self.repeated.update(each.service for each in own if self._has_failed_before(each))
        # A container with its service's own name stands for a workload that has no pod.
        has_ended = {each.service: each for each in own if each.name == each.service and each.state == "exited"}
        for each in (each for each in own if each.service not in has_ended and each.created_at):
            key = each.service, each.name
            if each.ends > self._restarts.setdefault(key, each.restarts) or self._has_failed_before(each):
                self.codes.setdefault(key, self._code_of(each))
        # A pod that has disappeared was stopped or replaced, and counts as terminated, unless its workload has recorded
        # its exit code.
        for key in self._restarts.keys() - {(each.service, each.name) for each in own}:
            ending = has_ended.get(key[0])
            self.codes.setdefault(key, self._code_of(ending) if ending and ending.created_at else TERMINATED)
        for service in has_ended.keys() - {service for service, _ in self.codes}:
            self.codes[service, service] = self._code_of(has_ended[service])
        ended = {service for service, _ in self.codes}
        return self.codes.keys() >= self._restarts.keys() and all(each.service in ended for each in own)

    def _has_failed_before(self, container: Container) -> bool:
        return container.service in self._run_once and container.earlier_exit_code != 0

    def _code_of(self, container: Container) -> int:
        return container.earlier_exit_code if self._has_failed_before(container) else container.exit_code


async def wait_for_exits(client: ProjectClient, scope: Scope, output: Output) -> dict[str, int]:
    """Return the exit codes by the names of the containers, once all containers of the services have exited.

    Raises:
        UserError: when the services are stopped, or have no container.
        StatusError: the API refuses.
    """
    written = scope.project.services if scope.project else {}
    run_once = {naming.label(name) for name in scope.names if not _has_policy(written.get(name, {}))}
    found = await containers(client)
    # Without the file, only a pod's annotation shows that its service has no `restart: always`.
    run_once -= set() if written else {each.service for each in found if finished_pods.RESTART not in each.annotations}
    named = set(map(naming.label, scope.names))
    services = {each.service for each in found if each.service in named and not each.one_off and not _is_stopped(each)}
    if not services:
        raise UserError(f"no container of {several(scope.names)} runs", "`kybern compose up -d` starts the services")
    exits, outdated = Exits(services, run_once), await outdated_pods(client)

    async def look() -> bool:
        return exits.note([each for each in await containers(client) if each.name not in outdated])

    await waiting.until(look, client.watching_all("Pod"), every=1)
    for service in sorted(exits.repeated):
        output.line(warning(f'{service} had failed and was restarted before `wait`; `restart: "no"` runs it only once'))
    return {name: code for (_, name), code in exits.codes.items()}


def _has_policy(service: Document) -> bool:
    return bool(service.get("restart") or (service.get("deploy") or {}).get("restart_policy"))


def _is_stopped(container: Container) -> bool:
    return container.state == "exited" and container.created_at is None
