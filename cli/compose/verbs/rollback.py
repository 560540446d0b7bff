"""Observes what a rollback depends on, and carries it out: on request, or after an update has failed.

`up.py` calls both public functions while it holds the project's lock. A rollback reads no Compose file. `roll_back`
takes an earlier deploy's manifests, called its *revision*, from the project's history, and gives their pods to the
services that run. It checks that their claims, images and backups still exist, and then runs the plan of
`plan/rollback.py`.

`after_failure` rolls back by itself only if no new image can have changed data, or if it has a *proof*: the claims'
fingerprints from before the update, which show whether any file has changed (`plan/untouched.py`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from dataclasses import replace

import msgspec

from cli.compose.cluster import shutdown
from cli.compose.cluster.objects import CLAIM, CRON_JOB, ProjectClient, format_name, images_of, name_of, references
from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.rollout import RolloutError
from cli.compose.cluster.state import State, read_state
from cli.compose.convert.converted import ConvertedProject
from cli.compose.draft import container_data
from cli.compose.draft.options import ApplyOptions
from cli.compose.draft.partial_apply import Scope
from cli.compose.execute.fingerprints import DataChangedError, read_fingerprints
from cli.compose.execute.session import Session
from cli.compose.images import cluster_images, registry_images
from cli.compose.images.inspection import Inspector
from cli.compose.notes import Note, Weight
from cli.compose.observe import rollback_backups
from cli.compose.observe.observation import Goal, observe
from cli.compose.plan import earlier_pods, failure, untouched, what_ran
from cli.compose.plan.guards.demands import check_goal
from cli.compose.plan.rollback import Return, left_alone, plan_rollback, require_what_they_need
from cli.compose.releases import choices, deploy_list
from cli.compose.releases.versions import other_images
from cli.shared.writers import is_stopped
from kybern.api.errors import StatusError
from kybern.api.types import Pod
from kybern.claims.users import has_ended
from kybern.errors import UserError
from kybern.formatting import several


async def roll_back(
    session: Session, options: ApplyOptions, proof: untouched.Proof | None = None, ran: Collection[str] | None = None
) -> None:
    """Roll the project back to an earlier deploy. Raises UserError and StatusError.

    After a failed update, `ran` has the workloads that ran at its start. With a `proof`, the rollback goes ahead only
    if the claims still have its fingerprints.
    """
    client = session.client
    inspector = Inspector(client, options.timeout, session.progress)
    state, _ = await asyncio.gather(read_state(client), inspector.read_nodes())
    state.require_known_rules()
    position, target = await _choose(session, state, options)
    present = what_ran.present_entry(state)
    # An unfinished rollback may have stopped services. After a `start` or `stop`, the user has decided what runs.
    is_last = all(each.revision for each in session.lock.journal.deploys[-1:])
    names = {*(what_ran.running(state) if ran is None else ran), *(state.history.current.starts if is_last else ())}
    names |= {name for (kind, name), each in state.owned.items() if kind == CRON_JOB and not is_stopped(each)}
    converted, chosen = earlier_pods.with_pods_of(
        target, present.revision or target, state, names, keeps_secrets=ran is None
    )
    converted = await _with_exact_parts(client, state, converted, chosen, target)
    # A rollback inspects no image, so it cannot tell whether a container's data would be lost.
    weight = Weight.DATA if inspector.weight_of_failure is Weight.DATA else Weight.BLOCKS
    converted = container_data.protect(converted, state, force=options.force, uninspected=weight)
    goal = Goal(converted, state, state.mounted(), options, Scope(chosen))
    require_what_they_need(goal, target, deploy_list.backups_since(state.history, position) if options.restore else ())
    seen = await observe(client, goal, inspector.processors.nodes)
    session.line(f"Returning to {choices.describe(state.history.entries[position], session.lock.journal)}.")
    backups = {}
    if options.restore and _is_restored(state, position, target):
        session.line("The data has been restored already, and stays as it is.")
    elif options.restore:
        _require_no_newer_stopped(state, target, names)
        seen = replace(seen, facts=shutdown.without_one_offs(seen.facts, await shutdown.one_offs(client)))
        check_goal(goal, seen)
        if not options.dry_run:
            await _pull_images(inspector, goal)
        backups = await rollback_backups.find(client, deploy_list.backups_since(state.history, position), session.line)
        await rollback_backups.check_others(client, backups, session.line)
    way = Return(position, target, present, names, backups, proof)
    plan = plan_rollback(goal, seen, way, session.next_number(state))
    session.notes(plan.notes)
    for line in left_alone(goal, target):
        session.line(line)
    if not plan.operations:
        session.line("Nothing was changed, because the services that run are as they were then.")
        await _show_choices(session, state, with_data=False)
    elif not options.restore and any((saved := deploy_list.backups_since(state.history, position)).values()):
        option = f"--to {state.history.entries[position].number} --with-data"
        session.line(f"The data in {several(sorted(saved))} stays as it is. --rollback {option} restores it too.")
    await session.execute(plan, state)


async def _choose(session: Session, state: State, options: ApplyOptions) -> tuple[int, Revision]:
    """Return the position and the revision of the rollback's target. Otherwise show the list, and raise UserError."""
    history, journal = state.history, session.lock.journal
    if not state.workloads and not history.current.starts:
        hint = "`kybern compose up -d` creates them" if history.earlier else ""
        raise UserError(
            f"nothing was changed: {state.project} has no services in the namespace {state.namespace}", hint
        )
    if options.to is None:
        position = None if options.restore else deploy_list.before_last_deploy(history)
        problem = "--with-data needs --to" if options.restore else "no deploy from before the last one is kept"
    else:
        # An `up` that has changed nothing is in the journal under a number of its own.
        same = (each.revision for each in journal.deploys if each.number == options.to and each.revision)
        position, problem = deploy_list.numbered(history, next(same, options.to)), f"deploy {options.to} is not kept"
    if position is not None and (revision := history.entries[position].revision) is not None:
        return position, revision
    await _show_choices(session, state, with_data=options.restore)
    raise UserError(f"nothing was changed, because {problem}")


