"""A revision holds the manifests that one deploy has applied. This module packs it for the history's Secrets. Pure.

The *history* keeps a project's last deploys, so that a rollback can apply their manifests again without a Compose file.
"""

from __future__ import annotations

import hashlib
import zlib
from dataclasses import replace

import msgspec

from cli.compose.cluster.objects import CLAIM, KINDS, ObjectName, containers_of, images_of, name_of
from cli.compose.convert.converted import ConvertedProject, Workload
from cli.compose.convert.service.pod_builder import MAX_CONTENT_BYTES
from cli.compose.mounted import Record
from cli.compose.ownership import COPY, role_of
from kybern.api.syntax import names
from kybern.backups.restore import namespace_references
from kybern.document import Document

_MAX_UNPACKED_BYTES = 64 << 20
# A revision leaves room in its Secret for the entry's stamps and backup ids.
MAX_PACKED_BYTES = MAX_CONTENT_BYTES - 50_000


class Stamp(msgspec.Struct, frozen=True, omit_defaults=True):
    """The digests by which the next deploy tells whether the user has changed a workload.

    `source` is the digest of its input, `output` that of its manifest, and `rules` the version of the conversion.
    """

    source: str
    output: str
    # The digest of all services and options, because other services also affect a workload's manifest.
    project: str
    rules: int
    # The digest of the modes and owners of its mounted files. Stored (0.4.0): its stamps have none.
    attributes: str = ""
    # As `ConvertOptions.salt`. Stored (0.6.0): its stamps have none.
    salt: str = ""

    def follows(self, earlier: Stamp) -> bool:
        """Return whether the user asks for the same workload as in the `earlier` stamp.

        With the same source, a different manifest counts as the user's change only if something else in the project has
        changed while the rules of conversion have not. An upgrade of Kybern alone must not replace pods.
        """
        if self.source != earlier.source or earlier.attributes not in ("", self.attributes):
            return False
        return self.output == earlier.output or self.project == earlier.project or self.rules != earlier.rules


class Revision(msgspec.Struct, frozen=True):
    """The manifests that one deploy has applied, and the project's record at that time."""

    shared: list[Document]
    workloads: list[Workload]
    record: Record
    # Claims and copies of files stay in the cluster, so a revision only names them.
    needs: list[ObjectName]

    @classmethod
    def of(cls, converted: ConvertedProject) -> Revision:
        """Return the revision of a project whose images are pinned."""
        needs = [name_of(each) for each in converted.shared if each["kind"] == CLAIM or role_of(each) == COPY]
        shared = [document for document in converted.shared if name_of(document) not in needs]
        return cls(shared, list(converted.workloads), converted.record, needs)

    def as_project(self, project: str, namespace: str) -> ConvertedProject:
        """Return the project to apply in order to roll back to this revision.

        Its manifests are moved to `namespace`, because a restore may have given the namespace another name.
        """

        def moved(document: Document) -> Document:
            document = namespace_references.rename(
                document, document["metadata"].get("namespace", namespace), namespace
            )
            return {**document, "metadata": {**document["metadata"], "namespace": namespace}}

        shared = [moved(document) for document in self.shared if document["kind"] != "Namespace"]
        workloads = [replace(workload, document=moved(workload.document)) for workload in self.workloads]
        services = frozenset(each["name"] for workload in workloads for each in containers_of(workload.document))
        return ConvertedProject(project, namespace, shared, workloads, (), record=self.record, services=services)

    @property
    def documents(self) -> list[Document]:
        """The manifests of the revision's workloads."""
        return [workload.document for workload in self.workloads]

    @property
    def digest(self) -> str:
        """A digest that is equal for equal revisions.

        It would give a weak password away, so only Secrets may hold it.
        """
        return hashlib.sha256(msgspec.json.encode(self, order="deterministic")).hexdigest()

    def pack(self) -> bytes:
        """Return the compressed revision, or no bytes if it is too large for a Secret."""
        packed = zlib.compress(msgspec.json.encode(self))
        return packed if len(packed) <= MAX_PACKED_BYTES else b""


def unpack(packed: bytes) -> Revision | None:
    """Parse what `Revision.pack` has returned. Return None if it is damaged or forged."""
    try:
        revision = msgspec.json.decode(zlib.decompressobj().decompress(packed, _MAX_UNPACKED_BYTES), type=Revision)
        # Every command reads the images, so workloads without them would stop even `down`.
        images_of(revision.documents)
        for each in revision.documents:
            metadata = each["spec"]["template"]["metadata"]
            msgspec.convert([metadata.get(part, {}) for part in ("labels", "annotations")], list[dict[str, str]])
    except (zlib.error, msgspec.MsgspecError, AttributeError, KeyError, TypeError):
        return None
    # A rollback leaves the namespace alone.
    shared = (document for document in revision.shared if document.get("kind") != "Namespace")
    documents = [*shared, *(workload.document for workload in revision.workloads)]
    return revision if all(map(_is_of_a_project, documents)) else None


def _is_of_a_project(document: Document) -> bool:
    """Return whether a manifest has a kind and a name that a deploy can have stored.

    A tenant can write the history, and an administrator may roll back. Without this check, the tenant could have any
    object applied with the administrator's rights.
    """
    match document:
        case {"kind": kind, "metadata": {"name": str(name)}}:
            # A real revision holds no claim. With a forged one, an administrator would write a claim's protected
            # annotations.
            return kind in KINDS and kind != CLAIM and not names.subdomain(name)
    return False
