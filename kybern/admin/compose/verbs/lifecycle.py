"""`stop`, `start`, `restart`, `rm`, and `down` for a part of a project. All raise StatusError and UserError."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from kybern.admin.compose import naming
from kybern.admin.compose.apply import Output
from kybern.admin.compose.applying import deleting, moved_out, way_back
from kybern.admin.compose.cluster import stopping
from kybern.admin.compose.cluster.history import History
from kybern.admin.compose.cluster.objects import ObjectName, ProjectClient, containers_of, format_name, name_of
from kybern.admin.compose.cluster.rollout import Rollout
from kybern.admin.compose.cluster.state import State, read_state
from kybern.admin.compose.converting import COMPLETED, HEALTHY
from kybern.admin.compose.drafting.same_service import is_legacy
from kybern.admin.compose.mounted import Kind, locations_of
from kybern.admin.compose.ownership import Document
from kybern.admin.compose.project import Project, did_you_mean
from kybern.admin.compose.verbs import selecting
from kybern.client.interface import Propagation
from kybern.errors import UserError
from kybern.formatting import several


@dataclass(frozen=True)
class Scope:
    """The services that the user has named, and the project's file, if it was read."""

    names: Sequence[str] = ()
    project: Project | None = None

    def workloads(self, state: State) -> list[ObjectName]:
        """The workloads of the named services, or else of the file's active ones, or else all.

        Raises:
            UserError: when neither the file nor the cluster knows a name.
        """
        present = {each["name"]: name_of(workload) for workload in state.workloads for each in containers_of(workload)}
        for name in self.names if self.project is None else ():
            if naming.label(name) not in present:
                raise UserError(f"there is no service {name} in {state.project}{did_you_mean(name, present)}")
        wanted = map(naming.label, self.names or (present if self.project is None else self.project.services))
        return list(dict.fromkeys(present[label] for label in wanted if label in present))


