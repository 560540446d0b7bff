"""Keeps a project's last apply and the one before it, for `--rollback`. They hold passwords, so each is a Secret."""

from __future__ import annotations

import base64
import zlib
from collections.abc import Mapping
from dataclasses import replace
from typing import Literal, TypeVar

import msgspec

from kybern.admin.compose import naming
from kybern.admin.compose.cluster.objects import CLAIM, KINDS, ObjectName, ProjectClient, containers_of, name_of
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.converting import ConvertedProject, Workload
from kybern.admin.compose.drafting.unchanged import Stamp
from kybern.admin.compose.images import pinning
from kybern.admin.compose.mounted import Record
from kybern.admin.compose.ownership import COPY, RECORD, ROLE, role_of
from kybern.admin.compose.service.config_objects import content_object
from kybern.admin.compose.service.pod_builder import MAX_CONTENT_BYTES
from kybern.api.syntax import names
from kybern.backups import per_node_volumes
from kybern.document import Document
from kybern.images.manifests import PREVIOUS_IMAGE

T = TypeVar("T")

_MAX_UNPACKED_BYTES = 64 << 20
# The stamps and backups of a revision share its Secret.
_RESERVED_BYTES = 50_000


class Backups(msgspec.Struct, frozen=True, omit_defaults=True):
    """The backups that were made when a revision was about to be left."""

    # Their ids, by claim.
    claims: dict[str, str] = {}
    # `used`: a one-off command may have run a newer image on the claims since.
    # `returned`: a rollback has come back to the revision without them.
    # `restored`: the claims have got them back, and no newer image has run since.
    phase: Literal["", "used", "returned", "restored"] = ""


class Revision(msgspec.Struct, frozen=True):
    """What one apply has sent."""

    shared: list[Document]
    workloads: list[Workload]
    record: Record
    # Claims and copies of files stay in the cluster, so a revision only names them.
    needs: list[ObjectName]

    @classmethod
    def of(cls, converted: ConvertedProject) -> Revision:
        """The revision of a project whose images are pinned."""
        needs = [name_of(each) for each in converted.shared if each["kind"] == CLAIM or role_of(each) == COPY]
        shared = [document for document in converted.shared if name_of(document) not in needs]
        return cls(shared, list(converted.workloads), converted.record, needs)

    def as_project(self, project: str, namespace: str) -> ConvertedProject:
        """The project to apply in order to return to this revision. A restore may have renamed its namespace."""

        def moved(document: Document) -> Document:
            document = per_node_volumes.renamed(document, document["metadata"].get("namespace", namespace), namespace)
            return {**document, "metadata": {**document["metadata"], "namespace": namespace}}

        shared = [moved(document) for document in self.shared if document["kind"] != "Namespace"]
        workloads = [replace(workload, document=moved(workload.document)) for workload in self.workloads]
        services = frozenset(each["name"] for workload in workloads for each in containers_of(workload.document))
        return ConvertedProject(project, namespace, shared, workloads, (), record=self.record, services=services)


