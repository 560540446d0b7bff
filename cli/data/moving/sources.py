"""The sources that an export reads: a running cluster of any kind, or a backup of Kybern.

`namespace_export.py` uses either through the interface `Origin`. It first reads a `Snapshot` of the namespace's
objects, and then the files of each claim and the blobs of each pushed image.

Everything raises UserError, StatusError and BackupError.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import tempfile
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

import msgspec

from cli.data.backups.restoring import images as saved_images
from cli.data.backups.restoring.namespace import find_backup
from cli.data.backups.restoring.namespace_plan import Choice
from cli.data.backups.restoring.source import Source, describe
from cli.data.moving import classes, contents, discovery, objects, tar_pods
from cli.data.volumes import archives, exports, targets
from cli.data.volumes.exports import Receiver
from cli.shared.reporting import Output
from cli.shared.writers import writing_pods
from kybern import atomic_file
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.core.volumes import VOLUME_HOLD
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS
from kybern.api.records.routes.volume_exports import Note
from kybern.api.records.routes.volume_files import NOT_BUILT_IN, UNUSED
from kybern.api.resources import Resource
from kybern.backups import archives as saved_archives
from kybern.backups.cluster_state import IMAGES_TAG, Stored, unreadable
from kybern.backups.confinement import confine
from kybern.backups.destination import IMAGES
from kybern.backups.restic import Restic
from kybern.backups.restore import namespace_objects
from kybern.backups.restore.namespace_objects import pod_spec
from kybern.claims.users import users_in
from kybern.client.objects import PAGE, ObjectsClient
from kybern.document import Document
from kybern.errors import UserError
from kybern.formatting import printable, several
from kybern.images import manifests, pull
from kybern.images.manifests import Blob, PushedImage

Blobs = AsyncGenerator[tuple[Blob, AsyncIterable[bytes]], None]
# Takes the bulk out of an object, as `Contents.set_aside` does.
Lighten = Callable[[Stored], Stored]

# Each of these objects may have a megabyte.
_PAGE_OF_CONTENTS = 16


@dataclass
class Snapshot:
    """A namespace's objects and images, as read from a source. `is_saved` means that the source is a backup."""

    origin: str
    namespace: Stored
    objects: list[Stored]
    # The pushed images, of which the objects may name some.
    images: list[PushedImage] = field(default_factory=list)
    # By claim, why its data cannot be read.
    unreadable: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    # By claim, a label for the moment at which its files are read. Claims with the same label agree with each other. A
    # claim that nothing writes to agrees with any, and has no entry.
    moments: dict[str, str] = field(default_factory=dict)
    is_saved: bool = False
    # The source's storage and Ingress classes, as far as the user may list them.
    classes: list[Document] = field(default_factory=list)

    def is_of_one_moment(self, claims: Iterable[str]) -> bool:
        """Return whether the archives of these claims will agree with each other."""
        return len({self.moments[claim] for claim in claims if claim in self.moments}) < 2


def _bindings_note(every: list[Stored], namespace: str) -> list[str]:
    """Return a note that names the ClusterRoleBindings for the namespace's accounts, which are not exported."""
    bindings = namespace_objects.bindings_for(every, namespace)
    return [f"The target must supply ClusterRoleBindings: {several(bindings)}"] if bindings else []


class _UnusedError(Exception):
    """No pod has used a claim, so it has no files."""


class Origin(Protocol):
    """The interface of an export's source, which `Cluster` and `Saved` implement."""

    async def read_snapshot(self, lighten: Lighten) -> Snapshot:
        """Read the namespace's objects, which may pass through `lighten`. Call this before the other methods."""
        ...

    async def check_claim(self, claim: str) -> None:
        """Raise any error that would keep a claim from being read even after its pods have stopped. Changes nothing."""
        ...

    async def read_claim(self, claim: str, receiver: Receiver) -> bool:
        """Send a claim's files to a receiver as a tar archive. Return False if the claim has never had data."""
        ...

    def read_image(self, image: PushedImage) -> Blobs:
        """Yield the image's blobs, each with its content."""
        ...


