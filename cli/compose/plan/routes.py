"""Orders the changes of a site's routes around those of its pods, and warns of updates that fail requests. Pure.

An update must fail no request to a site, or say so beforehand. The Ingress proxy holds requests while the pods of one
service are replaced, which leaves three cases to the plan:

- A host passes to a service that is not ready yet. Its Ingresses stay as they are until that service is healthy.
  Otherwise visitors would get 503 while it starts, and for good if it crashes. The old service ends after that.
- A release listens on another port. Old and new pods run side by side, so no moment is right for changing the route.
  Their Service first gets the annotation `MOVED_PORTS`, with which each pod gets requests on its own port.
- Nothing can answer for a while, because the old service must end first, or because the site passes its requests on to
  another service. The command then warns, and says how to avoid that.

A *route* is one Ingress, which leads a host and path to a port of a service. `objects.py` calls `plan_switch` and
`foresee_gaps` before it orders a deploy's objects.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from cli.compose.cluster.objects import ObjectName, containers_of, name_of
from cli.compose.cluster.rollout import pending
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.https.ingresses import StoredRoute, route_for, routes_in
from cli.compose.draft import kept_workloads
from cli.compose.execute.ports import BridgePorts
from cli.compose.observe.observation import Goal
from cli.compose.ownership import Document
from cli.shared.writers import is_stopped
from kybern.api.records.compose.docker_network import MOVED_PORTS, moved_ports

# The setting that warnings recommend. Nodes need a moment to stop sending connections to a terminating pod, and the pod
# must keep its port open until then.
_PAUSE = "pre_stop: [{command: sleep 2}]"


@dataclass
class Switch:
    """The order in which a deploy moves the routes from the old pods to the new ones."""

    # The Ingresses that are neither applied nor removed until the `awaited` workloads are healthy.
    deferred: set[ObjectName] = field(default_factory=set)
    awaited: list[ObjectName] = field(default_factory=list)
    # The workloads and Services that are removed only after their hosts have passed to others.
    outlasting: set[ObjectName] = field(default_factory=set)
    # Whether a route changes before the workloads do. The plan then waits for the proxies before it stops a pod.
    changes_at_once: bool = False
    # The operations that let a Service reach both old and new ports. They run before any Service or Ingress is applied.
    bridges: list[BridgePorts] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def plan_switch(goal: Goal, changed: Collection[str], ending: Collection[str]) -> Switch:
    """Plan the routes of a deploy that creates or changes the `changed` workloads, and deletes the `ending` ones."""
    state, switch = goal.state, Switch()
    running, old = _running(state), routes_in(state.owned.values())
    staying = {name: each for name, each in state.owned.items() if name not in goal.removals.outdated}
    new = routes_in((staying | {name_of(each): each for each in goal.converted.shared}).values())
    pairs = [pair for pair in _successions(old, new) if pair[0].service in running] if ending or old != new else []
    # The hosts that get a new restriction. Their routes cannot wait for a new service, which may never become ready.
    restricted = {after.place.host for before, after in pairs if not after.restrictions <= before.restrictions}
    # `moves` has by service the pairs of old and new port. `waiting_hosts` keep their old routes until the new service
    # is healthy.
    moves, waiting_hosts = defaultdict[str, set[tuple[int, int]]](set), set[str]()
    for before, after in pairs:
        host, is_same = before.place.host, before.service == after.service
        if is_same and before.port != after.port:
            moves[before.service].add((before.port, after.port))
        if not after.leads_to_pods:
            # Maintenance that begins with an update must be in force before the first pod stops.
            switch.changes_at_once |= before.leads_to_pods and bool(changed)
        elif text := _inevitable_gap(before, after, goal, ending):
            switch.warnings.append(text)
        elif _is_ready_for(before, after, old, running, ending):
            switch.changes_at_once |= not is_same
        elif host in restricted:
            switch.warnings.append(
                f"requests to {host} fail until {after.service} is ready, because its new restrictions cannot wait. "
                "To avoid that, first apply them alone"
            )
        else:
            waiting_hosts.add(host)
            needed = _needed_by({after.service: host}, goal.converted)
            names = (name_of(each.document) for each in goal.converted.workloads)
            switch.awaited += (n for n in names if n[1] == after.service or (n[1] in needed and n[1] in changed))
        if host in waiting_hosts and not is_same and _drops_port(before, goal.converted):
            switch.warnings.append(
                f"requests to {host} fail until {after.service} is ready, unless {before.service} still listens on "
                f"port {before.port}. To avoid that, change its port in an apply of its own"
            )
        if not is_same and before.service in ending and _may_overlap(running[before.service]):
            switch.outlasting.update(_own_objects(before.service, state))
    # All routes of a waiting host are deferred together. If only a restricted one were, a route with a shorter path
    # might get its requests meanwhile.
    switch.deferred = {("Ingress", each.name) for each in (*old, *new) if each.place.host in waiting_hosts}
    # Keep each remaining service reachable on the ports that its deferred routes use, and on both ports of a move.
    for service in sorted(running.keys() - set(ending).difference(name for _, name in switch.outlasting)):
        kept = {each.port for each in old if each.service == service and each.place.host in waiting_hosts}
        if (kept or moves[service]) and (stored := state.owned.get(("Service", service))):
            groups = _port_groups(stored, moves[service], is_rolling_out=bool(pending(running[service])))
            ports = sorted(kept.union(*moves[service]))
            needs_mapping = not _ports(running[service]).issuperset(ports)
            switch.bridges.append(BridgePorts("its routes follow its pods", service, ports, groups, needs_mapping))
    switch.awaited, switch.warnings = list(dict.fromkeys(switch.awaited)), list(dict.fromkeys(switch.warnings))
    return switch


def _successions(old: Sequence[StoredRoute], new: Sequence[StoredRoute]) -> Iterator[tuple[StoredRoute, StoredRoute]]:
    """Yield the old and the new route of each host and path that leads to a service now, and keeps a route."""
    for place in dict.fromkeys(each.place for each in (*old, *new)):
        before, after = route_for(place, old), route_for(place, new)
        if before and after and before.port and not before.is_redirect:
            yield before, after


def _inevitable_gap(before: StoredRoute, after: StoredRoute, goal: Goal, ending: Collection[str]) -> str:
    """Return a warning if requests to a route fail whatever the order of the changes. Otherwise return ""."""
    if before.service not in ending:
        return ""
    if all(name_of(each.document)[1] != after.service for each in goal.converted.workloads):
        return f"requests to {before.place} fail once {before.service} is removed, until an `up` brings a service back"
    if before.service == after.service or _may_overlap(_running(goal.state)[before.service]):
        return ""
    return (
        f"requests to {before.place} fail from when {before.service} stops until {after.service} has taken over. To "
        "avoid that, set the site's `maintenance` first"
    )


def _drops_port(route: StoredRoute, converted: ConvertedProject) -> bool:
    """Return whether the new manifest of a route's service declares ports, and the route's port is not among them."""
    ports = (_ports(each.document) for each in converted.workloads if name_of(each.document)[1] == route.service)
    return any(each and route.port not in each for each in ports)


def _is_ready_for(
    before: StoredRoute,
    after: StoredRoute,
    old: Sequence[StoredRoute],
    running: Mapping[str, Document],
    ending: Collection[str],
) -> bool:
    """Return whether a route can change at once, because the pods that run now can take its requests.

    If those pods are then replaced, the proxy holds the requests.
    """
    if before.service == after.service:
        # The route must wait if its new port is another route's old port. The old pods would answer there with the
        # other route's pages, which may be restricted.
        return before.port == after.port or all(
            (each.service, each.port) != (after.service, after.port) for each in old
        )
    successor = running.get(after.service)
    return bool(
        successor and after.service not in ending and not pending(successor) and after.port in _ports(successor)
    )


def _port_groups(service: Document, moves: Iterable[tuple[int, int]], *, is_rolling_out: bool) -> list[list[int]]:
    """Return the groups for a Service's `MOVED_PORTS`: each new port, followed by the ports that it replaces.

    While a rollout is unfinished, the stored groups are kept. After a release that crashes, the pods that still serve
    listen on the port before the last one.
    """
    annotation = service["metadata"].get("annotations", {}).get(MOVED_PORTS, "")
    stored = moved_ports(annotation) if is_rolling_out else []
    groups = [[new, *next((group for group in stored if old in group), [old])] for old, new in sorted(moves)]
    groups += (group for group in stored if all(old not in group for old, _ in moves))
    return [list(dict.fromkeys(group)) for group in groups]


def _may_overlap(workload: Document) -> bool:
    """Return whether a workload can keep running beside its successor.

    That needs a Deployment with rolling updates, and without claims, host paths or host ports.
    """
    spec, pod = workload["spec"], workload["spec"]["template"]["spec"]
    has_data = any("persistentVolumeClaim" in each or "hostPath" in each for each in pod.get("volumes", ()))
    has_ports = pod.get("hostNetwork") or any("hostPort" in each for each in _port_entries(workload))
    is_rolling = workload["kind"] == "Deployment" and spec.get("strategy", {}).get("type") != "Recreate"
    return is_rolling and not has_data and not has_ports


def _own_objects(service: str, state: State) -> Iterator[ObjectName]:
    """Yield the names of a service's Deployment and of its Service of the same name.

    The Services of its published ports are left out, because its successor may need those ports.
    """
    yield from (name for name in state.owned if name[1] == service and name[0] in ("Deployment", "Service"))


def _needed_by(hosts: Mapping[str, str], converted: ConvertedProject) -> dict[str, str]:
    """Map the services in `hosts`, and all that they depend on, to a host whose requests need them."""
    needed = dict(hosts)
    # Workloads are sorted with dependencies first, so one backward pass also finds the indirect dependencies.
    for workload in reversed(converted.workloads):
        if (name := name_of(workload.document)[1]) in needed:
            needed = dict.fromkeys(workload.after, needed[name]) | needed
    return needed


def foresee_gaps(converted: ConvertedProject, state: State, changed: Collection[str]) -> Iterator[str]:
    """Yield a warning for each `changed` workload that a site's service depends on, and whose update has downtime."""
    running = _running(state)
    served = {each.place.host: each.service for each in routes_in(state.owned.values()) if each.service in running}
    hosts = {
        route.service: route.place.host
        for route in routes_in(converted.shared)
        if route.place.host in served and route.leads_to_pods
    }
    needed = _needed_by(hosts, converted)
    for new in (each.document for each in converted.workloads):
        name = name_of(new)[1]
        if name in hosts or name not in needed or name not in changed or name not in running:
            continue
        present = kept_workloads.last_applied(state, running[name])
        is_replaced = new["kind"] != present["kind"] or new["spec"]["template"] != present["spec"]["template"]
        # A service that has a route itself keeps it while its pods are replaced, so the proxy holds its requests.
        if is_replaced and (text := _gap_of(new, present, is_held=name in served.values())):
            yield f"{name} {text.replace('{}', f'requests to {needed[name]} that need it')}"