class History:
    """The two revisions of a project. Methods that write raise StatusError."""

    def __init__(self, client: ProjectClient, state: State) -> None:
        self._client = client
        # Each has the keys `revision`, and `succeeded` once its apply has. `stamps`, `backups` and `down` are optional.
        self._current = self._read(state, "current")
        self._previous = self._read(state, "previous")

    @property
    def current(self) -> Revision | None:
        """The last apply, which may have failed."""
        return _unpack(self._current.get("revision", b""))

    @property
    def previous(self) -> Revision | None:
        """The last apply that succeeded before the current one."""
        return _unpack(self._previous.get("revision", b""))

    @property
    def unfinished(self) -> Revision | None:
        """The last apply, if it has failed or is still going on."""
        return None if "succeeded" in self._current else self.current

    def before(self, revision: Revision) -> Revision | None:
        """What `previous` is once a revision has been recorded."""
        return self.current if "succeeded" in self._current and self.current != _as_stored(revision) else self.previous

    @property
    def base(self) -> Revision | None:
        """The last apply that has succeeded. The next one that changes something makes it the previous one."""
        return self.current if self.has_succeeded else self.previous

    @property
    def has_succeeded(self) -> bool:
        """Whether the last apply has."""
        return "succeeded" in self._current

    @property
    def is_down(self) -> bool:
        """Whether the project was taken down after the last apply. A `run` is not recorded until the next one."""
        return "down" in self._current

    @property
    def objects(self) -> list[ObjectName]:
        """Its Secrets, and the claims and copies of files that its revisions need."""
        needs = (name for revision in (self.current, self.previous) if revision for name in revision.needs)
        return [self._name("current"), self._name("previous"), *needs]

    @property
    def stamped(self) -> dict[str, tuple[Stamp, Document]]:
        """By name, the stamps and manifests of the last apply's workloads."""
        stamps, revision = _decoded(self._current.get("stamps"), dict[str, Stamp], {}), self.current
        workloads = revision.as_project(self._client.project, self._client.namespace).workloads if revision else ()
        documents = {name_of(each.document)[1]: each.document for each in workloads}
        return {name: (stamp, documents[name]) for name, stamp in stamps.items() if name in documents}

    @property
    def applied(self) -> dict[ObjectName, Document]:
        """As `State.applied`."""
        revision = self.current if self.has_succeeded and not self.is_down else None
        documents = revision.as_project(self._client.project, self._client.namespace).manifests() if revision else ()
        return {name_of(document): document for document in documents}

    def is_current(self, revision: Revision) -> bool:
        """Whether the last apply has sent the same."""
        return self.current == _as_stored(revision)

    def backups(self, *, of_current: bool) -> Backups:
        """Those of the current or of the previous revision."""
        return _decoded((self._current if of_current else self._previous).get("backups"), Backups, Backups())

    async def note(self, backups: Backups, *, of_current: bool, revision: Revision | None = None) -> None:
        """Store the backups of the current or of the previous revision, and a more exact `revision` in its place."""
        old = self._current if of_current else self._previous
        new = _without(old, "backups")
        new |= {"backups": msgspec.json.encode(backups)} if backups.claims else {}
        new |= {"revision": _pack(revision)} if revision not in (None, _unpack(old.get("revision", b""))) else {}
        if old and new != old:
            await self._write(new, current=of_current)

    async def begin(self, revision: Revision, stamps: Mapping[str, Stamp], *, amends: bool = False) -> bool:
        """Record an apply. Returns False if it is too large to be kept.

        One that repeats or `amends` the last one takes its place, so that the previous one stays.
        """
        data = {"revision": _pack(revision), "stamps": msgspec.json.encode(stamps, order="deterministic")}
        if self.is_current(revision):
            data = {**_without(self._current, "down"), "stamps": data["stamps"]}
        elif amends:
            data = _without(self._current, "down") | data
        elif self.has_succeeded:
            await self._write(_without(self._current, "down"), current=False)
        if data != self._current:
            await self._write(data, current=True)
        return bool(data["revision"])

    async def go_back(self) -> None:
        """Make the previous revision the current one. If that one has succeeded, a further rollback returns to it."""
        left, backups = _without(self._current, "down"), self.backups(of_current=False)
        if self.current == self.previous:
            return
        noted = msgspec.json.encode(Backups(backups.claims, "restored" if backups.phase == "restored" else "returned"))
        await self._write(self._previous | ({"backups": noted} if backups.claims else {}), current=True)
        if "succeeded" in left:
            await self._write(left, current=False)
            await self.note(Backups(self.backups(of_current=False).claims), of_current=False)

    async def succeed(self) -> None:
        """Mark the current apply as one that is worth returning to."""
        if not self.has_succeeded or self.is_down:
            await self._write({**_without(self._current, "down"), "succeeded": b"true"}, current=True)

    async def take_down(self) -> None:
        """Note that the workloads of the last apply are gone."""
        if self._current and not self.is_down:
            await self._write({**_without(self._current, "stamps"), "down": b"true"}, current=True)

    def _name(self, which: str) -> ObjectName:
        return "Secret", f"compose.{self._client.project}.{which}"

    def _read(self, state: State, which: str) -> dict[str, bytes]:
        data = state.owned.get(self._name(which), {}).get("data", {})
        return {key: base64.b64decode(value) for key, value in data.items()}

    async def _write(self, data: dict[str, bytes], *, current: bool) -> None:
        document = content_object(*self._name("current" if current else "previous"), data)
        document["metadata"]["labels"] = {naming.PROJECT: self._client.project, ROLE: RECORD}
        workloads = revision.workloads if (revision := _unpack(data.get("revision", b""))) else ()
        built = pinning.built_images((each.document for each in workloads), self._client.namespace)
        if images := sorted({image for image in built.values() if "@" in image}):
            document["metadata"]["annotations"] = {f"{PREVIOUS_IMAGE}{n}": image for n, image in enumerate(images)}
        await self._client.apply(document, force=True)
        self._current, self._previous = (data, self._previous) if current else (self._current, data)


def _without(data: Mapping[str, bytes], key: str) -> dict[str, bytes]:
    return {name: value for name, value in data.items() if name != key}


def _decoded(text: bytes | None, kind: type[T], otherwise: T) -> T:
    try:
        return msgspec.json.decode(text, type=kind) if text else otherwise
    except msgspec.MsgspecError:
        return otherwise


def _pack(revision: Revision | None) -> bytes:
    packed = zlib.compress(msgspec.json.encode(revision))
    return packed if len(packed) <= MAX_CONTENT_BYTES - _RESERVED_BYTES else b""


def _as_stored(revision: Revision) -> Revision:
    return msgspec.json.decode(msgspec.json.encode(revision), type=Revision)


def _unpack(packed: bytes) -> Revision | None:
    try:
        revision = msgspec.json.decode(zlib.decompressobj().decompress(packed, _MAX_UNPACKED_BYTES), type=Revision)
    except (zlib.error, msgspec.MsgspecError):
        return None
    # A rollback leaves the namespace alone.
    shared = (document for document in revision.shared if document.get("kind") != "Namespace")
    documents = [*shared, *(workload.document for workload in revision.workloads)]
    return revision if all(map(_is_of_a_project, documents)) else None


def _is_of_a_project(document: Document) -> bool:
    """Whether an apply can have sent it. A tenant can write the history, and an administrator may roll back."""
    match document:
        case {"kind": kind, "metadata": {"name": str(name)}}:
            # A revision only names its claims. With a claim, an administrator would write its protected annotations.
            return kind in KINDS and kind != CLAIM and not names.subdomain(name)
    return False
