"""Decides what to do when `up` would open a service to more clients. Pure.

`cli.shared.reachability` finds each such opening, which is called a gain. `up` carries gains out and prints them,
because the user's file asks for them. `demands.py` calls `judge_apply` for a deploy that changes objects.

A *way* is one path by which clients reach a workload, and its *door* is its kind: a site (a host and path of an
Ingress), a published port, or the pod network.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from cli.compose.cluster.objects import POLICY, WORKLOADS, ObjectName, name_of, service_of
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.https.ingresses import backend_of
from cli.compose.notes import Note, Weight
from cli.compose.observe.added_by_hand import Protection, added_to
from cli.compose.observe.observation import Goal
from cli.compose.ownership import Document
from cli.compose.plan.guards import restrictions
from cli.shared.reachability.gains import Comparison, find_gains, first_ways
from cli.shared.reachability.guards import Guard
from cli.shared.reachability.ways import Door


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
    return gains, [*restrictions.refuse_losses(routes, after, renamed), *_refuse_ways_around(gains, converted)]


def _ways_into_absent(
    state: State, after: Mapping[ObjectName, Document], renamed: Mapping[str, str]
) -> list[Comparison]:
    """Return every way into the services that the deploy adds to the project, or brings back after `down`.

    All of them are reported, because nothing says reliably how such a service was reachable when it last ran.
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
