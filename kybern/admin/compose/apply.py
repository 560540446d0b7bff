"""Applies a Compose project: plans, says what blocks, copies data, and changes what differs in dependency order."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from enum import StrEnum
from functools import partial
from typing import Protocol

import msgspec

from kybern.admin.compose import building, naming
from kybern.admin.compose.applying import (
    claim_changes,
    container_data,
    copying,
    data_backups,
    docker_hostnames,
    docker_images,
    exposure,
    following,
    keeping,
    moved_out,
    older_versions,
    orphans,
    pinning,
    protections,
    registry_images,
    renames,
    renewal,
    saved_records,
    sharing,
    stopping,
    way_back,
)
from kybern.admin.compose.applying.claim_changes import Consent
from kybern.admin.compose.applying.copying import Copy
from kybern.admin.compose.applying.deleting import delete_unused_copies
from kybern.admin.compose.applying.docker_images import LocalImage
from kybern.admin.compose.applying.draft import Draft, Scope
from kybern.admin.compose.applying.history import History, Revision
from kybern.admin.compose.applying.inspection import Inspector
from kybern.admin.compose.applying.objects import (
    CLAIM,
    CRON_JOB,
    POLICY,
    RESOURCES,
    WORKLOADS,
    ObjectName,
    ProjectClient,
    containers_of,
    format_name,
    name_of,
    references,
)
from kybern.admin.compose.applying.planning import Action, Plan, make_plan
from kybern.admin.compose.applying.registry_images import Pins
from kybern.admin.compose.applying.renames import Renames
from kybern.admin.compose.applying.rollout import Rollout, RolloutError, pending
from kybern.admin.compose.applying.state import State, being_deleted, read_state, record_object
from kybern.admin.compose.applying.way_back import Backup, WayBack
from kybern.admin.compose.building import Uploads
from kybern.admin.compose.converting import COMPLETED, HEALTHY, ConvertedProject, convert
from kybern.admin.compose.definitions import fields_of
from kybern.admin.compose.https.routes import is_restricted
from kybern.admin.compose.mounted import COPY_PREFIX, Mounted, Record
from kybern.admin.compose.notes import BlockedError, Note, Weight, require_no_blockers
from kybern.admin.compose.ownership import COPY, ROLE, Document
from kybern.admin.compose.project import Project
from kybern.admin.compose.service.pod_builder import ConvertOptions
from kybern.admin.volumes.volume_requests import VolumeRequests
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject
from kybern.claims import gathering
from kybern.claims.whereabouts import Facts
from kybern.client.interface import Propagation
from kybern.errors import UserError
from kybern.formatting import several, size

# A container without a health check is ready as soon as it runs, even if it crashes a moment later.
_STEADY_SECONDS = 5.0
_RESTARTED_AT = "kubectl.kubernetes.io/restartedAt"


class Recreate(StrEnum):
    """Which of the services that exist get new pods."""

    CHANGED = "changed"
    ALWAYS = "always"
    NEVER = "never"


@dataclass(frozen=True)
class ApplyOptions:
    """The user's options. `timeout` is the limit of each wait, in seconds."""

    prune: bool = False
    force: bool = False
    timeout: float = 300.0
    strict: bool = False
    dry_run: bool = False
    wait: bool = False
    # Whether new claims get the data that this computer has for them.
    with_data: bool = True
    # The old and new names of services, volumes and folders.
    renames: Renames = ()
    # The claims that may be left behind, get a second writer, or be filled from an old source.
    consent: Consent = field(default_factory=Consent)
    # The services to apply, as the file names them; all if there are none. The others stay as they are.
    services: Sequence[str] = ()
    with_dependencies: bool = True
    # Those among them for which everything is prepared, and whose workloads are neither created nor changed.
    idle: Sequence[str] = ()
    # ALWAYS is about the named services, and not about their dependencies.
    recreate: Recreate = Recreate.CHANGED
    # Whether the services that ALWAYS is about get new anonymous volumes.
    renews_volumes: bool = False
    # A `pull_policy` that takes the place of the file's: always, missing or never.
    pull: str = ""
    # Whether the command is `kybern compose up`. `kybern apply --compose` keeps the effects that it was released with.
    like_up: bool = False
    # Whether claims are backed up before their services get other images.
    backup: bool = True
    # Whether the apply waits, and goes back if it fails.
    atomic: bool = False
    # Whether a rollback takes the data back too.
    restore: bool = False


