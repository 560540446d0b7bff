"""Runs every guard on a goal, and collects the steps that they require. Both `up` and a rollback use this.

A *goal* is the manifests to apply, with the project's present state and the command's options. A *guard* is a module of
this folder that looks for one kind of harm, such as data that would be left behind, and returns *notes* for the user.
`check_goal` runs all guards before it refuses, so that the user sees every blocking note at once. `up` calls it before
it builds images, so that a refusal costs no build, and again for the final plan.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from cli.compose import naming
from cli.compose.cluster.objects import WORKLOADS, ObjectName, name_of, services_of
from cli.compose.convert.converted import COMPLETED
from cli.compose.draft import renames
from cli.compose.notes import Note, require_no_blockers
from cli.compose.observe.added_by_hand import Protection
from cli.compose.observe.dry_runs import Action, Step
from cli.compose.observe.observation import Goal, Observed
from cli.compose.ownership import Document
from cli.compose.plan.guards import (
    claim_changes,
    deleted_claims,
    moved_out,
    openings,
    parent_conflicts,
    placement,
    port_protections,
    protections,
    renewal,
    restrictions,
)
from cli.shared.reachability.gains import Comparison
from cli.shared.writers import is_stopped
from kybern.claims.users import has_ended


@dataclass
class Demands:
    """The step for each object, the notes, and the further work that the guards require of a plan."""

    steps: dict[ObjectName, Step]
    notes: list[Note]
    # Workloads that must release a claim for another, or whose claim is renewed. They are deleted first, and created
    # again in the order of `depends_on`.
    stop_first: Sequence[ObjectName] = ()
    # Terminating pods that still write to a claim which another workload is about to get.
    awaited: Sequence[ObjectName] = ()
    # Claims that --renew-anon-volumes deletes after `stop_first`, and that are then created empty.
    renewed: Sequence[ObjectName] = ()
    # Claims that `move-out` or a rename has marked as out of date, and that the services use anyway.
    stale_claims: Sequence[str] = ()
    # By new Ingress or Service, the hand-added protections that it takes over from an existing one.
    inherited: Mapping[ObjectName, Protection] = field(default_factory=dict)
    # The workloads and tasks that earlier operations of the plan stop.
    stopped: Collection[ObjectName] = ()
    # The new access that the deploy gives to services, such as a published port or a site. The plan prints each.
    gains: Sequence[Comparison] = ()
    # The tasks that only run again. That is no update, and nothing that a rollback would undo.
    repeated: Collection[ObjectName] = ()

    @property
    def changed_workloads(self) -> set[str]:
        """The names of the workloads that are created or changed."""
        changed = (name for name, step in self.steps.items() if step.changes and name not in self.repeated)
        return {name for kind, name in changed if kind in WORKLOADS}


def check_goal(goal: Goal, seen: Observed) -> Demands:
    """Run all guards on a goal, and return what they require. Raises BlockedError if any note blocks."""
    converted, options, removed = goal.converted, goal.options, goal.removals.outdated
    consent = replace(options.consent, force=options.force, no_data=seen.is_data_hidden or not options.with_data)
    facts = replace(seen.facts, has_namespace=seen.has_namespace)
    verdict = claim_changes.judge(converted, goal.mounted, facts, seen.copies, removed=removed, consent=consent)
    notes = [*verdict.notes, *converted.notes, *seen.notes]
    notes += renames.changed_hostnames(converted, goal.state, goal.mounted.renamed)
    demands = Demands(_with_recreated(goal, seen.steps), notes, verdict.stop_first, verdict.awaited)
    if options.renews_volumes:
        staying = replace(facts, workloads=[each for each in facts.workloads if name_of(each) not in removed])
        renewed = renewal.plan(converted, goal.scope.recreated - goal.scope.idle, staying)
        demands.stop_first = list(dict.fromkeys((*renewed.users, *demands.stop_first)))
        demands.renewed = renewed.claims
        demands.steps |= dict.fromkeys((*renewed.users, *renewed.claims), Step(Action.CREATE))
        demands.notes += renewed.notes
    changed = [each.document for each in converted.workloads if name_of(each.document)[1] in demands.changed_workloads]
    unchanged = (name for name in map(name_of, changed) if name in seen.steps and not seen.steps[name].changes)
    demands.repeated = {name for name in unchanged if has_ended(goal.state.owned[name])} - {*demands.stop_first}
    demands.notes += deleted_claims.notes(goal.state, changed)
    demands.notes += placement.notes(goal.state, changed, seen.servers, force=options.force)
    demands.stale_claims = moved_out.stale_claims(goal.state, goal.scope.covered(converted))
    demands.notes += moved_out.notes(goal.state, demands.stale_claims, with_data=options.with_data)
    demands.inherited, about_routes = protections.plan(converted, goal.state, removed, goal.mounted.renamed)
    demands.notes += about_routes
    demands.notes += parent_conflicts.notes(converted, goal.state, goal.inheritance, consent)
    if goal.inheritance is not None:
        demands.inherited = protections.from_parent(converted, goal.state, goal.inheritance.state) | demands.inherited
    if goal.inheritance is not None and options.parent is None:
        demands.notes += parent_conflicts.refuse_lacking_secrets(goal.inheritance, demands.inherited.values())
    states = [goal.state, *([goal.inheritance.state] if goal.inheritance is not None else [])]
    # A copy publishes no ports, and so takes over no protections of them.
    is_rename = goal.inheritance is not None and not goal.inheritance.parent.is_copy
    of_ports, about_ports = port_protections.plan(
        converted, states if is_rename else states[:1], removed, goal.mounted.renamed
    )
    demands.inherited = {**demands.inherited, **of_ports}
    demands.notes += about_ports
    demands.notes += restrictions.note_left_by_hand(converted, goal.state)
    if removed or any(step.changes for step in demands.steps.values()):
        demands.gains, refusals = openings.judge_apply(goal, states, demands.inherited)
        demands.notes += refusals
    require_no_blockers(demands.notes, strict=options.strict)
    return demands


def _with_recreated(goal: Goal, observed: Mapping[ObjectName, Step]) -> dict[ObjectName, Step]:
    """Return the observed steps, changed to recreate the workloads that get new pods although they are unchanged."""
    steps = dict(observed)
    awaited = {name for each in goal.converted.workloads for name, how in each.after.items() if how == COMPLETED}
    for document in filter(goal.scope.starts, goal.scope.covered(goal.converted)):
        name = name_of(document)
        present, step = goal.state.owned.get(name), steps.get(name)
        if present is None or step is None or step.action not in (Action.KEEP, Action.CHANGE):
            continue
        asked = set(goal.scope.recreated)
        if has_ended(present):
            asked.update(awaited, map(naming.label, (*goal.options.services, *goal.options.rerun)))
            # Stored (0.6.0): its tasks lack the annotation. Their owners count on an import not being repeated.
            if naming.RUNS_AT_UP in document["spec"]["template"]["metadata"].get("annotations", ()):
                asked.add(name[1])
        if asked & services_of(document) or follows(document, goal.converted.recreated_with, goal, steps):
            steps[name] = replace(step, action=Action.RUN_AGAIN if name[0] == "Job" else Action.RECREATE)
    return steps


def follows(
    workload: Document, leaders: Mapping[str, Collection[str]], goal: Goal, steps: Mapping[ObjectName, Step]
) -> bool:
    """Return whether a workload runs and keeps its pods, while one of its services' `leaders` gets new containers."""
    name, named = name_of(workload), {each for service in services_of(workload) for each in leaders.get(service, ())}
    present = goal.state.owned.get(name)
    if not named or present is None or has_ended(present) or is_stopped(present) or steps[name].replaces_pods:
        return False
    started = filter(goal.scope.starts, goal.scope.covered(goal.converted))
    replaced = (each for each in started if name_of(each) in steps and steps[name_of(each)].replaces_pods)
    return any(named & services_of(each) for each in replaced)