async def _show_choices(session: Session, state: State, *, with_data: bool) -> None:
    has_backups = with_data and any(backup for each in state.history.earlier for backup in each.backups.values())
    backups = await rollback_backups.own_backups(session.client) if has_backups else []
    for line in choices.lines(state, session.lock.journal, backups if with_data else None):
        session.line(line)


def _is_restored(state: State, position: int, target: Revision) -> bool:
    """Return whether the last deploy has restored the target's data, and no newer image has been started since.

    A second restore would give up all that was written since the first.
    """
    started = (each for each in state.workloads if not is_stopped(each) and not has_ended(each))
    is_repeated = deploy_list.is_back_at(state.history, position) and state.history.current.has_restored
    return is_repeated and (state.history.current.is_applied or not other_images(started, target))


def _require_no_newer_stopped(state: State, target: Revision, names: Collection[str]) -> None:
    """Raise UserError if a stopped service would bring a newer image to the restored data once it is started."""
    stopped = (each for each in state.workloads if is_stopped(each) and not has_ended(each) and each["kind"] != "Job")
    earlier = images_of(target.documents)
    if newer := sorted(other_images((each for each in stopped if name_of(each)[1] not in names), target) & {*earlier}):
        problem = f"nothing was changed, because {several(newer)} would stay stopped, with a newer image than the data"
        raise UserError(problem, f"type `kybern compose start {' '.join(newer)}`, and then this command again")


async def after_failure(session: Session, goal: Goal, error: RolloutError, *, is_asked: bool) -> str:
    """Roll a failed deploy back if the user has asked for that and no data is at stake.

    Return the advice to add to the deploy's error, which may be empty.
    """
    state = await read_state(session.client)
    history = state.history
    position = deploy_list.before_last_deploy(history)
    if position is None or position != len(history.earlier) - 1 or history.previous.revision is None:
        return ""
    pods = msgspec.convert(await session.client.labelled("Pod"), list[Pod])
    # A deploy that was applied before this command began is not this command's to undo.
    may_go_back, proof = is_asked and not history.current.is_applied, None
    if touched := failure.touched_data(goal, state, pods):
        proof = untouched.proof_for(goal, state, pods, session.fingerprints) if may_go_back else None
        # The rollback compares the fingerprints again. This early check keeps it from stopping services in vain.
        if proof is None or await read_fingerprints(session.client, proof.fingerprints) != proof.fingerprints:
            return failure.describe_rollbacks(touched, history)
    if not may_go_back:
        return f"--rollback returns to deploy {history.previous.number}"
    session.line(f"{error}: rolling back")
    options = ApplyOptions(force=goal.options.force, timeout=goal.options.timeout, wait=True, backup=False)
    session.command, session.commit = ApplyOptions(force=options.force).command(is_rollback=True), ""
    # If this command has continued one that was cut off, or if nothing ran, all services that run now return.
    is_continued = goal.state.history.current.number == history.current.number
    ran = what_ran.running(state if is_continued or not what_ran.running(goal.state) else goal.state)
    try:
        await roll_back(session, options, proof, ran)
    except (UserError, StatusError) as second:
        if proof is not None and isinstance(second, DataChangedError):
            stopped = "".join(f"{name} stays stopped; " for _, name in proof.to_stop)
            return stopped + failure.describe_rollbacks(sorted(proof.fingerprints), history)
        return f"the rollback has failed too ({second}), and --rollback tries it again"
    error.forget_pods()
    return f"the services are back at deploy {history.previous.number}"


async def _with_exact_parts(
    client: ProjectClient, state: State, converted: ConvertedProject, chosen: frozenset[str], target: Revision
) -> ConvertedProject:
    """Return the project with the digests of tags that were pushed again, and with a blocker for all that is gone."""
    moved = await cluster_images.moved_tags(client, Scope(chosen).covered(converted))
    converted = cluster_images.by_digest(converted, chosen, moved)
    documents, present = Scope(chosen).covered(converted), {*state.owned, *((CLAIM, name) for name in state.claims)}
    lost = [format_name(name) for name in sorted({*references(documents)} & {*target.needs} - present)]
    lost += await cluster_images.lost_images(client, documents, moved)
    blockers = (Note("", name, "the earlier deploy needs it, and it is gone", Weight.BLOCKS) for name in lost)
    return replace(converted, notes=[*converted.notes, *blockers])


async def _pull_images(inspector: Inspector, goal: Goal) -> None:
    """Have nodes pull the images that the rollback returns to, before any data is restored.

    Otherwise the restore could discard the newest data for a release that then cannot start.
    """
    present, wanted = images_of(goal.state.workloads), images_of(goal.scope.covered(goal.converted))
    services = [service for service, image in wanted.items() if present.get(service) != image]
    try:
        await inspector.inspect(registry_images.only(goal.converted, services), {})
    except UserError as error:
        error.hint = "if the service's node still has the image, first roll back without --with-data, and then with it"
        raise
