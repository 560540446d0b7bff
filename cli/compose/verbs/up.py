"""`up`, `pull` and the rollback: prepare images, observe, plan, execute. See docs/design/compose-plans.md.

`Applier.apply` takes a deploy through these steps:

1. Take the project's lock, and read its objects.
2. Convert the Compose file into a *draft*: the manifests, fitted to the services that run (`preparation.py`).
3. Read the cluster for those manifests and run the guards, so that a refusal costs no build.
4. Build, upload, pull and inspect the images, and read the cluster again if that has changed the manifests.
5. Make the plan (`plan/up.py`), and run it. A dry run skips step 4, and only prints the plan.
6. If the services fail, roll back or tell the user how to (`rollback.py`).

A *goal* is the draft's manifests with the project's present state and the command's options.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial

from msgspec import structs

from cli.compose.cluster import parents
from cli.compose.cluster.objects import ProjectClient, name_of
from cli.compose.cluster.rollout import RolloutError
from cli.compose.cluster.state import read_state
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.draft.draft import Draft
from cli.compose.draft.options import ApplyOptions, Recreate
from cli.compose.execute.base import Plan
from cli.compose.execute.records import StoreRecord
from cli.compose.execute.session import Session
from cli.compose.images import docker_builds
from cli.compose.load.project import Project
from cli.compose.notes import BlockedError, Output
from cli.compose.observe.checkout import commit_of
from cli.compose.observe.observation import Goal, Observed, about_nodes, observe
from cli.compose.plan.guards.demands import check_goal
from cli.compose.plan.sequence import Operations
from cli.compose.plan.up import auto_rollback_services, plan_up
from cli.compose.verbs import rollback
from cli.compose.verbs.namesakes import check_origin
from cli.compose.verbs.preparation import Preparer
from cli.shared.reporting import warning
from kybern.api.records.compose.deploys import Command

__all__ = ["Applier", "ApplyOptions", "Recreate", "forget_pulled"]


class Applier:
    """Deploys a project, rolls it back, or pulls its images.

    Methods raise BlockedError before they change anything, RolloutError when a service does not reach a state that is
    waited for, ComposeError for an invalid file, and other UserErrors and StatusError when a step fails.
    """

    def __init__(self, client: ProjectClient, options: ApplyOptions, output: Output) -> None:
        self._options = options
        self._client = client
        self._session = partial(Session, client, output, timeout=options.timeout, dry_run=options.dry_run)

    async def apply(self, project: Project, settings: ConvertOptions, namespace: str = "") -> ConvertedProject:
        """Make the cluster run the project, and return its final manifests. `namespace` is as for `convert`."""
        options = self._options
        if settings.build and not options.dry_run and any(each.get("build") for each in project.services.values()):
            docker_builds.examine_builder()
        session = self._session(options.command(), all_notes=options.all_notes)
        preparer = Preparer(session, options)
        async with session.reading(preparer.read) as reading, AsyncExitStack() as stack:
            if options.parent is not None:
                await parents.check_access(session.client, options.parent)
                if not options.parent.is_copy:
                    old = parents.client_of(self._client, options.parent)
                    other = Session(old, session, Command("up"), dry_run=options.dry_run)
                    session.other_lock = (await stack.enter_async_context(other)).lock
            session.commit, _ = await asyncio.gather(
                asyncio.to_thread(commit_of, project.folder), check_origin(session, project)
            )
            planned = await _plan(session, preparer, await preparer.draft(project, settings, namespace, reading))
            while planned is None:
                preparer = Preparer(session, options)
                planned = await _plan(session, preparer, await preparer.draft(project, settings, namespace))
            goal, plan = planned
            session.notes(plan.notes, goal.converted.notes)
            try:
                await session.execute(plan, goal.state, is_last=True)
            except RolloutError as error:
                is_asked = options.atomic or error.service in auto_rollback_services(project)
                if advice := await rollback.after_failure(session, goal, error, is_asked=is_asked):
                    error.hint = "; ".join(filter(None, (error.hint, advice)))
                raise
            return goal.converted

    async def roll_back(self) -> None:
        """Roll the project back to an earlier deploy, and with the option `restore` also its data."""
        async with self._session(self._options.command(is_rollback=True)) as session:
            await rollback.roll_back(session, self._options)

    async def pull(self, project: Project, settings: ConvertOptions, namespace: str = "") -> None:
        """Have nodes pull the services' images, and record them for the next deploy. No service changes."""
        async with self._session(Command("pull")) as session:
            preparer = Preparer(session, replace(self._options, with_dependencies=False))
            draft = await preparer.draft(project, settings, namespace)
            is_new = not namespace and not session.lock.is_held and not draft.state.owned and not draft.state.claims
            if is_new and await session.client.find(("Namespace", project.name)) is None:
                await _create_namespace(session, draft.converted)
                draft = await preparer.draft(project, settings, namespace)
            pins, operations = draft.pins, Operations(draft.state)
            await preparer.send_logins(draft)
            tags = await preparer.pull(draft, ("IfNotPresent", "Always"))
            operations.store("for the next `up`", structs.replace(draft.settings.mounted.record, images=pins.recorded))
            for service, tag in tags.items():
                named, pin = pins.named.get(service, ""), pins.recorded[tag]
                is_running = pins.exact(service, named) == pin
                operations.tell(f"{service}: {pin} {'is up to date' if is_running else 'pulled'}")
                if named == tag and not is_running:
                    text = f"{service} names no digest yet, so a restart before `up` may run the new image"
                    operations.tell(warning(text))
            await session.execute(Plan(operations.all), draft.state)


