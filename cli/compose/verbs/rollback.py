"""Observes what a rollback depends on, and carries it out: on request, or after an update has failed.

`up.py` calls both public functions while it holds the project's lock. A rollback reads no Compose file. `roll_back`
takes an earlier deploy's manifests, called its *revision*, from the project's history, and edits them so that they
reopen no port or site. It checks that their claims, images and backups still exist, and then runs the plan of
`plan/rollback.py`.

`after_failure` rolls back by itself only if no new image can have changed data, or if it has a *proof*: the claims'
fingerprints from before the update, which show whether any file has changed (`plan/untouched.py`).
"""

from __future__ import annotations

import asyncio
from dataclasses import replace

import msgspec

from cli.compose.cluster import shutdown
from cli.compose.cluster.objects import CLAIM, ProjectClient, format_name, images_of
from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.rollout import RolloutError
from cli.compose.cluster.state import State, read_state
from cli.compose.draft import container_data
from cli.compose.draft.options import ApplyOptions
from cli.compose.execute.fingerprints import DataChangedError, read_fingerprints
from cli.compose.execute.session import Session
from cli.compose.images import cluster_images, registry_images
from cli.compose.images.inspection import Inspector
from cli.compose.notes import Note, Weight
from cli.compose.observe import rollback_backups
from cli.compose.observe.observation import Goal, has_recovered, observe
from cli.compose.plan import failure, untouched
from cli.compose.plan.guards import openings
from cli.compose.plan.guards.demands import check_goal
from cli.compose.plan.rollback import choose_target, plan_rollback
from cli.compose.releases import state_machine
from kybern.api.errors import StatusError
from kybern.api.types import Pod
from kybern.errors import UserError


async def roll_back(session: Session, options: ApplyOptions, proof: untouched.Proof | None = None) -> None:
    """Roll the project back to an earlier deploy. Raises UserError and StatusError.

    With a `proof`, the rollback goes ahead only if the claims still have its fingerprints.
    """
    client = session.client
    inspector = Inspector(client, options.timeout, session.progress)
    state, _ = await asyncio.gather(read_state(client), inspector.read_nodes())
    state.require_known_rules()
    target = choose_target(state, session.lock.journal, options)
    revision, kept = openings.keep_closed(target.revision, state)
    if revision != target.revision:
        target = replace(target, revision=revision, entry=replace(target.entry, packed=revision.pack()))
    restores = options.restore and not state_machine.is_restored(target.entry, state.workloads)
    converted = target.revision.as_project(client.project, client.namespace)
    converted = replace(converted, notes=[*kept, *await _lost_parts(client, state, target.revision, restores=restores)])
    # A rollback inspects no image, so it cannot tell whether a container's data would be lost.
    weight = Weight.DATA if inspector.weight_of_failure is Weight.DATA else Weight.BLOCKS
    converted = container_data.protect(converted, state, force=options.force, uninspected=weight)
    goal = Goal(converted, state, state.mounted(), options, unwanted=state.last_manifests, is_rollback=True)
    seen = await observe(client, goal, inspector.processors.nodes)
    # A rollback to an entry of a slot undoes the last deploy. One to an earlier deploy counts as a further update, so
    # the last deploy must be recorded as successful if it has recovered.
    if not target.slot:
        seen = replace(seen, has_recovered=await has_recovered(client, state))
    backups = {}
    if options.restore:
        seen = replace(seen, facts=shutdown.without_one_offs(seen.facts, await shutdown.one_offs(client)))
    if restores:
        check_goal(goal, seen)
        if not options.dry_run:
            await _pull_images(inspector, goal)
        backups = await rollback_backups.find(client, target.entry.backups.claims, session.line)
        await rollback_backups.check_others(client, backups, session.line)
    plan = plan_rollback(goal, seen, target, backups, session.next_number(state), proof)
    session.notes(plan.notes)
    await session.execute(plan, state)


async def after_failure(session: Session, goal: Goal, error: RolloutError, *, is_asked: bool) -> str:
    """Roll a failed deploy back if the user has asked for that and no data is at stake.

    Return the advice to add to the deploy's error, which may be empty.
    """
    state = await read_state(session.client)
    history = state.history
    if history.previous.revision is None or history.current.has(history.previous.revision):
        return ""
    proof = None
    if not history.current.has_succeeded:
        pods = [msgspec.convert(document, Pod) for document in await session.client.labelled("Pod")]
        if touched := failure.touched_data(goal, state, pods):
            proof = untouched.proof_for(goal, state, pods, session.fingerprints) if is_asked else None
            # The rollback compares the fingerprints again. This early check keeps it from stopping services in vain.
            if proof is None or await read_fingerprints(session.client, proof.fingerprints) != proof.fingerprints:
                return failure.describe_rollbacks(touched, history)
    if history.current.has_succeeded or not is_asked:
        return "--rollback returns to the previous apply"
    session.line(f"{error}: rolling back to the previous apply")
    asked = goal.options
    options = ApplyOptions(force=asked.force, timeout=asked.timeout, wait=True, backup=False)
    session.command, session.commit = options.command(is_rollback=True), ""
    try:
        await roll_back(session, options, proof)
    except (UserError, StatusError) as second:
        if proof is not None and isinstance(second, DataChangedError):
            stopped = "".join(f"{name} stays stopped; " for _, name in proof.to_stop)
            return stopped + failure.describe_rollbacks(sorted(proof.fingerprints), history)
        return f"the rollback has failed too ({second}), and --rollback tries it again"
    error.forget_pods()
    return "the project is back at the previous apply"


async def _lost_parts(client: ProjectClient, state: State, revision: Revision, *, restores: bool) -> list[Note]:
    """Return notes about the claims, copies of files and images that a revision needs and the cluster no longer has."""
    present = {*state.owned, *((CLAIM, name) for name in state.claims)}
    lost = [format_name(name) for name in revision.needs if name not in present]
    lost += await cluster_images.lost_images(client, revision.documents)
    notes = [Note("", name, "the previous apply needs it, and it is gone", Weight.BLOCKS) for name in lost]
    for name in await cluster_images.moved_tags(client, revision.documents):
        text = f"{name} is not rolled back, because it was pushed again. Push the earlier image, and"
        if restores:
            notes.append(Note("", "image", f"{text} type this command again", Weight.BLOCKS))
        else:
            notes.append(Note("", "image", f"{text} apply", inherited=True))
    return notes


async def _pull_images(inspector: Inspector, goal: Goal) -> None:
    """Have nodes pull the images that the rollback returns to, before any data is restored.

    Otherwise the restore could discard the newest data for a release that then cannot start.
    """
    present, wanted = images_of(goal.state.workloads), images_of(goal.scope.covered(goal.converted))
    services = [service for service, image in wanted.items() if present.get(service) != image]
    try:
        await inspector.inspect(registry_images.only(goal.converted, services), {})
    except UserError as error:
        error.hint = "if the service's node still has the image, first use --rollback alone, and then add --with-data"
        raise
