"""Decides what to do when `up` or a rollback would open a service to more clients. Pure.

`cli.shared.reachability` finds each such opening, which is called a gain. `up` carries gains out and prints them,
because the user's file asks for them. A rollback has no file, so it leaves closed what is closed now. Otherwise it
would publish a database's port again that the owner has closed since the earlier deploy.

`demands.py` calls `judge_apply` for a deploy that changes objects. Before that, a rollback passes the earlier deploy's
manifests, called its *revision*, through `keep_closed`. A *way* is one path by which clients reach a workload, and its
*door* is its kind: a site (a host and path of an Ingress), a published port, or the pod network. A site in
*maintenance* shows visitors an error page instead of passing their requests on.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from msgspec import structs

from cli.compose.cluster.objects import POLICY, WORKLOADS, ObjectName, containers_of, name_of, service_of
from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.state import State
from cli.compose.convert.conversion import ConvertedProject
from cli.compose.convert.https.ingresses import backend_of, place_of, secrets_of, with_maintenance_of
from cli.compose.draft import kept_workloads
from cli.compose.notes import Note, Weight
from cli.compose.observe.added_by_hand import Protection, added_to
from cli.compose.observe.observation import Goal
from cli.compose.ownership import Document
from cli.compose.plan.guards import lacked_secrets, port_protections, restrictions
from cli.compose.releases.versions import other_images
from cli.shared.reachability.gains import Comparison, find_gains, first_ways
from cli.shared.reachability.guards import Guard
from cli.shared.reachability.ways import Door, address_of
from kybern.api.records.compose import isolation
from kybern.api.records.compose.docker_network import LOCALHOST, is_default_policy
from kybern.api.records.compose.isolation import PUBLISHED
from kybern.api.records.ingress.ingress_annotations import in_maintenance

_FIELDS = {Door.SITE: "https", Door.PORT: "ports"}


def judge_apply(
    goal: Goal, states: Sequence[State], inherited: Mapping[ObjectName, Protection]
) -> tuple[list[Comparison], list[Note]]:
    """Return the access that a goal opens, and a blocking note for any that the file has not clearly asked for.

    `states` has the project's state, followed by its parent's for a rename or a copy.
    """
    converted, renamed, removed, spared = goal.converted, goal.mounted.renamed, goal.removals.outdated, set(goal.spared)
    state = states[0]
    # The objects as they will be after the deploy, with the annotations and source ranges that were added by hand.
    after = {name: document for name, document in state.owned.items() if name not in removed}
    for document in (each for each in converted.manifests() if name_of(each) not in spared):
        stored = state.owned.get(name := name_of(document))
        by_hand = added_to(stored, state.project) if stored is not None else inherited.get(name, Protection())
        after[name] = by_hand.on(document)
    own, of_parent = _present(state), _present(states[-1])
    # Other hashes of the same passwords admit nobody else.
    own |= {name: after[name] for name in converted.rehashed & after.keys()}
    # Compare with the parent's objects as long as the project has no workloads. The NetworkPolicy for a published port
    # is dropped from the gains below, because it opens nothing by itself.
    gains = find_gains((own if state.workloads else of_parent).values(), after.values(), renamed)
    if state.history.current.revision is not None:
        printed = {(gain.way.workload, gain.way.through, gain.way.address) for gain in gains}
        ways = _ways_into_absent(state, after, renamed)
        gains += (each for each in ways if (each.way.workload, each.way.through, each.way.address) not in printed)
    gains = [gain for gain in gains if gain.way.through.kind != POLICY]
    # Restrictions must also be kept from routes that an interrupted deploy has deleted, and from the parent's routes.
    routes = {**of_parent, **_routes_in(state.last_manifests), **own}
    around = () if goal.is_rollback else _refuse_ways_around(gains, converted)
    return gains, [*restrictions.refuse_losses(routes, after, renamed), *around]


def _ways_into_absent(
    state: State, after: Mapping[ObjectName, Document], renamed: Mapping[str, str]
) -> list[Comparison]:
    """Return every way into the services that the deploy adds to the project, or brings back after `down`.

    All of them are reported, because nothing says reliably how such a service was reachable when it last ran.
    Meanwhile, a rollback may have removed its site's password, without opening anything at the time.
    """
    running = {renamed.get(name, name) for _, name in map(name_of, state.workloads)}
    if all(name in running for kind, name in after if kind in WORKLOADS):
        return []
    return [each for each in first_ways(after.values()) if each.way.workload not in running]


def _routes_in(objects: Mapping[ObjectName, Document]) -> dict[ObjectName, Document]:
    return {name: document for name, document in objects.items() if name[0] in ("Ingress", "Service", "Secret")}


def _refuse_ways_around(gains: Sequence[Comparison], converted: ConvertedProject) -> Iterator[Note]:
    """Yield a blocking note for each service that loses its restricted site and gets a published port instead.

    That happens when a file for development is deployed without its override file for production.
    """
    with_sites = {backend_of(each) for each in converted.shared if each["kind"] == "Ingress"}
    for gain in gains:
        lost_restrictions = gain.lost - {Guard.MAINTENANCE, Guard.RATE}
        if gain.way.door is Door.PORT and lost_restrictions and gain.way.workload not in with_sites:
            text = (
                f"it would lose its site, and be {gain}. If a file is missing from the command, add it with -f. "
                "To open the service, first apply the site without its restrictions, or apply once without the port"
            )
            yield Note(gain.way.workload, "ports", text, Weight.BLOCKS)


def keep_closed(revision: Revision, state: State) -> tuple[Revision, list[Note]]:
    """Return an earlier revision, edited so that a rollback to it opens nothing, and a note for each edit.

    The present restrictions, closed ports, network isolation and secret variables are kept. So is each site's
    maintenance mode, which is not part of a release.
    """
    last_good = state.history.previous.revision if state.history.unfinished else None
    present = {**_routes_in_transit(state, last_good), **_present(state)}
    # The restrictions of the last deploy's routes count even if the cluster lacks those routes.
    binding = {**_routes_in(state.last_manifests), **present}
    revision, notes = restrictions.keep_restrictions(_keep_sites_of_others(revision, state), state, binding)
    routes = [each for each in present.values() if each["kind"] == "Ingress"]
    if last_good is not None and all(kind != "Ingress" for kind, _ in state.owned):
        # Likewise, a site that such a deploy has yet to create is still in maintenance if it was before.
        routes += (each for each in last_good.shared if each["kind"] == "Ingress" and _is_in_maintenance(each))
    revision, closed = _keep_maintenance(revision, routes)
    revision, with_secrets = lacked_secrets.add_to(revision, present)
    notes += (*closed, *with_secrets)
    revision = structs.replace(revision, shared=[*revision.shared, *isolation.lacking(_objects(revision))])
    gains = find_gains(present.values(), [port_protections.as_protected(each, state) for each in _objects(revision)])
    if keeps_networks := _separates(present.values()) and not _separates(revision.shared):
        revision = _keep_networks(revision, state, present)
        notes.append(
            Note("", "networks", "they stay as they are, because the earlier apply kept none apart", Weight.DATA)
        )
    for gain in gains:
        adds_port = gain.way.door is Door.PORT and not gain.widened
        adds_route = gain.way.door is Door.SITE and gain.is_first
        if gain.way.door is Door.PORT and not gain.way.address:
            text = f"it is back on its node's network, and so {gain}"
            notes.append(Note(gain.way.workload, "network_mode", text, Weight.DATA))
        # The newer release only moved this port or route. Its new place is rolled back, so the old one must reopen, or
        # nothing would lead to the service.
        elif gain.is_moved:
            continue
        # Close the ports and routes that the rollback would add. A route that would only lack a hand-added protection
        # is left to `protections.py`, which keeps that.
        elif adds_port or adds_route:
            revision = _keep_localhost(_close(revision, gain), gain.way.workload, state, present)
            notes.append(_note_closed(gain))
    revision = _admit_published_ports(revision) if gains or keeps_networks else revision
    # Check the restrictions again: requests for a closed route now match a shorter path, which may be unrestricted.
    revision, further = restrictions.keep_restrictions(revision, state, binding)
    return revision, list(dict.fromkeys((*notes, *further)))


def _routes_in_transit(state: State, last_good: Revision | None) -> dict[ObjectName, Document]:
    """Return the routes and ports that count as present because an unfinished deploy may have yet to create them.

    A deploy deletes old routes and ports before it creates new ones. If it was killed in between, the missing ones were
    not closed on purpose. That does not hold for an Ingress which the deploy would have left as it was: somebody else
    has deleted it, along with any password that was added by hand, and a rollback must not open that site again.
    """
    if last_good is None or other_images(state.workloads, last_good):
        return {}
    before = {name_of(each): each for each in last_good.as_project(state.project, state.namespace).manifests()}
    routes = _routes_in(state.last_manifests)
    return {name: each for name, each in routes.items() if name[0] != "Ingress" or before.get(name) != each}


def _present(state: State) -> dict[ObjectName, Document]:
    """Return the objects that say how the services are reachable. For services that are down, use the history."""
    running = {name for _, name in map(name_of, state.workloads)}

    def is_down(document: Document) -> bool:
        if document["kind"] == "Ingress":
            return backend_of(document) not in running
        return document["kind"] != POLICY and (service_of(document) or name_of(document)[1]) not in running

    remembered = {name: each for name, each in state.last_manifests.items() if not running or is_down(each)}
    # After `down`, `up SERVICE` creates the other services' Services and Ingresses, but records no workloads for them.
    # So those are taken from the older deploys.
    named = state.record.last_images.keys() - running
    left_out = {name_of(each): each for each in state.last_workloads if name_of(each)[1] in named}
    return {**left_out, **remembered, **state.owned}


def _keep_sites_of_others(revision: Revision, state: State) -> Revision:
    """Return the revision with the present Ingresses of the services that neither it nor the current deploy has.

    Such a service, for example one of a profile, keeps running through the rollback, so its sites must not change.
    """
    applied = {*map(name_of, revision.documents), *state.last_manifests}
    others = {name for kind, name in map(name_of, state.workloads) if (kind, name) not in applied}

    def is_theirs(document: Document) -> bool:
        return document["kind"] == "Ingress" and backend_of(document) in others

    shared = {name_of(each): each for each in revision.shared if not is_theirs(each)}
    for route in filter(is_theirs, state.owned.values()):
        for name in state.owned.keys() & {name_of(route), *(("Secret", each) for each in secrets_of(route))}:
            shared.setdefault(name, kept_workloads.last_applied(state, state.owned[name]))
    return structs.replace(revision, shared=list(shared.values())) if others else revision


def _keep_localhost(revision: Revision, service: str, state: State, present: Mapping[ObjectName, Document]) -> Revision:
    """Return the revision with a service's present ports on 127.0.0.1, which a proxy on the node may depend on."""
    shared = {name_of(each): each for each in revision.shared}
    for name, each in present.items():
        is_local = LOCALHOST in each["metadata"].get("annotations", ()) and each["spec"].get("type") == "ClusterIP"
        if is_local and service_of(each) == service:
            shared.setdefault(name, kept_workloads.last_applied(state, each) if name in state.owned else dict(each))
    return structs.replace(revision, shared=list(shared.values()))


