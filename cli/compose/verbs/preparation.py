"""Turns a project into a draft whose images are built, pulled and inspected. No service changes.

A *draft* is the converted project together with all that is known so far about its images. `up.py` calls the methods of
`Preparer` in this order: `read` gets the cluster's objects, `draft` converts the Compose file on top of them, `build`
runs `docker build`, and `find_images` uploads and pulls the images. `goal` returns the manifests to apply, before and
after the last two steps.

To *inspect* an image is to have a node pull it and report what it declares, such as its `VOLUME`s, which need claims. A
*pin* is a tag with its digest, `TAG@DIGEST`, which a service keeps until the next pull.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from cli.compose import naming
from cli.compose.cluster import parents, saved_records
from cli.compose.cluster.objects import CLAIM, ProjectClient, containers_of, images_of, references
from cli.compose.cluster.rollout import Rollout
from cli.compose.cluster.state import State, being_deleted, read_namespace, read_pods, read_state
from cli.compose.convert.conversion import convert
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage.claim_names import compose_name
from cli.compose.draft import partial_apply, renames
from cli.compose.draft.draft import Draft
from cli.compose.draft.options import ApplyOptions, Recreate
from cli.compose.draft.partial_apply import Scope
from cli.compose.execute.session import Session
from cli.compose.images import (
    cluster_images,
    docker_builds,
    docker_images,
    platforms,
    pull_secret,
    registry_images,
)
from cli.compose.images.docker_images import LocalImage
from cli.compose.images.inspection import Inspector, PullFailedError
from cli.compose.images.registry_images import Pins
from cli.compose.load.project import Project
from cli.compose.notes import Note
from cli.compose.observe import docker_hostnames
from cli.compose.observe.claim_sources import Copy
from cli.compose.observe.observation import Goal
from cli.data.volumes.volume_requests import VolumeRequests
from cli.shared.reporting import warning
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Pod
from kybern.errors import UserError
from kybern.images.manifests import ListedImage
from kybern.images.platforms import unable_to_run


@dataclass(frozen=True)
class Reading:
    """The cluster's objects that a draft needs. No part depends on another, so one round trip reads them all."""

    state: State
    # None if the user may not list the project's pods.
    pods: Sequence[Pod] | None
    # The cluster's images, or why they could not be listed. That stops only a project that needs them.
    pushed: Sequence[ListedImage] | StatusError


