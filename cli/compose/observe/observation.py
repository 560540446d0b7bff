"""Reads all that the plan of a deploy or a rollback depends on. It changes nothing, and raises StatusError.

The planners are pure, so `verbs/up.py` and `verbs/rollback.py` first describe the deploy as a `Goal`, and call
`observe` for it. That sends the manifests as dry runs, finds this computer's data for new claims and its edits of
writable folders, and checks for conflicts with other projects. The result, `Observed`, goes to the guards and the
planner.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

import msgspec

from cli.compose.cluster import shutdown
from cli.compose.cluster.objects import CLAIM, WORKLOADS, ObjectName, ProjectClient, name_of, references
from cli.compose.cluster.parents import Inheritance
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.draft import support
from cli.compose.draft.options import ApplyOptions
from cli.compose.draft.partial_apply import Scope
from cli.compose.images.inspection import Inspector
from cli.compose.mounted import COPY_PREFIX, Mounted
from cli.compose.notes import Note, Weight
from cli.compose.observe import (
    claim_sources,
    exposure,
    folder_changes,
    leftovers,
    other_projects,
    renamed_policies,
)
from cli.compose.observe.claim_sources import Copy
from cli.compose.observe.dry_runs import Step, try_out
from cli.compose.observe.folder_changes import Update
from cli.compose.observe.leftovers import Removals
from cli.compose.observe.servers import Servers, read_servers
from cli.compose.ownership import COPY, Document, role_of
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.types import Node
from kybern.claims import fact_reader
from kybern.claims.whereabouts import Facts


@dataclass(frozen=True)
class Goal:
    """The input of a plan: the manifests to apply, the project's present state, and the command's options."""

    converted: ConvertedProject
    state: State
    # The project's storage, under the names that it has after its renames.
    mounted: Mounted
    options: ApplyOptions
    scope: Scope = field(default_factory=Scope)
    inheritance: Inheritance | None = None

    @cached_property
    def removals(self) -> Removals:
        """The objects that the manifests lack, with those that this command is to remove listed as `outdated`."""
        found = leftovers.removals(self.converted, self.state, self.mounted.renamed)
        outdated = [name for name in found.outdated if name[0] not in WORKLOADS or name[1] not in self.scope.idle]
        orphans = leftovers.of_removed_services(found.orphans, self.converted, self.state)
        outdated += orphans if self.options.prune else []
        return Removals(outdated, [name for name in orphans if name not in outdated], found.unlabelled)

    @property
    def spared(self) -> list[ObjectName]:
        """The objects that this command leaves alone: the workloads that it does not start, and their other objects.

        A suspended CronJob of such a workload stays suspended.
        """
        names = [name_of(each.document) for each in self.converted.workloads if not self.scope.starts(each.document)]
        tasks = shutdown.tasks_of(self.state, [name for name in names if name in self.state.owned])
        return [*names, *tasks, *self.converted.kept]


@dataclass(frozen=True)
class Observed:
    """The facts about the cluster and this computer that the plan for a `Goal` needs."""

    steps: Mapping[ObjectName, Step]
    # Where the data of the claims is, and who uses them.
    facts: Facts
    notes: Sequence[Note] = ()
    copies: Sequence[Copy] = ()
    # Whether this computer's data cannot be read or copied. `copies` then does not show whether there is any.
    is_data_hidden: bool = False
    updates: Sequence[Update] = ()
    networks_to_join: Sequence[str] = ()
    # The NetworkPolicies that do for a renamed service what hand-made ones do for its old name.
    policy_copies: Sequence[Document] = ()
    # The copies of files that no pod or workload names.
    unused_copies: Collection[ObjectName] = ()
    servers: Servers = field(default_factory=Servers)

    @property
    def has_namespace(self) -> bool:
        """Whether the project's namespace was there before this command."""
        return not any(kind == "Namespace" and step.changes for (kind, _), step in self.steps.items())