class Cluster:
    """A running cluster as the source of an export.

    Kybern's nodes send the volumes of the built-in provisioners themselves. Other volumes are read through a pod that
    runs `image`.
    """

    def __init__(self, api: ObjectsClient, namespace: str, image: str, output: Output) -> None:
        self._api = api
        self._namespace = namespace
        self._image = image
        self._output = output
        self._is_kybern = False
        self._objects: list[Stored] = []

    async def read_snapshot(self, lighten: Lighten = lambda one: one) -> Snapshot:
        """Read the namespace's objects through the API, with the pushed images that they use."""
        api, name = self._api, self._namespace
        if (document := await api.find(resources.NAMESPACES, name)) is None:
            raise UserError(f"there is no namespace {name}")
        self._is_kybern = await discovery.is_kybern(api)
        namespace = objects.stored(resources.NAMESPACES, document)
        snapshot, hidden = Snapshot(f"namespace {document['metadata']['uid']}", namespace, self._objects), []
        for resource in await self._resources(snapshot.notes):
            try:
                limit = _PAGE_OF_CONTENTS if resource.qualified in contents.PLURALS else PAGE
                async for page in api.pages(resource, name, limit=limit):
                    self._objects += (
                        lighten(objects.stored(resource, msgspec.json.decode(each))) for each in page.items
                    )
            except StatusError as error:
                # A kind that the user may not list is skipped, since the role `edit` reads neither roles nor most
                # custom resources. But an export without pods, Secrets or claims would be useless.
                if error.code != 403 or resource.plural in ("pods", "secrets", objects.CLAIMS):
                    raise
                hidden.append(resource.qualified)
        if hidden:
            snapshot.notes.append(f"Left out, because you may not list them: any {', '.join(hidden)}")
        for claim in (one for one in self._objects if one.plural == objects.CLAIMS and VOLUME_HOLD in one.annotations):
            snapshot.unreadable[claim.name] = printable(claim.annotations[VOLUME_HOLD]) or "it is held"
        workloads = [one.document for one in self._objects if one.plural != "replicasets" and pod_spec(one)]
        claims = [one.name for one in self._objects if one.plural == objects.CLAIMS]
        # Live claims are read one after the other, so each claim that a pod writes to gets a label of its own.
        snapshot.moments = {user.claim: user.claim for user in users_in(workloads, claims) if user.is_writing}
        # ClusterRoleBindings only yield a note, and only an administrator may list them.
        with contextlib.suppress(StatusError):
            bindings = await api.documents(CLUSTER_ROLE_BINDINGS)
            snapshot.notes += _bindings_note([objects.stored(CLUSTER_ROLE_BINDINGS, each) for each in bindings], name)
        for kind in classes.MARKS:
            snapshot.classes += await classes.read(api, kind) or ()
        if self._is_kybern:
            await self._find_images(snapshot)
        return snapshot

    async def _resources(self, notes: list[str]) -> list[Resource]:
        """Return the namespaced resources that can be listed and created, except for events, each in one version."""
        found: dict[str, Resource] = {}
        for version in await discovery.versions(self._api):
            try:
                served = await discovery.resources_of(self._api, version)
            except StatusError as error:
                # An aggregated API server that is down, such as metrics-server, must not prevent the export.
                if error.code != 503 or error.__cause__ is not None or "." not in version:
                    raise
                notes.append(f"Left out, because its server does not answer: any object of {version}")
                continue
            for resource in served:
                if resource.namespaced and {"list", "create"} <= {*resource.verbs} and resource.plural != "events":
                    found.setdefault(resource.qualified, resource)
        return list(found.values())

    async def _find_images(self, snapshot: Snapshot) -> None:
        """Add the pushed images that the objects use to the snapshot, or a note if they cannot be read."""
        try:
            for reference in saved_images.named_by(objects.chosen(self._objects, self._namespace)):
                if (image := await pull.find(self._api, reference)) is not None and image not in snapshot.images:
                    snapshot.images.append(image)
        except StatusError as error:
            if error.code not in (403, 404):
                raise
            why = "you may not get images.kybern.io" if error.code == 403 else "the API does not serve them"
            snapshot.notes.append(f"Left out, because {why}: any pushed images")

    async def read_claim(self, claim: str, receiver: Receiver) -> bool:
        """Send a claim's files to a receiver, from its node or else through a pod. Return False if it is unused."""
        parts = exports.read(self._api, self._namespace, claim, into=receiver.target)
        try:
            if await self._by_node(claim, lambda: receiver.take_all(parts)):
                return True
        except _UnusedError:
            return False
        await self._refuse_writers(claim)
        (_, like), *_ = objects.groups(self._objects, [claim])
        starting = tar_pods.running(
            self._api, self._namespace, [claim], like, self._image, self._output, writable=False
        )
        async with starting as pod:
            await pod.read(claim, receiver, lambda: self._refuse_writers(claim))
        return True

    async def check_claim(self, claim: str) -> None:
        """Raise any error with which the claim's node, or the admission of a tar pod, would refuse the export."""
        with contextlib.suppress(_UnusedError):
            if not await self._by_node(claim, lambda: exports.check(self._api, self._namespace, claim)):
                (_, like), *_ = objects.groups(self._objects, [claim])
                await tar_pods.choose_admitted_pod(
                    self._api, self._namespace, [claim], like, self._image, writable=False
                )

    async def _by_node(self, claim: str, ask: Callable[[], Awaitable[None]]) -> bool:
        """Run `ask`, which requests a claim's files from its node. Return False if they must be read through a pod."""
        if not self._is_kybern:
            return False
        try:
            await ask()
        except StatusError as error:
            if error.message == UNUSED.format(claim):
                raise _UnusedError from error
            if error.message != NOT_BUILT_IN.format(claim):
                raise
            return False
        return True

    async def _refuse_writers(self, claim: str) -> None:
        """Raise UserError if a pod may write to the claim, because tar would then copy inconsistent files."""
        if writers := await writing_pods(self._api, self._namespace, [claim]):
            hint = "--stop stops the workloads; end other pods yourself"
            raise UserError(f"claim {claim} cannot be copied while {several(writers)} may write to it", hint)

    async def read_image(self, image: PushedImage) -> Blobs:
        """Yield the image's blobs, each with its content, as pulled from the cluster."""
        for blob in manifests.blobs_of(image.variants):
            async with contextlib.aclosing(pull.blob(self._api, image, blob)) as chunks:
                yield blob, chunks