async def forget_pulled(client: ProjectClient, tags: Collection[str], output: Output) -> None:
    """Forget the registry digests to which the project has pinned these tags, after `kybern compose build`.

    The next deploy then uses the built images instead of the pulled ones. In Docker, too, a build replaces a pulled
    image of the same name. Raises UserError and StatusError.
    """
    async with Session(client, output, Command("build")) as session:
        state = await read_state(session.client)
        images = {tag: pin for tag, pin in state.record.images.items() if tag not in tags}
        if images != state.record.images:
            state.require_known_rules()
            record = structs.replace(state.record, images=images)
            await session.execute(Plan([StoreRecord("the images were built", record)]), state)


async def _plan(session: Session, preparer: Preparer, draft: Draft) -> tuple[Goal, Plan] | None:
    """Prepare the images, observe the cluster, and return the goal and its plan.

    Return None if another command has created the project meanwhile, so that everything has to be read again.
    """
    client, goal = session.client, preparer.goal(draft)
    seen = first = await _observe(session, preparer, goal)
    check_goal(goal, seen)
    images = [build.image for build in goal.converted.builds]
    if not goal.options.dry_run:
        # The lock is in the namespace, so it could not be taken if that has appeared only after the session began.
        if first.has_namespace and not session.lock.is_held and await session.lock.acquire():
            return None
        built = await preparer.build(goal.converted)
        if not first.has_namespace:
            await _create_namespace(session, goal.converted)
            if session.lock.journal.deploys:
                return None
        await preparer.find_images(draft, built, seen.copies)
        images, before, goal = session.uploads.names, goal.converted, preparer.goal(draft)
        if goal.converted != before or preparer.inspector.is_unable:
            seen = await _observe(session, preparer, goal)
        if not first.has_namespace:
            # Plan as if the namespace did not exist. It was created early, and is deleted if the deploy is refused.
            seen = replace(seen, facts=first.facts) if first.facts.trash else seen
            of_namespace = {name: step for name, step in first.steps.items() if name[0] == "Namespace"}
            seen = replace(seen, steps={**seen.steps, **of_namespace})
    seen = replace(seen, notes=[*seen.notes, *preparer.about_platforms(goal)])
    try:
        return goal, plan_up(draft, goal, seen, session.next_number(goal.state), images)
    except BlockedError:
        if not first.has_namespace and not goal.options.dry_run:
            await client.delete(("Namespace", client.namespace))
        raise


async def _observe(session: Session, preparer: Preparer, goal: Goal) -> Observed:
    seen = await observe(session.client, goal, preparer.inspector.processors.nodes)
    of_nodes = [*await about_nodes(preparer.inspector, goal), *preparer.about_absent_platforms(goal)]
    return replace(seen, notes=[*seen.notes, *of_nodes])


async def _create_namespace(session: Session, converted: ConvertedProject) -> None:
    """Create a new project's namespace before its plan, because the lock and the inspections need it."""
    document = next(each for each in converted.shared if name_of(each)[0] == "Namespace")
    await session.client.apply(document, force=False)
    await session.lock.acquire()