async def observe(client: ProjectClient, goal: Goal, nodes: Sequence[Node]) -> Observed:
    """Read the cluster and this computer for a goal. `nodes` is empty for a user who may not list them."""
    converted, state, options, removals = goal.converted, goal.state, goal.options, goal.removals
    frees_some = bool(removals.outdated or removals.orphans)
    (steps, notes), (copies, about_copies) = await asyncio.gather(
        try_out(client, converted, state, force=options.force, frees_some=frees_some, spared=goal.spared),
        asyncio.to_thread(claim_sources.plan_copies, converted, state, with_data=options.with_data),
    )
    # The files of a claim that is yet to be filled cannot be compared with this computer's.
    due = goal.inheritance.due if goal.inheritance else ()
    settled = replace(converted, folders={claim: each for claim, each in converted.folders.items() if claim not in due})
    updates, about_updates = await folder_changes.plan_updates(client, settled, state, with_data=options.with_data)
    notes += await exposure.conflicts(client, converted.shared, state, removals.outdated, force=options.force)
    notes += await other_projects.obstacles(
        client, converted, state, copies, options.consent, with_data=options.with_data
    )
    policy_copies, about_policies = await renamed_policies.plan(client, converted, state, goal.mounted.renamed)
    kept = {name for name, step in steps.items() if not step.changes and name[1] not in goal.scope.recreated}
    touched = [each.document for each in converted.workloads if name_of(each.document) not in kept]
    return Observed(
        steps,
        await _facts(client, goal, copies),
        notes=[*about_copies, *notes, *about_updates, *about_policies],
        copies=copies,
        is_data_hidden=any(note.weight is Weight.BLOCKS for note in about_copies),
        updates=updates,
        networks_to_join=await other_projects.networks_to_join(client, converted),
        policy_copies=policy_copies,
        unused_copies=await _unused_copies(client, goal),
        servers=await read_servers(client, nodes, state, touched),
    )


async def about_nodes(inspector: Inspector, goal: Goal) -> list[Note]:
    """Return notes about what the services lack on nodes with CRI-O, or if no node can inspect images."""
    converted, state = goal.converted, goal.state
    notes = list(support.ignored_requests(converted, inspector.unable_nodes))
    notes += support.ignored_extras(converted, inspector.nodes_without_extras)
    if inspector.is_unable and not goal.options.force:
        notes += support.unmounted_claims(converted, state)
    if inspector.is_unable and goal.options.with_data:
        notes += await asyncio.to_thread(claim_sources.volumes_left_behind, converted, state)
    if inspector.obstacle:
        text = "no VOLUME of a new image gets a claim until a later apply can inspect the image"
        notes.append(Note("", "images", f"{text}: {inspector.obstacle}", Weight.DATA))
    return notes


async def _facts(client: ProjectClient, goal: Goal, copies: Sequence[Copy]) -> Facts:
    """Read as much about the namespace's claims as the deploy needs.

    Most deploys create no claim and change no mount, and need no further request.
    """
    converted, state = goal.converted, goal.state
    if any(not claim.startswith(COPY_PREFIX) for claim in claim_sources.new_claims(converted, state.filled)):
        patience = fact_reader.PATIENT if any(copy.is_data for copy in copies) else fact_reader.BRIEF
        # The project may have had data in an earlier namespace, and must not start on stale files instead. Only
        # administrators see that data, and they are told whose it is.
        return replace(await fact_reader.gather(client.api, client.namespace, patience=patience), adopted=None)
    if goal.options.renews_volumes or claim_sources.changes_mounts(converted, state.workloads):
        return await fact_reader.gather_live(client.api, client.namespace)
    claims = [msgspec.convert(claim, StorageObject) for claim in state.claims.values()]
    return Facts(client.namespace, claims, workloads=state.workloads)


async def _unused_copies(client: ProjectClient, goal: Goal) -> set[ObjectName]:
    """Return the copies of files that no manifest, workload or pod needs, and that may be deleted."""
    unused = {name for name, document in goal.state.owned.items() if role_of(document) == COPY}
    unused -= {*map(name_of, goal.converted.shared), *references(goal.state.workloads)}
    if not unused:
        return unused
    try:
        unused -= set(references(await client.labelled("Pod", *WORKLOADS)))
        revisions = await client.labelled("ReplicaSet", "ControllerRevision")
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return set()
    # `kubectl rollout undo` needs the files of earlier revisions. Claims are too large to keep for all of those.
    return unused - {name for name in references(revisions) if name[0] != CLAIM}
