"""Keeps a project's last apply and the one before it, for `--rollback`. They hold passwords, so each is a Secret."""

from __future__ import annotations

import base64
import zlib
from dataclasses import replace

import msgspec

from kybern.admin.compose import naming
from kybern.admin.compose.applying.objects import CLAIM, KINDS, ObjectName, ProjectClient, containers_of, name_of
from kybern.admin.compose.applying.state import State
from kybern.admin.compose.converting import ConvertedProject, Workload
from kybern.admin.compose.mounted import Record
from kybern.admin.compose.ownership import COPY, RECORD, ROLE, role_of
from kybern.admin.compose.service.config_objects import content_object
from kybern.admin.compose.service.pod_builder import MAX_CONTENT_BYTES
from kybern.api.syntax import names
from kybern.document import Document

_MAX_UNPACKED_BYTES = 64 << 20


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
            return {**document, "metadata": {**document["metadata"], "namespace": namespace}}

        shared = [moved(document) for document in self.shared if document["kind"] != "Namespace"]
        workloads = [replace(workload, document=moved(workload.document)) for workload in self.workloads]
        services = frozenset(each["name"] for workload in workloads for each in containers_of(workload.document))
        return ConvertedProject(project, namespace, shared, workloads, (), record=self.record, services=services)


class History:
    """The two revisions of a project. Methods that write raise StatusError."""

    def __init__(self, client: ProjectClient, state: State) -> None:
        self._client = client
        # Each has the keys `revision`, and `succeeded` once its apply has.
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

    async def begin(self, revision: Revision) -> bool:
        """Record an apply, unless it repeats the last one. Returns False if it is too large to be kept."""
        packed = zlib.compress(msgspec.json.encode(revision))
        fits = len(packed) <= MAX_CONTENT_BYTES
        if self.current != _as_stored(revision):
            if "succeeded" in self._current:
                self._previous = await self._write("previous", self._current)
            self._current = await self._write("current", {"revision": packed if fits else b""})
        return fits

    async def succeed(self) -> None:
        """Mark the current apply as one that is worth returning to."""
        if "succeeded" not in self._current:
            self._current = await self._write("current", {**self._current, "succeeded": b"true"})

    def _name(self, which: str) -> ObjectName:
        return "Secret", f"compose.{self._client.project}.{which}"

    def _read(self, state: State, which: str) -> dict[str, bytes]:
        data = state.owned.get(self._name(which), {}).get("data", {})
        return {key: base64.b64decode(value) for key, value in data.items()}

    async def _write(self, which: str, data: dict[str, bytes]) -> dict[str, bytes]:
        document = content_object(*self._name(which), data)
        document["metadata"]["labels"] = {naming.PROJECT: self._client.project, ROLE: RECORD}
        await self._client.apply(document, force=True)
        return data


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