class Preparer:
    """Prepares the draft of one deploy, and its images. Methods raise ComposeError, UserError and StatusError."""

    def __init__(self, session: Session, options: ApplyOptions) -> None:
        self._session = session
        self._client = session.client
        self._options = options
        self.inspector = Inspector(session.client, options.timeout, session.progress)
        # By digest, the platforms of the images that the cluster had before this deploy.
        self._pushed: dict[str, list[str]] = {}

    async def read(self, client: ProjectClient) -> Reading:
        """Read the project, the pushed images and the nodes."""

        async def pushed_or_error() -> Sequence[ListedImage] | StatusError:
            try:
                return await cluster_images.pushed_images(client) or ()
            except StatusError as error:
                return error

        state, pods, pushed, others, _ = await asyncio.gather(
            read_state(client),
            read_pods(client),
            pushed_or_error(),
            read_namespace(client),
            self.inspector.read_nodes(),
        )
        return Reading(replace(state, others=others), pods, pushed)

    async def draft(
        self, project: Project, settings: ConvertOptions, namespace: str, reading: Reading | None = None
    ) -> Draft:
        """Convert a project on top of what the cluster has. `namespace` is as for `convert`."""
        client, options = self._client, self._options
        reading = await self._settled(reading or await self.read(client), project, settings)
        state = await saved_records.recalled(client, reading.state)
        state.require_known_rules()
        inheritance = None
        if options.parent is not None:
            inheritance = await parents.read(client, state, options.parent, options.consent.leave_behind)
            state = parents.as_filled(state, inheritance, compose_name(project))
            objects = {**inheritance.state.last_manifests, **inheritance.state.owned}
            settings = replace(settings, parents_workloads=inheritance.workloads, parents_objects=objects)
            if inheritance.parent.phase and not inheritance.parent.is_copy:
                settings = replace(settings, https=settings.https.on_top_of(inheritance.state.owned))
        else:
            state = await parents.with_originals_tasks(client, state)
        salts = (stamp.salt for entry in reversed(state.history.entries) for stamp in entry.stamps.values())
        settings = replace(settings, salt=next(filter(None, salts), secrets.token_hex(16)))
        settings = replace(settings, last_manifests=state.last_manifests)
        settings = renames.on_top_of(settings, state, project, options.renames)
        converted = convert(project, settings, namespace)
        if inheritance is None:
            inheritance = await parents.read_original(client, state, converted.shared)
        choose = partial(partial_apply.choose_services, project, converted, options.services)
        scope = Scope(
            choose(with_dependencies=options.with_dependencies),
            frozenset(map(naming.label, options.idle)),
            choose(with_dependencies=False) if options.recreate is Recreate.ALWAYS else frozenset(),
            options.recreate is Recreate.NEVER,
            publishes_idle=options.publishes_idle,
        )
        is_whole = not options.services and not options.idle
        orphans = images_of(state.workloads).keys() - converted.services if is_whole or options.prune else set()
        scope = partial_apply.fit_scope(scope, state, {*orphans, *settings.mounted.renamed})
        pushed = reading.pushed if cluster_images.unbuilt_images(converted) else ()
        if isinstance(pushed, StatusError):
            raise pushed
        digests = cluster_images.last_digests(converted, state.workloads, pushed)
        self._pushed = {image.digest: image.platforms for image in pushed}
        running = registry_images.running_pins(state.workloads, reading.pods or ())
        pins = Pins(dict(state.record.images), images_of(state.workloads), running)
        return Draft(project, settings, namespace, converted, state, scope, pins, digests, inheritance)

    def goal(self, draft: Draft) -> Goal:
        """Return the goal for a draft, with the images that the draft knows so far."""
        converted = draft.result(force=self._options.force, uninspected=self.inspector.weight_of_failure)
        return Goal(
            converted, draft.state, draft.settings.mounted, self._options, draft.scope, inheritance=draft.inheritance
        )

    async def build(self, converted: ConvertedProject) -> dict[str, str]:
        """Build the project's images for its nodes' architectures, and return by name Docker's id of each."""
        builds = platforms.builds_for(converted, self.inspector.processors)
        return await asyncio.to_thread(docker_builds.build_images, builds, self._session.line)

    def about_absent_platforms(self, goal: Goal) -> list[Note]:
        """Return notes about services that ask for an architecture which no node has.

        These are found before the inspections, whose pods no node could run either.
        """
        started = [each.document for each in goal.converted.workloads if goal.scope.covers(each.document)]
        nodes = self.inspector.processors.nodes
        return list(platforms.without_nodes(started, goal.state.workloads, nodes, force=self._options.force))

    def about_platforms(self, goal: Goal) -> list[Note]:
        """Return notes about images that their nodes cannot run. They are complete only after `find_images`."""
        started = [each.document for each in goal.converted.workloads if goal.scope.covers(each.document)]
        pushed, processors = self._pushed | self._session.uploads.platforms, self.inspector.processors
        return list(platforms.notes(started, goal.state.workloads, processors, pushed, force=self._options.force))

    async def find_images(self, draft: Draft, built: Mapping[str, str], copies: Sequence[Copy]) -> None:
        """Upload, pull and inspect the services' images, and record the results in the draft.

        The namespace must exist.
        """
        options, pins = self._options, draft.pins
        await self._upload(draft, built)
        await self.send_logins(draft)
        if options.pull == "always":
            await self.pull(draft, ("IfNotPresent", "Always"))
        elif not options.pull:
            await self.pull(draft, ("Always",))
        # A service whose data is copied from this computer keeps the image with which Docker has written that data.
        if (claims := [copy.claim for copy in copies if copy.is_data]) and docker_builds.has_docker():
            known = {*pins.recorded, *(image.partition("@")[0] for image in pins.named.values())}
            # An image that the user has pushed under that name takes precedence over Docker's.
            pulled = registry_images.tags_of(cluster_images.pinned(draft.converted, draft.digests))
            tags = {service: tag for service, tag in pulled.items() if tag not in known}
            for image in await docker_images.of_copied_data(draft.converted, tags, claims):
                await self._keep_local_image(draft, image)
        await self._inspect(draft)
        if built and self.inspector.processors.has_guessed_wrong:
            # The master's architecture was a wrong guess, and the nodes have now told theirs.
            await self._upload(draft, await self.build(self.goal(draft).converted))
            await self._inspect(draft)
        if options.with_data:
            moving = await asyncio.to_thread(docker_hostnames.of_moving_services, draft.converted, draft.state)
            draft.keep_hostnames(moving)

    async def _upload(self, draft: Draft, built: Mapping[str, str]) -> None:
        for name, source in built.items():
            # A node finds a digest only within its repository, so the same build of another service does not count.
            present = {image.partition("@")[2] for image in draft.pins.named.values() if image.startswith(f"{name}@")}
            draft.digests[name] = await self._session.uploads.add(source, name, present)

    async def _inspect(self, draft: Draft) -> None:
        converted, known = draft.to_inspect("Never" if self._options.pull == "never" else "")
        # An image that was pushed again keeps its name, under which the facts about the earlier image are recorded. So
        # it has to be inspected again.
        workloads = [each.document for each in converted.workloads]
        pushed = cluster_images.annotated_digests(workloads)
        again = platforms.changed_services(workloads, draft.state.workloads)
        again &= {service for service, image in images_of(workloads).items() if image in pushed}
        draft.learn(await self.inspector.inspect(converted, known, again))

    async def _settled(self, reading: Reading, project: Project, settings: ConvertOptions) -> Reading:
        """Wait until an earlier deletion has ended, and each claim that was being filled has its data or is deleted.

        Return a new reading if there was something to wait for.
        """
        client, state = self._client, reading.state
        if not self._options.dry_run and not state.workloads and (leaving := being_deleted(state)):
            # Claims and the namespace outlast `down` for as long as their finalizers hold them.
            for name in leaving:
                await Rollout(client, self._options.timeout, self._session.progress).wait_until_gone(name)
            state = (reading := await self.read(client)).state
        if self._options.dry_run or not state.unfinished:
            return reading
        converted = convert(project, replace(settings, mounted=state.mounted()))
        used = {*state.owned, *references([workload.document for workload in converted.workloads])}
        for claim in (name for name in state.unfinished if (CLAIM, name) in used):
            self._session.line(f"waiting for an earlier copy into the volume {claim} to end")
            await VolumeRequests(client.api, client.namespace, lambda _: None).settle(claim, self._options.timeout)
        return await self.read(client)

    async def _keep_local_image(self, draft: Draft, image: LocalImage) -> None:
        """Pin the image that has written a service's data. If no registry has it, upload it from Docker."""
        name, uploads = f"localhost/{self._client.namespace}/{image.service}:moved", self._session.uploads
        pin = image.pin if not image.doubt or await self._is_pulled_anyway(draft, image) else ""
        if not pin and not image.id:
            return
        try:
            draft.pins.recorded[image.tag] = pin or f"{name}@{await uploads.add(image.id, name, is_built=False)}"
        except StatusError as error:
            if error.reason != Reason.FORBIDDEN:
                raise
            self._session.line(warning(f"{image.service} may get another {image.tag} than Docker has: {error.message}"))
        else:
            self._session.line(f"{image.service} keeps the {image.tag} that Docker has, until `kybern compose pull`")

    async def _is_pulled_anyway(self, draft: Draft, image: LocalImage) -> bool:
        """Return whether a node can pull an image whose registry has not answered this computer.

        A node has its own address, logins and mirrors. If it fails too, the image may exist only locally, because
        Docker Hub also refuses names that it does not have. The caller then uploads Docker's copy, so this raises
        UserError if the nodes cannot run that.
        """
        asked = registry_images.pinned(draft.converted, {image.service: image.pin}, {})
        asked = registry_images.only(asked, [image.service], "IfNotPresent")
        with suppress(PullFailedError):
            if answer := (await self.inspector.inspect(asked, {})).get(image.service):
                draft.learn({**draft.settings.images, image.service: answer})
                return True
        problem = f"neither this computer nor a node gets {image.tag} from its registry: {image.doubt}"
        users = [each.document for each in asked.workloads if containers_of(each.document)]
        architectures = self.inspector.processors.likely_for(users)
        if image.id and architectures and len(unable_to_run([image.architecture], architectures)) == len(architectures):
            hint = (
                f"Docker's copy is for {image.architecture}, and the nodes are {architectures[0]}. Try again later, "
                "or give a login with --with-registry-auth. If you have built the image, run "
                f"`docker build --platform linux/{architectures[0]}` and `kybern image push`"
            )
            raise UserError(f"nothing was changed: {problem}", hint)
        self._session.line(warning(problem))
        return False

    async def send_logins(self, draft: Draft) -> None:
        """Copy a parent project's registry logins, and with --with-registry-auth send this computer's.

        Built and pushed images need no login.
        """
        if draft.inheritance is not None and (secret := draft.inheritance.by_hand.get(("Secret", pull_secret.NAME))):
            self.inspector.pull_secrets = await pull_secret.inherit(self._client, secret, self._session.line)
        if self._options.with_registry_auth:
            workloads = [each.document for each in cluster_images.pinned(draft.converted, draft.digests).workloads]
            images = set(images_of(workloads).values()) - cluster_images.annotated_digests(workloads).keys()
            self.inspector.pull_secrets = await pull_secret.send(self._client, images, self._session.line)

    async def pull(self, draft: Draft, policies: Collection[str]) -> dict[str, str]:
        """Have nodes pull the chosen services' tags, and record the digests in the draft.

        Return the tags by service.
        """
        converted = cluster_images.pinned(draft.converted, draft.digests)
        tags = {
            s: tag for s, tag in registry_images.tags_of(converted, policies).items() if s in (draft.scope.chosen or ())
        }
        answers = await self.inspector.inspect(registry_images.only(converted, tags, "Always"), {}) if tags else {}
        for service, tag in tags.items():
            if service in answers and (digest := answers[service].facts.digest):
                draft.pins.recorded[tag] = f"{tag}@{digest}"
            elif "IfNotPresent" in policies:
                why = self.inspector.obstacle or "a node's Kybern or its runtime does not report it"
                hint = "name the new version in `image:`"
                raise UserError(f"nothing was changed: the digest of {tag} is not known: {why}", hint)
        return tags