class Output(Protocol):
    """Where an apply tells the user what it does."""

    def line(self, text: str) -> None:
        """Report a step."""

    def notes(self, notes: Sequence[Note]) -> None:
        """Show how the project differs from its file."""

    def progress(self, title: str, done: int = 0, total: int = 0) -> None:
        """Show what takes time, until the next line. `done` and `total` are bytes."""


class Applier:
    """Applies a project, or returns it to its previous apply.

    Both raise BlockedError before they change anything, RolloutError when a service does not reach a state that is
    waited for, ComposeError for an invalid file, and other UserErrors and StatusError when a step fails.
    """

    def __init__(self, client: ProjectClient, options: ApplyOptions, output: Output) -> None:
        self._client = client
        self._options = options
        self._output = output
        self._rollout = Rollout(client, options.timeout, output.progress)
        self._inspector = Inspector(client, options.timeout, output.progress)
        self._scope = Scope()

    async def apply(self, project: Project, settings: ConvertOptions, namespace: str = "") -> ConvertedProject:
        """Make the cluster run the project, and return its final manifests. `namespace` is as for `convert`."""
        client, options = self._client, self._options
        draft, history = await self._draft(project, settings, namespace, with_dependencies=options.with_dependencies)
        state, mounted = draft.state, draft.settings.mounted
        converted = self._result(draft)
        plan, copies = await self._plan(converted, state, mounted)
        updates, notes = await following.plan_updates(client, converted, state, with_data=options.with_data)
        self._output.notes([*plan.notes, *notes])
        if options.dry_run:
            if self._backup is not Backup.SKIPPED:
                for claim, why in way_back.claims_to_back_up(draft, converted).items():
                    self._output.line(f"volume {claim} would {f'not be backed up: {why}' if why else 'be backed up'}")
            self._describe(converted, plan, copies, updates)
            return converted
        built = await asyncio.to_thread(building.build_images, converted.builds, self._output.line)
        async with self._tentatively(converted, plan) as uploads:
            await self._find_images(draft, built, copies, uploads)
            if options.with_data:
                draft.keep_hostnames(
                    await asyncio.to_thread(docker_hostnames.of_moving_services, draft.converted, state)
                )
            final, mounted = self._result(draft), draft.settings.mounted
            is_other = (final.manifests(), final.notes) != (converted.manifests(), converted.notes)
            if is_other or self._inspector.is_unable:
                shown, converted = plan.notes, final
                plan, copies = await self._plan(converted, state, mounted)
                self._output.notes([note for note in plan.notes if note not in shown])
            left = keeping.limited(converted, state, (self._scope.chosen or converted.services) - self._scope.idle)
            images = draft.pins.to_record(draft.converted, converted)
            revision = Revision.of(replace(left, record=msgspec.structs.replace(left.record, images=images)))
            if not history.is_current(revision):
                await way_back.confirm_late_success(client, state, history)
            amends = history.has_succeeded and not plan.changes_services(only_workloads=bool(self._scope.idle))
            is_new = not amends and not history.is_current(revision)
            back = WayBack(client, history, options.timeout, self._output.line)
            await back.prepare(draft, converted, self._backup, is_new=is_new)
            await uploads.name_all()
        rules = older_versions.rules_needed(left, mounted.record) if draft.converts_anew(left) else 0
        mounted = _with_images(mounted, images, left, converted, rules=rules)
        await self._copy(converted, state, mounted, copies, updates)
        # Between `down` and `up`, the way back must stay that to the whole project.
        is_recorded = not (history.is_down and self._scope.idle)
        if is_recorded and not await history.begin(revision, draft.stamps(left), amends=amends):
            self._output.line("The project's configs and secrets are too large to be kept for a later --rollback.")
        watched = _going_back_by_themselves(project) if options.like_up else set()
        waits = options.wait or options.atomic or not watched.isdisjoint(plan.changed_workloads)
        try:
            await self._change(converted, state, plan, {copy.claim for copy in copies}, history.previous, wait=waits)
        except RolloutError as error:
            if not history.has_succeeded and history.previous is not None and history.current != history.previous:
                error.hint += f"; {await self._after_failure(history, history.previous, watched, error)}"
            elif history.previous not in (None, history.current):
                error.hint += "; --rollback returns to the previous apply"
            raise
        if is_recorded:
            await self._finish(history, revision, state, Revision.of(converted).needs)
        return converted

    async def pull(self, project: Project, settings: ConvertOptions, namespace: str = "") -> None:
        """Have nodes pull the services' images, and record them for the next apply. No service changes."""
        draft, _ = await self._draft(project, settings, namespace, with_dependencies=False)
        for document in draft.converted.shared:
            is_absent = document["kind"] == "Namespace" and not draft.state.owned and not draft.state.claims
            if is_absent and await self._client.find(name_of(document)) is None:
                await self._client.apply(document, force=False)
        before = {service: draft.pins.exact(service, image) for service, image in draft.pins.named.items()}
        tags = await self._pull(draft, ("IfNotPresent", "Always"))
        record = msgspec.structs.replace(draft.settings.mounted.record, images=draft.pins.recorded)
        if record != draft.state.record:
            await self._client.apply(record_object(project.name, record), force=True)
        for service, tag in tags.items():
            pin = draft.pins.recorded[tag]
            self._output.line(f"{service}: {pin} {'is up to date' if before.get(service) == pin else 'pulled'}")
            if draft.pins.named.get(service) == tag and before[service] != pin:
                self._output.line(
                    f"warning: {service} names no digest yet, so a restart before `up` may run the new image"
                )

    async def roll_back(self) -> None:
        """Return to the last apply that succeeded before the current one, and with `restore` to its data."""
        client, options = self._client, self._options
        # The plan must not use this inspector, because its further checks are about new services.
        nodes = Inspector(client, options.timeout, self._output.progress)
        state, _ = await asyncio.gather(read_state(client), nodes.read_nodes())
        state.require_known_rules()
        history = History(client, state)
        # A rollback without the data, or an interrupted one, has got there already; and a `run` has never left.
        stays = options.restore and history.backups(of_current=True).phase != ""
        if (revision := history.current if stays else history.previous) is None:
            raise UserError(
                f"nothing was changed: the namespace {client.namespace} has no earlier apply of {client.project}"
            )
        converted = revision.as_project(client.project, client.namespace)
        converted = replace(converted, notes=await self._lost_parts(revision, state))
        # A rollback inspects no image, so it cannot tell whether a container's data would be lost.
        weight = Weight.DATA if nodes.weight_of_failure is Weight.DATA else Weight.BLOCKS
        converted = container_data.protect(converted, state, force=options.force, uninspected=weight)
        current = history.current
        added = set(map(name_of, current.as_project(client.project, client.namespace).manifests() if current else ()))
        ending = await stopping.one_offs(client) if options.restore else []
        plan, _ = await self._plan(converted, state, state.mounted(), unwanted=added, ending=ending)
        about_data = [note for note in plan.notes if note.weight is Weight.DATA and note not in converted.notes]
        self._output.notes([*converted.notes, *about_data, *await pinning.moved_tags(client, converted)])
        if options.restore:
            back = WayBack(client, history, options.timeout, self._output.line)
            await back.restore(state, revision, of_current=stays, dry_run=options.dry_run)
            if not options.dry_run:
                state = await read_state(client)
                plan, _ = await self._plan(converted, state, state.mounted(), unwanted=added)
        elif (noted := history.backups(of_current=False)).claims and noted.phase != "restored":
            names = several(sorted(noted.claims))
            self._output.line(f"The data in {names} stays as it is. --rollback --with-data takes it back too.")
        if options.dry_run:
            self._describe(converted, plan, (), ())
            return
        await self._copy(
            converted, state, _with_images(state.mounted(), way_back.pins_of(revision), converted, converted), (), ()
        )
        await self._change(converted, state, plan, set(), history.before(revision), wait=options.wait)
        # The history changes last. Otherwise, repeating an interrupted rollback would bring back the undone apply.
        if not stays:
            await history.go_back()
        await self._finish(history, revision, state)

    async def _after_failure(self, history: History, previous: Revision, watched: set[str], error: RolloutError) -> str:
        """Go back if the user has asked for that, and no data is at stake. Returns what to tell the user."""
        state = await read_state(self._client)
        newer = way_back.other_images(state.workloads, previous)
        noted = history.backups(of_current=False)
        touched = await data_backups.touched_claims(self._client, state, newer)
        touched.update(noted.claims if noted.phase == "used" else ())
        if touched:
            problem = (
                f"a new image may have changed the data in {several(sorted(touched))}, so nothing goes back by itself"
            )
            if touched.isdisjoint(noted.claims):
                return f"{problem}. --rollback returns to the previous apply, and leaves the data as it is"
            return f"{problem}. --rollback --with-data returns to the previous apply with its data"
        if not self._options.atomic and error.service not in watched:
            return "--rollback returns to the previous apply"
        self._output.line(f"{error}: going back to the previous apply")
        options = ApplyOptions(force=self._options.force, timeout=self._options.timeout, wait=True)
        try:
            await Applier(self._client, options, self._output).roll_back()
        except (UserError, StatusError) as failure:
            return f"going back has failed too ({failure}), and --rollback tries it again"
        return "the project is back at the previous apply"

    # --- before anything changes

    async def _settled_state(self, project: Project, settings: ConvertOptions) -> State:
        """The state, once an earlier delete has ended, and each claim that was being filled has its data or is gone."""
        client = self._client
        state = await read_state(client)
        if not self._options.dry_run and not state.workloads and (leaving := await being_deleted(client, state)):
            # `kybern delete` returns before the pods have stopped, and their claims and namespace go after them.
            for name in leaving:
                await self._rollout.wait_until_gone(name)
            state = await read_state(client)
        if self._options.dry_run or not state.unfinished:
            return state
        converted = convert(project, replace(settings, mounted=state.mounted()))
        used = {*state.owned, *references([workload.document for workload in converted.workloads])}
        for claim in (name for name in state.unfinished if (CLAIM, name) in used):
            self._output.line(f"waiting for an earlier copy into the volume {claim} to end")
            await VolumeRequests(client.api, client.namespace, lambda _: None).settle(claim, self._options.timeout)
        return await read_state(client)

    async def _draft(
        self, project: Project, settings: ConvertOptions, namespace: str, *, with_dependencies: bool
    ) -> tuple[Draft, History]:
        client, options = self._client, self._options
        state, _ = await asyncio.gather(self._settled_state(project, settings), self._inspector.read_nodes())
        state = await saved_records.recalled(client, state)
        state.require_known_rules()
        history = History(client, state)
        last = [each.document for each in revision.workloads] if (revision := history.current) else []
        state = replace(state, applied=history.applied, last_workloads=last)
        settings = renames.on_top_of(
            replace(settings, as_released=not options.like_up), state, project, options.renames
        )
        converted = convert(project, settings, namespace)
        choose = partial(keeping.chosen_services, project, converted, options.services)
        self._scope = Scope(
            choose(with_dependencies=with_dependencies),
            frozenset(map(naming.label, options.idle)),
            choose(with_dependencies=False) if options.recreate is Recreate.ALWAYS else frozenset(),
            options.recreate is Recreate.NEVER,
        )
        digests, running = await asyncio.gather(
            pinning.last_digests(client, converted, state.workloads),
            registry_images.running_pins(client, state.workloads),
        )
        pins = Pins(dict(state.record.images), registry_images.images_of(state.workloads), running, options.like_up)
        return Draft(
            project, settings, namespace, converted, state, self._scope, history.stamped, pins, digests
        ), history

    def _result(self, draft: Draft) -> ConvertedProject:
        return draft.result(force=self._options.force, uninspected=self._inspector.weight_of_failure)

    @property
    def _backup(self) -> Backup:
        if not self._options.backup:
            return Backup.SKIPPED
        return Backup.REQUIRED if self._options.like_up or self._options.atomic else Backup.TRIED

    @asynccontextmanager
    async def _tentatively(self, converted: ConvertedProject, plan: Plan) -> AsyncIterator[Uploads]:
        """Provide what an inspection needs, a namespace and images, and take that back if the apply is refused."""
        namespaces = (each for each in converted.shared if each["kind"] == "Namespace")
        new = [each for each in namespaces if plan.steps[name_of(each)].action is Action.CREATE]
        for document in new:
            await self._client.apply(document, force=False)
        uploads = Uploads(self._client.api, self._output.line)
        try:
            yield uploads
        except BlockedError:
            for document in new:
                await self._client.delete(name_of(document))
            raise
        finally:
            await uploads.close()

    async def _find_images(
        self, draft: Draft, built: Mapping[str, str], copies: Sequence[Copy], uploads: Uploads
    ) -> None:
        """Learn which image each service is to run, and what that declares."""
        options, pins = self._options, draft.pins
        present = {image.partition("@")[2] for image in pins.named.values()}
        for name, source in built.items():
            draft.digests[name] = await uploads.add(source, name, present)
        if options.pull == "always" or (options.like_up and not options.pull):
            await self._pull(draft, ("IfNotPresent", "Always") if options.pull else ("Always",))
        if (claims := [copy.claim for copy in copies if copy.is_data]) and building.has_docker():
            known = {*pins.recorded, *(image.partition("@")[0] for image in pins.named.values())}
            tags = {s: tag for s, tag in registry_images.tags_of(draft.converted).items() if tag not in known}
            for image in await asyncio.to_thread(docker_images.of_copied_data, draft.converted, tags, claims):
                await self._keep_local_image(draft, image, uploads)
        draft.learn(await self._inspector.inspect(*draft.to_inspect("Never" if options.pull == "never" else "")))

    async def _keep_local_image(self, draft: Draft, image: LocalImage, uploads: Uploads) -> None:
        """Pin the image that has written a service's data. If no registry has it, the cluster gets it from Docker."""
        name = f"localhost/{self._client.namespace}/{image.service}:moved"
        try:
            draft.pins.recorded[image.tag] = image.pin or f"{name}@{await uploads.add(image.id, name)}"
        except StatusError as error:
            if error.reason != Reason.FORBIDDEN:
                raise
            self._output.line(f"warning: {image.service} may get another {image.tag} than Docker has: {error.message}")
        else:
            self._output.line(f"{image.service} keeps the {image.tag} that Docker has, until `kybern compose pull`")

    async def _pull(self, draft: Draft, policies: Collection[str]) -> dict[str, str]:
        """Ask the registries what the chosen services' tags stand for. Returns those tags, by service."""
        converted = pinning.pinned(draft.converted, draft.digests)
        tags = {
            s: tag for s, tag in registry_images.tags_of(converted, policies).items() if s in (self._scope.chosen or ())
        }
        answers = await self._inspector.inspect(registry_images.only(converted, tags, "Always"), {}) if tags else {}
        for service, tag in tags.items():
            if service in answers and (digest := answers[service].facts.digest):
                draft.pins.recorded[tag] = f"{tag}@{digest}"
            elif "IfNotPresent" in policies:
                why = self._inspector.obstacle or "a node's Kybern or its runtime does not report it"
                hint = "name the new version in `image:`"
                raise UserError(f"nothing was changed: the digest of {tag} is not known: {why}", hint)
        return tags

    async def _plan(
        self,
        converted: ConvertedProject,
        state: State,
        mounted: Mounted,
        unwanted: Collection[ObjectName] = (),
        ending: Sequence[Document] = (),
    ) -> tuple[Plan, list[Copy]]:
        """`unwanted` are the objects that go without --remove-orphans if the project no longer has them.

        `ending` are one-off pods that will have ended before anything starts.
        """
        options = self._options
        spared = [name_of(each.document) for each in converted.workloads if not self._scope.starts(each.document)]
        # The tasks of a stopped service stay suspended.
        spared += stopping.tasks_of(state, [name for name in spared if name in state.owned])
        plan, (copies, notes) = await asyncio.gather(
            make_plan(self._client, converted, state, force=options.force, renamed=mounted.renamed, spared=spared),
            asyncio.to_thread(copying.plan_copies, converted, state, with_data=options.with_data),
        )
        plan.outdated = [name for name in plan.outdated if name[0] not in WORKLOADS or name[1] not in self._scope.idle]
        for document in (each.document for each in converted.workloads):
            present = state.owned.get(name_of(document))
            # A task that has ended runs again if the user names it.
            again = map(naming.label, options.services if present is not None and stopping.has_ended(present) else ())
            if self._scope.recreated.union(again) & keeping.services_of(document) and self._scope.starts(document):
                plan.recreate(document, present)
        if options.like_up:
            plan.orphans = orphans.of_removed_services(plan.orphans, converted, state)
        plan.outdated += [name for name in plan.orphans if options.prune or name in unwanted]
        plan.orphans = [name for name in plan.orphans if name not in plan.outdated]
        # What keeps a source from being read also hides whether this computer has it.
        is_hidden = any(note.weight is Weight.BLOCKS for note in notes)
        consent = replace(options.consent, force=options.force, no_data=is_hidden or not options.with_data)
        is_new = any(kind == "Namespace" and step.action is Action.CREATE for (kind, _), step in plan.steps.items())
        facts = replace(await self._facts(converted, state, copies), has_namespace=not is_new)
        facts = stopping.without(facts, ending)
        verdict = claim_changes.judge(converted, mounted, facts, copies, removed=plan.outdated, consent=consent)
        plan.stop_first, plan.awaited = verdict.stop_first, verdict.awaited
        plan.notes = [*notes, *verdict.notes, *converted.notes, *plan.notes]
        if options.renews_volumes:
            live = await gathering.gather_live(self._client.api, self._client.namespace)
            live = replace(live, workloads=[each for each in live.workloads if name_of(each) not in plan.outdated])
            plan.renew(renewal.plan(converted, self._scope.recreated - self._scope.idle, live))
        covered = [each.document for each in converted.workloads if self._scope.covers(each.document)]
        plan.stale_claims = moved_out.stale_claims(state, covered)
        plan.notes += moved_out.notes(state, plan.stale_claims, converted.namespace, with_data=options.with_data)
        plan.inherited, about_routes = protections.plan(converted, state, plan.outdated, mounted.renamed)
        plan.notes += about_routes
        plan.notes += older_versions.ignored_requests(converted, self._inspector.older_nodes)
        plan.notes += older_versions.ignored_extras(converted, self._inspector.nodes_without_extras)
        if self._inspector.is_unable and not options.force:
            plan.notes += older_versions.unmounted_claims(converted, state)
        if self._inspector.is_unable and options.with_data:
            plan.notes += await asyncio.to_thread(copying.volumes_left_behind, converted, state)
        if obstacle := self._inspector.obstacle:
            text = f"no VOLUME of a new image gets a claim until a later apply can inspect the image: {obstacle}"
            plan.notes.append(Note("", "images", text, Weight.DATA))
        plan.notes += await exposure.conflicts(
            self._client, converted.shared, state, plan.outdated, force=options.force
        )
        plan.notes += await sharing.obstacles(
            self._client, converted, state, copies, consent, with_data=options.with_data, insists=options.like_up
        )
        require_no_blockers(plan.notes, strict=options.strict)
        return plan, copies

    async def _facts(self, converted: ConvertedProject, state: State, copies: Sequence[Copy]) -> Facts:
        """As much as the apply has to know. Most applies create no claim and change no mount, and ask nothing."""
        api, namespace = self._client.api, self._client.namespace
        if any(not claim.startswith(COPY_PREFIX) for claim in copying.new_claims(converted, state.filled)):
            patience = gathering.PATIENT if any(copy.is_data for copy in copies) else gathering.BRIEF
            # The project may have had an earlier namespace, and must not start on stale files. Only administrators
            # see that data, and they are told whose it is.
            return replace(await gathering.gather(api, namespace, patience=patience), adopted=None)
        if claim_changes.changes_mounts(converted, state.workloads):
            return await gathering.gather_live(api, namespace)
        claims = [msgspec.convert(claim, StorageObject) for claim in state.claims.values()]
        return Facts(namespace, claims, workloads=state.workloads)

    async def _lost_parts(self, revision: Revision, state: State) -> list[Note]:
        present = {*state.owned, *((CLAIM, name) for name in state.claims)}
        lost = [format_name(name) for name in revision.needs if name not in present]
        images = {image for image in self._images_of(revision).values() if "@" in image}
        if images and (pushed := await pinning.pushed_images(self._client)) is not None:
            lost += sorted(image for image in images if not any(image.endswith(each.digest) for each in pushed))
        return [Note("", name, "the previous apply needs it, and it is gone", Weight.BLOCKS) for name in lost]

    def _images_of(self, revision: Revision | None) -> dict[str, str]:
        workloads = revision.workloads if revision is not None else []
        return pinning.built_images((workload.document for workload in workloads), self._client.namespace)

    def _describe(
        self, converted: ConvertedProject, plan: Plan, copies: Sequence[Copy], updates: Sequence[following.Update]
    ) -> None:
        lines = [f"image/{build.image} would be built, and rolled out if it differs" for build in converted.builds]
        lines += [f"{copy.source} ({size(copy.size)}) would be copied into the volume {copy.claim}" for copy in copies]
        lines += [f"{update.claim}/{path} would be copied" for update in updates for path in update.changes]
        lines += [f"{format_name(name)} would be removed first" for name in (*plan.stop_first, *plan.renewed)]
        for name, step in plan.steps.items():
            if step.action not in (Action.KEEP, Action.BORROW):
                lines += [f"{format_name(name)} would be {step.action}", *(f"    {line}" for line in step.details)]
        lines += [f"{format_name(name)} would be removed" for name in plan.outdated]
        for line in lines or ["Nothing would change."]:
            self._output.line(line)
        self._report_orphans(plan)

    # --- the changes

    async def _finish(
        self, history: History, revision: Revision, state: State, needs: Sequence[ObjectName] = ()
    ) -> None:
        await history.succeed()
        earlier = history.previous.needs if history.previous else ()
        await delete_unused_copies(self._client, state, [*needs, *revision.needs, *earlier])

    async def _copy(
        self,
        converted: ConvertedProject,
        state: State,
        mounted: Mounted,
        copies: Sequence[Copy],
        updates: Sequence[following.Update],
    ) -> None:
        """Record the mounts, and then fill the new claims. The record must not miss a copy that is interrupted."""
        before = mounted.record.updated(Record(copied=mounted.copied))
        record = copying.record_after(before, converted, copies, done=False)
        if record != state.record:
            await self._client.apply(record_object(converted.project, record), force=True)
        if state.saved is not None:
            await saved_records.forget(self._client)
        for update in updates:
            await following.carry_out(self._client, update, self._output.line)
        for copy in copies:
            self._output.line(f"copying {copy.source} ({size(copy.size)})")
            progress = partial(self._output.progress, copy.claim, total=copy.size)
            for warning in await copying.fill(self._client, converted, copy, progress, self._output.line):
                self._output.line(f"warning: {warning}")
            self._output.line(f"{format_name((CLAIM, copy.claim))} created")
        if (final := copying.record_after(record, converted, copies)) != record:
            await self._client.apply(record_object(converted.project, final), force=True)

    async def _change(
        self,
        converted: ConvertedProject,
        state: State,
        plan: Plan,
        filled: set[str],
        previous: Revision | None,
        *,
        wait: bool,
    ) -> None:
        await moved_out.mark(self._client, plan.stale_claims, is_stale=False)
        for kind, name in plan.unlabelled:
            label = {"metadata": {"labels": {ROLE: COPY}}}
            await self._client.api.patch(RESOURCES[kind], name, label, self._client.namespace)
        # These go first, so that a service's old pods are gone before new ones use their volumes and ports.
        first = [name for name in plan.outdated if name[0] in (CRON_JOB, *WORKLOADS, "Service", "Ingress")]
        # A restricted Ingress goes last, or an open one for a shorter path would get its requests meanwhile.
        first = [name for name in first if not is_restricted(state.owned[name])]
        first = [name for name in first if not protections.added_to(state.owned[name], state.project)]
        await self._remove([*first, *plan.stop_first])
        for pod in plan.awaited:
            await self._rollout.wait_until_gone(pod)
        await self._remove(plan.renewed)
        await sharing.join(self._client, converted)
        # Protected Ingresses come first, or an open one for a shorter path would get their requests meanwhile.
        for document in converted.shared:
            if protection := plan.inherited.get(name_of(document)):
                await protections.create(self._client, document, protection)
        for document in converted.shared:
            if document["kind"] != CLAIM or document["metadata"]["name"] not in filled:
                await self._apply(document, plan)
        # Old policies go only after the new ones have come, because a pod that no policy selects is open.
        await self._remove([name for name in plan.outdated if name[0] == POLICY])
        await self._apply_workloads(converted, state, plan, previous)
        await self._remove([name for name in plan.outdated if name[0] != POLICY and name not in first])
        self._report_orphans(plan)
        if wait:
            await self._wait_until_up(converted, state, plan)

    async def _wait_until_up(self, converted: ConvertedProject, state: State, plan: Plan) -> None:
        names = [name_of(each.document) for each in converted.workloads if self._scope.starts(each.document)]
        is_quiet = all(plan.steps[name].action is Action.KEEP and not pending(state.owned[name]) for name in names)
        await self._rollout.wait(names, steady_for=0 if is_quiet else _STEADY_SECONDS)
        self._output.line(f"{converted.project} is up")

    async def _apply_workloads(
        self, converted: ConvertedProject, state: State, plan: Plan, previous: Revision | None
    ) -> None:
        documents = [workload.document for workload in converted.workloads]
        by_service = {each["name"]: name_of(document) for document in documents for each in containers_of(document)}
        previous_images = self._images_of(previous)
        for workload in (each for each in converted.workloads if self._scope.covers(each.document)):
            name = name_of(workload.document)
            chosen = self._scope.chosen or by_service
            after = {service: needed for service, needed in workload.after.items() if service in chosen}
            # Applying a service counts as starting it, so `service_started` needs no wait.
            for condition in (HEALTHY, COMPLETED):
                awaited = [by_service[service] for service, needed in after.items() if needed == condition]
                try:
                    await self._rollout.wait(awaited, to_complete=condition == COMPLETED)
                except RolloutError as error:
                    raise RolloutError(
                        f"{error}, so the apply stops before {name[1]}", error.finding, error.hint, error.service
                    ) from None
            if not self._scope.starts(workload.document):
                continue
            present = state.owned.get(name)
            await self._apply(pinning.keeping_images(workload.document, present, previous_images), plan)
            if present is not None and stopping.is_stopped(present):
                await stopping.start(self._client, present)
                if plan.steps[name].action is Action.KEEP and "replicas" not in present["spec"]:
                    self._output.line(f"{format_name(name)} started")
            for cron_job in workload.cron_jobs:
                await self._apply(cron_job, plan)
            if name[0] == "StatefulSet" and present is not None and pending(present):
                await self._rollout.release_stuck_pods(name)

    async def _apply(self, document: Document, plan: Plan) -> None:
        name = name_of(document)
        action = plan.steps[name].action
        if action in (Action.REPLACE, Action.RUN_AGAIN):
            await self._delete(name)
            await self._rollout.wait_until_gone(name)
        if action not in (Action.KEEP, Action.BORROW):
            # An import has created the claim, so the API does not count its fields as applied ones.
            force = self._options.force or name[0] == CLAIM or plan.steps[name].starts
            await self._client.apply(document, force=force)
        if action is Action.RECREATE:
            restart = {"metadata": {"annotations": {_RESTARTED_AT: datetime.now(UTC).isoformat()}}}
            patch = {"spec": {"template": restart}}
            await self._client.api.patch(RESOURCES[name[0]], name[1], patch, self._client.namespace)
        if name[0] != "Namespace" or action is Action.BORROW:
            self._output.line(f"{format_name(name)} {Action.CHANGE if action is Action.REPLACE else action}")

    async def _remove(self, names: Sequence[ObjectName]) -> None:
        """Delete objects, and wait until claims and the pods of workloads are gone."""
        for name in names:
            await self._delete(name)
            self._output.line(f"{format_name(name)} removed")
        for name in names:
            if name[0] in (*WORKLOADS, CLAIM):
                await self._rollout.wait_until_gone(name)

    async def _delete(self, name: ObjectName) -> None:
        await self._client.delete(name, Propagation.FOREGROUND if name[0] in WORKLOADS else Propagation.BACKGROUND)

    def _report_orphans(self, plan: Plan) -> None:
        if plan.orphans:
            names = ", ".join(map(format_name, plan.orphans))
            self._output.line(f"No longer in the file, and still there: {names}. --remove-orphans removes them.")


def _with_images(
    mounted: Mounted, images: dict[str, str], applied: ConvertedProject, prepared: ConvertedProject, rules: int = 0
) -> Mounted:
    """The project's storage, with a record of the images and the rules of an apply."""
    record = mounted.record
    # A service that `down` has removed gets its next image with `run` too, and only the first backup is from before it.
    of_commands = way_back.versions_of(workload.document for workload in prepared.workloads)
    last = {service: of_commands.get(service, image) for service, image in record.last_images.items()}
    last |= way_back.versions_of(workload.document for workload in applied.workloads)
    last = {service: image for service, image in last.items() if service in applied.services}
    changed = msgspec.structs.replace(record, images=images, last_images=last, rules=max(record.rules, rules))
    return replace(mounted, record=changed)


def _going_back_by_themselves(project: Project) -> set[str]:
    """The DNS labels of the services with `failure_action: rollback`."""
    settings = {name: fields_of(project, name).section("deploy").section("update_config") for name in project.services}
    return {naming.label(name) for name, update in settings.items() if update.text("failure_action") == "rollback"}