class Saved:
    """A cluster's backup as the source of an export. Volumes are restored below `scratch`, and then packed."""

    def __init__(self, source: Source, namespace: str, prefix: str, scratch: Path, output: Output) -> None:
        self._source = source
        self._choice = Choice(namespace, namespace, prefix, foreign=False)
        self._scratch = scratch
        self._output = output
        # By claim, the id of its backup.
        self.backup_ids: dict[str, str] = {}
        self._images = ""

    async def read_snapshot(self, lighten: Lighten) -> Snapshot:
        """Read the namespace's objects from the backup, and choose a volume backup for each claim."""
        name = self._choice.namespace
        found = await find_backup(self._source, self._choice)
        backup, state, every, namespace = found.backup, found.state, found.objects, found.namespace
        self._output.line(f"Reading {describe(backup)}.")
        snapshot = Snapshot(f"backup {backup.id}", namespace, every, saved_images.pushed_in(state), is_saved=True)
        snapshot.classes += (one.document for one in every if one.plural in (kind.plural for kind in classes.MARKS))
        snapshot.notes += backup.warnings
        snapshot.notes += (f"Left out, because it cannot be read: {key}" for key in unreadable(state.keys, every, name))
        snapshot.notes += _bindings_note(every, name)
        claims = [one for one in objects.chosen(every, name) if one.plural == objects.CLAIMS]
        of_state = backup if self._choice.prefix else None
        awaited = await self._source.awaited(claims, of_state, snapshot.notes.append, [namespace])
        self.backup_ids = {key.name: one.backup for key, one in awaited.items() if one.backup}
        listed = await self._source.destination.repository(name).backups() if len(self.backup_ids) > 1 else ()
        moments = {each.id: each.moment for each in listed if each.consistent and not each.apart}
        snapshot.moments = {claim: moments.get(saved) or saved for claim, saved in self.backup_ids.items()}
        self._images = backup.tags.get(IMAGES_TAG, "")
        for claim in claims:
            if claim.name not in self.backup_ids:
                snapshot.unreadable[claim.name] = "it has no backup"
            elif os.geteuid() != 0:
                snapshot.unreadable[claim.name] = "only root can restore its files here with their owners"
        return snapshot

    async def check_claim(self, claim: str) -> None:
        """Do nothing: `read_snapshot` has already marked the claims without a backup as unreadable."""

    async def read_claim(self, claim: str, receiver: Receiver) -> bool:
        """Restore a claim's backup into a scratch folder, and send that folder to the receiver as a tar archive.

        `restic dump` is not used, because it would lose holes, hard links, and the owner of the volume's root folder.
        """
        repository, backup = self._source.destination.repository(self._choice.namespace), self.backup_ids[claim]
        listing, restic = await repository.listing_with(backup), Restic(await repository.access(), self._source.cache)
        if not (original := listing.paths.get(backup)):
            raise UserError(f"the backup {backup[:8]} of claim {claim} is gone")
        atomic_file.make_directories(self._scratch, mode=0o700)
        staging = Path(tempfile.mkdtemp(prefix=f"restored{targets.PARTIAL}", dir=self._scratch)).resolve()  # noqa: ASYNC240
        try:
            # restic is confined to the scratch folder. It runs as root, and anybody who could write to the repository
            # may have chosen the names and links that it creates.
            with contextlib.closing(confine(staging, writable=True)) as inside:
                title = f"restoring {claim}"
                await restic.restore(backup, inside, lambda each: self._output.progress(title, each.done, each.total))
            restored = staging / original.lstrip("/")
            # A link in the snapshot must not lead to a folder of this machine.
            if restored.resolve() != restored or not restored.is_dir():
                raise UserError(f"the backup {backup[:8]} does not hold the folder {original}")
            warnings = [text for one in listing.backups if one.id == backup for text in one.warnings]
            receiver.take(Note(begins=0))
            with contextlib.closing(archives.pieces(str(restored), warnings.append)) as pieces:
                for piece in pieces:
                    receiver.take(piece)
                    # This yields to the event loop, so that Ctrl-C can cancel the export.
                    await asyncio.sleep(0)
            receiver.take(Note(complete=receiver.size, warnings=tuple(warnings)))
        finally:
            targets.remove_tree(staging)
        return True

    async def read_image(self, image: PushedImage) -> Blobs:
        """Yield the image's blobs, each with its content, as read from the backup of the pushed images."""
        if not self._images:
            return
        left = set(manifests.blobs_of(image.variants))
        restic = Restic(await self._source.destination.repository(IMAGES).access(), self._source.cache)
        async with saved_archives.reading(restic, self._images) as archive:
            while left and (entry := await archive.next()) is not None:
                if (blob := Blob(entry.name, entry.size)) in left:
                    left.remove(blob)
                    yield blob, archive.chunks()