def _objects(revision: Revision) -> list[Document]:
    return [*revision.shared, *revision.documents]


def _separates(objects: Iterable[Document]) -> bool:
    """Return whether a project's objects have policies for networks, beside the default ones."""
    return any(not is_default_policy(each["spec"]["podSelector"]) for each in objects if each["kind"] == POLICY)


def _note_closed(gain: Comparison) -> Note:
    text = f"the earlier apply had it {gain}. That stays closed; to open it, apply a file that does"
    return Note(gain.way.workload, _FIELDS[gain.way.door], text, Weight.DATA)


def _keep_maintenance(revision: Revision, routes: Sequence[Document]) -> tuple[Revision, list[Note]]:
    """Return the revision with the maintenance mode of the present `routes`, and notes about closed sites."""

    def present_route(ingress: Document) -> Document:
        """Return the present Ingress of the same name, or else one for the same service or host.

        Among those others, one that is in maintenance is preferred.
        """
        related = [
            each
            for each in routes
            if backend_of(each) == backend_of(ingress) or place_of(each).host == place_of(ingress).host
        ]
        return max(
            related, key=lambda each: (name_of(each) == name_of(ingress), _is_in_maintenance(each)), default=ingress
        )

    shared = [
        with_maintenance_of(each, present_route(each)) if each["kind"] == "Ingress" else each
        for each in revision.shared
    ]
    closed = sorted({backend_of(each) for each in shared if each["kind"] == "Ingress" and _is_in_maintenance(each)})
    notes = [Note(service, "https", "its site stays in maintenance", Weight.DATA) for service in closed]
    return structs.replace(revision, shared=shared), notes


