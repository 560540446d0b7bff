"""Lets a site's routes follow their pods, and foresees the updates that fail requests all the same. Pure.

An update must fail no request to a site, or say so beforehand. The Ingress proxy holds requests while the pods of one
service are replaced, which leaves three cases to the plan:

- A host passes to a service that is not ready yet. Its Ingresses stay as they are until that service is healthy.
  Otherwise visitors would get 503 while it starts, and for good if it crashes.
- A release listens on another port. Old and new pods run side by side, so no moment is right for changing the route.
  Their Service gets `MOVED_PORTS` first, which gives each pod its requests on its own port.
- Nothing can answer for a while, because the old service must end first, or because the site passes its requests on
  to another service. The command then warns, and names the cure.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from kybern.admin.compose.cluster.objects import ObjectName, containers_of, name_of
from kybern.admin.compose.cluster.rollout import pending
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.convert.conversion import ConvertedProject
from kybern.admin.compose.convert.https.ingresses import StoredRoute, route_for, routes_in
from kybern.admin.compose.draft import keeping
from kybern.admin.compose.execute.ports import BridgePorts
from kybern.admin.compose.observe.observation import Goal
from kybern.admin.compose.ownership import Document
from kybern.admin.writers import is_stopped
from kybern.api.helpers.docker_network import MOVED_PORTS, moved_ports


@dataclass
class Switch:
    """How the routes get from the old pods to the new ones."""

    # The Ingresses that are neither applied nor removed until the `awaited` workloads are healthy.
    deferred: set[ObjectName] = field(default_factory=set)
    awaited: list[ObjectName] = field(default_factory=list)
    # These come before any change of a Service or an Ingress.
    bridges: list[BridgePorts] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def plan_switch(goal: Goal, changed: Collection[str], ending: Collection[str]) -> Switch:
    """Plan it for an apply that creates or changes the `changed` workloads, and first removes the `ending` ones."""
    state, switch = goal.state, Switch()
    running = _running(state)
    wanted = {name_of(each.document)[1]: name_of(each.document) for each in goal.converted.workloads}
    old = routes_in(state.owned.values())
    staying = {name: each for name, each in state.owned.items() if name not in goal.removals.outdated}
    new = routes_in((staying | {name_of(each): each for each in goal.converted.shared}).values())
    moves, waiting_hosts = defaultdict[str, set[tuple[int, int]]](set), set[str]()
    for before, after in _successions(old, new):
        if before.service not in running or after.service not in wanted:
            continue
        is_ready = after.service in running and after.service not in changed and not pending(running[after.service])
        if before.service == after.service:
            moves[before.service].update([(before.port, after.port)] if before.port != after.port else ())
        elif before.service in ending:
            switch.warnings.append(
                f"requests to {before.place} fail from when {before.service} stops until {after.service} has taken "
                f"over. To avoid that, first apply a file that has both services, or set the site's `maintenance`"
            )
        elif not is_ready:
            waiting_hosts.add(before.place.host)
            switch.awaited.append(wanted[after.service])
    # All routes of such a host wait. If only a restricted one did, a wider one might get its requests meanwhile.
    switch.deferred = {("Ingress", each.name) for each in (*old, *new) if each.place.host in waiting_hosts}
    for service in sorted(running.keys() - set(ending)):
        kept = {each.port for each in old if each.service == service and each.place.host in waiting_hosts}
        if (kept or moves[service]) and (stored := state.owned.get(("Service", service))):
            groups = _port_groups(stored, moves[service], is_rolling_out=bool(pending(running[service])))
            ports = sorted(kept.union(*moves[service]))
            needs_mapping = not _declared_ports(running[service]).issuperset(ports)
            switch.bridges.append(BridgePorts("its routes follow its pods", service, ports, groups, needs_mapping))
    switch.awaited, switch.warnings = list(dict.fromkeys(switch.awaited)), list(dict.fromkeys(switch.warnings))
    return switch


def _successions(old: Sequence[StoredRoute], new: Sequence[StoredRoute]) -> Iterator[tuple[StoredRoute, StoredRoute]]:
    """Yield the old and the new route of each place at which visitors reach a service, both before and after."""
    if set(old) == set(new):
        return
    for place in dict.fromkeys(each.place for each in (*old, *new)):
        before, after = route_for(place, old), route_for(place, new)
        if before and after and before.leads_to_pods and after.leads_to_pods:
            yield before, after


def _port_groups(service: Document, moves: Iterable[tuple[int, int]], *, is_rolling_out: bool) -> list[list[int]]:
    """After a release that crashes, the pods that serve are still those of the port before the last."""
    annotation = service["metadata"].get("annotations", {}).get(MOVED_PORTS, "")
    groups = moved_ports(annotation) if is_rolling_out else []
    for old, new in sorted(moves):
        earlier = next((group for group in groups if old in group), [old])
        groups = [*(group for group in groups if group is not earlier), list(dict.fromkeys((new, *earlier)))]
    return groups


def foresee_gaps(converted: ConvertedProject, state: State, changed: Collection[str]) -> Iterator[str]:
    """Yield a warning for each `changed` workload that a site depends on, and that has no pod for a while."""
    running = _running(state)
    hosts = {
        route.service: route.place.host
        for route in routes_in(converted.shared)
        if ("Ingress", route.name) in state.owned and route.service in running and route.leads_to_pods
    }
    # Dependents come after their dependencies, so one pass from the end finds all that a site needs.
    needed_by = dict(hosts)
    for workload in reversed(converted.workloads):
        if (name := name_of(workload.document)[1]) not in needed_by:
            continue
        needed_by = dict.fromkeys(workload.after, needed_by[name]) | needed_by
        is_replaced = name in changed and name in running and name not in hosts
        if is_replaced and _stops_first(workload.document, running[name], state):
            yield (
                f"{name} stops before its successor starts, so requests to {needed_by[name]} that need it fail "
                "meanwhile. If two containers can share its files, as with uploads but no database, add "
                "`deploy: {update_config: {order: start-first}}`. Otherwise set the site's `maintenance` first"
            )


def _running(state: State) -> Mapping[str, Document]:
    return {name_of(each)[1]: each for each in state.workloads if not is_stopped(each)}


def _declared_ports(workload: Document) -> set[int]:
    return {port["containerPort"] for container in containers_of(workload) for port in container.get("ports", ())}


def _stops_first(new: Document, present: Document, state: State) -> bool:
    """Whether an update leaves a service without any pod for a while."""
    if new["spec"]["template"] == keeping.last_applied(state, present)["spec"]["template"]:
        return False
    is_single = new["kind"] == "StatefulSet" and new["spec"]["replicas"] == 1
    return bool(is_single or new["spec"].get("strategy", {}).get("type") == "Recreate")