def _gap_of(new: Document, present: Document, *, is_held: bool) -> str:
    """Return why updating a workload fails the requests that another service passes to it, and how to avoid that.

    The caller replaces `{}` in the text with a description of those requests. The text is empty if none fails.
    """
    is_single = new["kind"] == "StatefulSet" and new["spec"]["replicas"] == 1
    if not is_held and (is_single or new["spec"].get("strategy", {}).get("type") == "Recreate"):
        return (
            "stops before its successor starts, so {} fail meanwhile. If two containers can share its files, as with "
            f"uploads but no database, give it `order: start-first`, a `healthcheck` and `{_PAUSE}`. Otherwise set the "
            "site's `maintenance` first"
        )
    if not is_held and new["kind"] != present["kind"]:
        return "stops before its successor starts this once, so {} fail meanwhile. Set the site's `maintenance` first"
    has_check = any("readinessProbe" in each for each in containers_of(new))
    has_pause = is_held or any("preStop" in each.get("lifecycle", ()) for each in containers_of(present))
    cures = [cure for cure, is_there in (("a `healthcheck`", has_check), (f"`{_PAUSE}`", has_pause)) if not is_there]
    if cures and _ports(new):
        return f"is replaced, and a few {{}} may fail. Later updates fail none if it has {' and '.join(cures)}"
    return ""


def _running(state: State) -> Mapping[str, Document]:
    return {name_of(each)[1]: each for each in state.workloads if not is_stopped(each)}


def _port_entries(workload: Document) -> list[Document]:
    return [port for container in containers_of(workload) for port in container.get("ports", ())]


def _ports(workload: Document) -> set[int]:
    return {port["containerPort"] for port in _port_entries(workload)}