def _is_in_maintenance(ingress: Document) -> bool:
    return in_maintenance(ingress["metadata"].get("annotations", {}))


def _keep_networks(revision: Revision, state: State, present: Mapping[ObjectName, Document]) -> Revision:
    """Return the revision with the present NetworkPolicies, and with the pod labels that those select."""

    def network_labels(workload: Document) -> dict[str, str]:
        return dict.fromkeys(sorted(isolation.networks_in(isolation.pod_labels_of(workload))), "true")

    by_service = {
        name: network_labels(each) for (_, name), each in present.items() if "template" in each.get("spec", ())
    }
    # A service that the rollback brings back joins all networks, since the earlier deploy did not separate its
    # services.
    of_all = {key: value for labels in by_service.values() for key, value in labels.items()}
    workloads = []
    for workload in revision.workloads:
        document = copy.deepcopy(workload.document)
        document["spec"]["template"]["metadata"]["labels"] |= by_service.get(name_of(document)[1], of_all)
        workloads.append(replace(workload, document=document))
    policies = {
        name: kept_workloads.last_applied(state, each) if name in state.owned else dict(each)
        for name, each in present.items()
        if name[0] == POLICY
    }
    shared = {name_of(each): each for each in revision.shared} | policies
    return structs.replace(revision, shared=list(shared.values()), workloads=workloads)


def _admit_published_ports(revision: Revision) -> Revision:
    """Return the revision with NetworkPolicies that admit exactly its published ports."""
    others = [each for each in revision.shared if each["kind"] != POLICY or not name_of(each)[1].startswith(PUBLISHED)]
    return structs.replace(revision, shared=[*others, *isolation.published_policies(_objects(revision))])


def _close(revision: Revision, gain: Comparison) -> Revision:
    """Return the revision without the port or route of a gain. An Ingress, or a Service without ports, is dropped."""
    way, shared = gain.way, []
    for document in revision.shared:
        if name_of(document) != way.through:
            shared.append(document)
        elif ports := [port for port in document["spec"].get("ports", ()) if address_of(port) != way.address]:
            shared.append({**document, "spec": {**document["spec"], "ports": ports}})
    workloads = []
    for workload in revision.workloads:
        document = copy.deepcopy(workload.document) if name_of(workload.document) == way.through else workload.document
        for container in containers_of(document) if name_of(document) == way.through else ():
            for port in (port for port in container.get("ports", ()) if address_of(port) == way.address):
                port.pop("hostPort", None)
        workloads.append(replace(workload, document=document))
    return structs.replace(revision, shared=shared, workloads=workloads)
