"""`stop`, `start`, `restart`, `scale`, `rm` and `down`. All raise StatusError and UserError.

Each method takes the project's lock through a `Session`, checks that the Compose file is not that of another project
with the same name, reads the project's objects, and runs a plan from `plan/lifecycle.py` or `plan/down.py`. A `Scope`
has the services that the user has named, and the Compose file if there is one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial

import msgspec

from cli.compose import naming
from cli.compose.cluster import newest, shutdown
from cli.compose.cluster.objects import ObjectName, ProjectClient, images_of, name_of
from cli.compose.cluster.state import State, read_state
from cli.compose.execute.base import Plan, Tell
from cli.compose.execute.session import Session
from cli.compose.images import cluster_images
from cli.compose.load.project import Project
from cli.compose.notes import Output, require_no_blockers
from cli.compose.ownership import Document
from cli.compose.plan.guards import deleted_claims
from cli.compose.plan.lifecycle import plan_restart, plan_scale, plan_start, plan_stop
from cli.compose.verbs import service_selection
from cli.compose.verbs.namesakes import check_origin
from cli.compose.verbs.scope import Scope
from cli.shared.reporting import warning
from cli.shared.writers import is_stopped
from kybern.api.types import Pod
from kybern.claims.users import has_ended
from kybern.errors import UserError
from kybern.formatting import several

__all__ = ["Lifecycle", "Scope", "stop_within"]


class Lifecycle:
    """Stops, starts and removes the services that the cluster has. It never applies an edit of the Compose file."""

    def __init__(self, client: ProjectClient, output: Output, timeout: float = 300.0, *, dry_run: bool = False) -> None:
        self._output = output
        self._session = partial(Session, client, output, timeout=timeout, dry_run=dry_run)

    async def stop(self, scope: Scope, grace: int | None = None) -> None:
        """Stop services, each after those that depend on it. `grace` shortens their grace periods."""
        async with self._session(scope.command("stop")) as session:
            await check_origin(session, scope.project)
            await stop_within(session, scope, grace)
        self._output.line("A stopped service keeps its volumes, and no other file. `restart` keeps all.")

    async def start(self, scope: Scope, *, wait: bool = False) -> None:
        """Start stopped services with their dependencies. A task that has ended runs again only if it is named."""
        session = self._session(scope.command("start"))
        async with session.reading(read_state) as state:
            await check_origin(session, scope.project)
            if not state.workloads:
                raise UserError(f"{state.project} has no container to start", "`kybern compose up -d` creates them")
            chosen, after = self._existing(scope, state), shutdown.dependencies(state)
            # The file also knows the dependencies of a service that was never created.
            written = service_selection.with_dependencies(scope.project, scope.names) if scope.project else ()
            wanted = (*(name for _, name in chosen), *map(naming.label, written))
            needed = service_selection.reachable(wanted, lambda name: after.get(name, ()))
            names = [name_of(workload) for workload in state.workloads if name_of(workload)[1] in needed]
            moved = await cluster_images.moved_tags(session.client, state.workloads)
            plan = plan_start(state, names, chosen if scope.names else (), moved, wait=wait)
            await session.execute(plan, state, is_last=True)

    async def restart(self, scope: Scope, grace: int | None = None, *, dependents: bool = True) -> None:
        """Restart the containers of services, with their files; also the `dependents` that have `restart: true`."""

        async def read(client: ProjectClient) -> tuple[State, list[Document]]:
            return await asyncio.gather(read_state(client), client.labelled("Pod", *newest.REVISIONS.values()))

        session = self._session(scope.command("restart", *_given({"--no-deps": not dependents})))
        async with session.reading(read) as (state, documents):
            await check_origin(session, scope.project)
            names = self._existing(scope, state)
            if dependents and scope.names and scope.project is not None:
                scope = Scope(service_selection.with_restarted(scope.project, scope.names), scope.project)
                names = scope.workloads(state)
            require_no_blockers(deleted_claims.notes(state, [state.owned[name] for name in names]), strict=False)
            moved = await cluster_images.moved_tags(session.client, state.workloads)
            outdated = newest.outdated_pods([*state.workloads, *documents])
            pods = [msgspec.convert(each, Pod) for each in documents if each["kind"] == "Pod"]
            named = set(map(naming.label, scope.names))
            plan = plan_restart(state, names, named, [pod for pod in pods if pod.name not in outdated], moved, grace)
            await session.execute(plan, state, is_last=True)

    async def scale(self, numbers: Mapping[str, int], project: Project | None = None) -> None:
        """Give services these numbers of containers, until the next `up`."""
        # The lock names a verb of the history, in which `scale` has no place.
        session = self._session(Scope(list(numbers), project).command("start"))
        async with session.reading(read_state) as state:
            await check_origin(session, project)
            moved = await cluster_images.moved_tags(session.client, state.workloads)
            await session.execute(plan_scale(state, numbers, moved), state, is_last=True)

    async def down(
        self, scope: Scope, *, volumes: bool, orphans: bool, grace: int | None = None, all_data: bool = False
    ) -> None:
        """Remove services and those that depend on them; or the whole project, if no service would be left."""
        from cli.compose.plan.down import DownOptions  # noqa: PLC0415 - the other verbs do without it
        from cli.compose.verbs import removal  # noqa: PLC0415

        options = DownOptions(volumes, all_data, grace)
        flags = _given({"--volumes": volumes, "--all-data": all_data, "--remove-orphans": orphans})
        async with self._session(scope.command("down", *flags)) as session:
            await check_origin(session, scope.project, deletes_data=volumes)
            state = await read_state(session.client)
            names = removal.workloads_to_remove(scope, state, orphans=orphans)
            left = sorted(name_of(each)[1] for each in state.workloads if name_of(each) not in names)
            if not left and not scope.names:
                await session.execute(
                    await removal.read_and_plan_down(session.client, state, scope.project, options), state
                )
                return
            await session.execute(
                await removal.read_and_plan_removal(session.client, state, names, options, scope.names), state
            )
        if not scope.names:
            self._output.line(
                f"Still there, with their volumes: {several(left)}. Their profile is not active, or they are no "
                "longer in the file. `kybern compose --profile '*' down --remove-orphans` removes everything."
            )

    async def remove(self, scope: Scope, *, stop: bool = False) -> None:
        """Remove those services of the scope that are stopped or have ended. Unlike `down`, leave their dependents."""
        from cli.compose.plan.down import DownOptions  # noqa: PLC0415 - the other verbs do without it
        from cli.compose.verbs import removal  # noqa: PLC0415

        async with self._session(scope.command("rm", *_given({"--stop": stop}))) as session:
            await check_origin(session, scope.project)
            state = await read_state(session.client)
            chosen = (state.owned[name] for name in scope.to_remove(state))
            names = [name_of(each) for each in chosen if stop or is_stopped(each) or has_ended(each)]
            stops = plan_stop(state, names, None).operations if stop else ()
            plan = Plan([Tell("", "No service is stopped.")])
            if names or scope.removed(state):
                plan = await removal.read_and_plan_removal(
                    session.client, state, names, DownOptions(), scope.removed(state)
                )
            await session.execute(Plan([*stops, *plan.operations]), state)

    def _existing(self, scope: Scope, state: State) -> list[ObjectName]:
        present = images_of(state.workloads)
        # Docker Compose also skips a named service that has no container, and succeeds.
        for name in (name for name in scope.names if naming.label(name) not in present):
            self._output.line(warning(f"{name} has no container; `kybern compose up -d {name}` creates it"))
        return scope.workloads(state)


async def stop_within(session: Session, scope: Scope, grace: int | None = None) -> None:
    """Stop services as `Lifecycle.stop` does, within a session that already holds the lock."""
    state = await read_state(session.client)
    await session.execute(plan_stop(state, scope.workloads(state), grace), state)


def _given(flags: Mapping[str, bool]) -> list[str]:
    return [flag for flag, is_given in flags.items() if is_given]
