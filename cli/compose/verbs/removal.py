"""Reads what `down` and `rm` have to know of the cluster, and plans them."""

from __future__ import annotations

from collections.abc import Sequence

from cli.compose import naming
from cli.compose.cluster import shutdown
from cli.compose.cluster.objects import ObjectName, ProjectClient, images_of, name_of
from cli.compose.cluster.state import State
from cli.compose.execute.base import Plan
from cli.compose.load.project import Project
from cli.compose.ownership import is_applied
from cli.compose.plan import deletions
from cli.compose.plan.down import DownOptions, plan_down, plan_removal
from cli.compose.verbs import service_selection
from cli.compose.verbs.scope import Scope
from kybern.api.errors import Reason, StatusError
from kybern.claims import fact_reader


def workloads_to_remove(scope: Scope, state: State, *, orphans: bool) -> list[ObjectName]:
    """Return the workloads that `down` removes: the scope's, their dependents, and the `orphans` if asked for."""
    chosen = {name for _, name in scope.to_remove(state)}
    if scope.names:
        chosen = set(service_selection.with_dependents(shutdown.dependencies(state), chosen))
    present = list(map(name_of, state.workloads))
    if orphans and scope.project is not None:
        known = set(map(naming.label, (*scope.project.services, *scope.project.inactive)))
        chosen |= {name for _, name in present if name not in known}
    return [name for name in present if name[1] in chosen]


async def read_and_plan_down(
    client: ProjectClient, state: State, project: Project | None, options: DownOptions
) -> Plan:
    """Return the plan that takes the whole project down."""
    deletion = deletions.plan_deletion(
        state.project,
        state.owned,
        volumes=options.volumes,
        project=project,
        facts=await fact_reader.gather_live(client.api, client.namespace) if state.owned else None,
        all_data=options.all_data,
    )
    if deletion.keeps_data:
        return plan_down(state, deletion, options, owns_namespace=False)
    try:
        namespace = await client.find(("Namespace", client.namespace))
    except StatusError as error:
        # A role within the namespace need not cover the namespace itself.
        if error.reason != Reason.FORBIDDEN:
            raise
        namespace = None
    owns_namespace = namespace is not None and is_applied(namespace, client.project)
    return plan_down(state, deletion, options, owns_namespace=owns_namespace)


async def read_and_plan_removal(
    client: ProjectClient, state: State, names: Sequence[ObjectName], options: DownOptions, named: Sequence[str] = ()
) -> Plan:
    """Return the plan that removes these workloads, while the project stays."""
    services = set(images_of(state.owned[name] for name in names))
    facts = await fact_reader.gather_live(client.api, client.namespace)
    facts = shutdown.without_one_offs(facts, await shutdown.one_offs(client, services))
    deletion = deletions.plan_service_deletion(
        state, names, facts, volumes=options.volumes, all_data=options.all_data, named=named
    )
    return plan_removal(state, deletion, services, options)