class Lifecycle:
    """Stops and starts what has been applied. It never applies an edit of the file."""

    def __init__(self, client: ProjectClient, output: Output, timeout: float = 300.0) -> None:
        self._client = client
        self._output = output
        self._rollout = Rollout(client, timeout, output.progress)

    async def stop(self, scope: Scope, grace: int | None = None) -> None:
        """Stop services, each after those that depend on it. `grace` shortens their grace periods."""
        state = await self._state_before_stop()
        await self._stop(state, scope.workloads(state), grace)

    async def start(self, scope: Scope, *, wait: bool = False) -> None:
        """Start stopped services with their dependencies. A task that has ended runs again only if it is named."""
        state = await read_state(self._client)
        if not state.workloads:
            raise UserError(f"{state.project} has no container to start", "`kybern compose up -d` creates them")
        chosen, after = self._existing(scope, state), stopping.dependencies(self._client, state)
        # The file also knows the dependencies of a service that was never created.
        written = selecting.with_dependencies(scope.project, scope.names) if scope.project else ()
        wanted = (*(name for _, name in chosen), *map(naming.label, written))
        needed = selecting.reachable(wanted, lambda name: after.get(name, ()))
        names = [name_of(workload) for workload in state.workloads if name_of(workload)[1] in needed]
        await self._start(state, names, again=chosen if scope.names else ())
        if wait:
            await self._rollout.wait(names)

    async def restart(self, scope: Scope, grace: int | None = None, *, dependents: bool = True) -> None:
        """Stop services, and start them with new containers; also the `dependents` that have `restart: true`."""
        state = await read_state(self._client)
        names = self._existing(scope, state)
        if dependents and scope.names and scope.project is not None:
            names = Scope(selecting.with_restarted(scope.project, scope.names), scope.project).workloads(state)
        await self._stop(state, names, grace)
        await self._start(await read_state(self._client), names, again=names if scope.names else (), in_turn=False)
        mounts = (item for name in names for item in locations_of(state.owned[name]).items())
        if copied := [name for name, places in mounts if any(p.kind is Kind.FILES for p in places.values())]:
            self._output.line(f"The mounted files of {several(copied)} are copies; `kybern compose up -d` renews them.")

    async def down(
        self, scope: Scope, *, volumes: bool, orphans: bool, grace: int | None = None, all_data: bool = False
    ) -> None:
        """Remove services and those that depend on them; or the whole project, if no service would be left."""
        client, report = self._client, self._output.line
        state = await self._state_before_stop()
        after = stopping.dependencies(client, state)
        chosen = {name for _, name in scope.workloads(state)}
        if scope.names:
            chosen = set(selecting.with_dependents(after, chosen))
        present = [name_of(workload) for workload in state.workloads]
        if orphans and scope.project is not None:
            known = set(map(naming.label, (*scope.project.services, *scope.project.inactive)))
            chosen |= {name for _, name in present if name not in known}
        left = sorted(name for _, name in present if name not in chosen)
        if not left and not scope.names:
            await deleting.delete_project(
                client,
                volumes=volumes,
                report=report,
                project=scope.project,
                like_down=True,
                all_data=all_data,
                grace=grace,
            )
            return
        names = [name for name in present if name[1] in chosen]
        await deleting.delete_services(
            client, state, names, volumes=volumes, report=report, all_data=all_data, grace=grace
        )
        if not scope.names:
            report(
                f"Still there, with their volumes: {several(left)}. Their profile is not active, or they are no "
                "longer in the file. `kybern compose --profile '*' down --remove-orphans` removes everything."
            )

    async def remove(self, scope: Scope, *, stop: bool = False) -> None:
        """Remove the services that are stopped or have ended, and no others that depend on them."""
        if stop:
            await self.stop(scope)
        state = await read_state(self._client)
        chosen = (state.owned[name] for name in scope.workloads(state))
        if names := [name_of(each) for each in chosen if stopping.is_stopped(each) or stopping.has_ended(each)]:
            await deleting.delete_services(self._client, state, names, volumes=False, report=self._output.line)
        else:
            self._output.line("No service is stopped.")

    async def _state_before_stop(self) -> State:
        """Only running services can show that the last apply has worked after all."""
        state = await read_state(self._client)
        history = History(self._client, state)
        if history.unfinished is None:
            return state
        await way_back.confirm_late_success(self._client, state, history)
        return await read_state(self._client)

    def _existing(self, scope: Scope, state: State) -> list[ObjectName]:
        present = {each["name"] for workload in state.workloads for each in containers_of(workload)}
        # Compose passes over these too, and succeeds.
        for name in (name for name in scope.names if naming.label(name) not in present):
            self._output.line(f"warning: {name} has no container; `kybern compose up -d {name}` creates it")
        return scope.workloads(state)

    async def _stop(self, state: State, names: Collection[ObjectName], grace: int | None) -> None:
        running = [name for name in names if not stopping.has_ended(state.owned[name])]
        # Legacy (0.2.0): it gave an image's VOLUME no claim, so a database may have its files only in its container.
        if old := [n[1] for n in running if is_legacy(state.owned[n]) and not stopping.is_stopped(state.owned[n])]:
            problem = f"nothing was stopped: {several(old)} may have data that is only in the running container"
            raise UserError(problem, "`kybern compose up -d` finds that out, and says how to keep it")
        if not await stopping.stop_in_order(
            self._client, state, names, grace, self._output.line, self._output.progress
        ):
            raise UserError("not all services are known to have stopped")

    async def _start(
        self, state: State, names: Collection[ObjectName], again: Collection[ObjectName], *, in_turn: bool = True
    ) -> None:
        """With `in_turn`, each service waits for the conditions of its `depends_on`, which a restart does not."""
        if stale := moved_out.stale_claims(state, [state.owned[name] for name in names]):
            self._output.line(f"warning: {moved_out.warning(stale)}")
            await moved_out.mark(self._client, stale, is_stale=False)
        after = stopping.dependencies(self._client, state)
        for name in (name for group in reversed(stopping.in_stop_order(names, after)) for name in group):
            workload = state.owned[name]
            runs_again = name in again and stopping.has_ended(workload)
            if not runs_again and not stopping.is_stopped(workload):
                continue
            for condition in (HEALTHY, COMPLETED) if in_turn else ():
                awaited = [each for each in names if after.get(name[1], {}).get(each[1]) == condition]
                await self._rollout.wait(awaited, to_complete=condition == COMPLETED)
            if runs_again:
                await self._run_again(state, name)
            else:
                applied = self._as_applied(state, name)
                replicas = stopping.replicas_before(workload) or (applied["spec"].get("replicas") if applied else 1)
                await stopping.start(self._client, workload, replicas)
            self._output.line(f"{format_name(name)} started")
        for task in (state.owned[name] for name in stopping.tasks_of(state, names)):
            if stopping.is_stopped(task):
                await stopping.start(self._client, task)

    def _as_applied(self, state: State, name: ObjectName) -> Document | None:
        revision = History(self._client, state).current
        workloads = revision.as_project(state.project, self._client.namespace).workloads if revision else ()
        return next((each.document for each in workloads if name_of(each.document) == name), None)

    async def _run_again(self, state: State, name: ObjectName) -> None:
        if (document := self._as_applied(state, name)) is None:
            hint = f"`kybern compose up -d --force-recreate {name[1]}` runs it"
            raise UserError(f"{name[1]} has ended, and the last apply has no record of it", hint)
        await self._client.delete(name, Propagation.FOREGROUND)
        await self._rollout.wait_until_gone(name)
        await self._client.apply(document, force=False)
