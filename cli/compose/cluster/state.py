"""Reads a project's state from the cluster, and encodes the ConfigMap that records the project's mounts and images.

A command that changes a project begins with `read_state`. Besides the services' objects, the `State` gives access to
two things that earlier deploys have stored. The *record* says which claim holds each folder and volume, and which
digest each image tag stands for. The *history* has the manifests of the last deploys, for rollbacks, and a *stamp* for
each workload: the digests by which a deploy tells whether the user has edited it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property

import msgspec

from cli.compose import naming
from cli.compose.cluster.history import History
from cli.compose.cluster.objects import (
    CLAIM,
    WORKLOADS,
    ObjectName,
    ProjectClient,
    format_name,
    images_of,
    name_of,
)
from cli.compose.cluster.revisions import Stamp
from cli.compose.cluster.unbound_claims import is_unbound
from cli.compose.convert.service.config_objects import content_object
from cli.compose.mounted import DOCKER_HOSTNAME, RULES, Mounted, Record, locations_of
from cli.compose.ownership import RECORD, ROLE, Document, role_of
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core.volumes import VOLUME_HOLD
from kybern.api.records.backups.volume_transfers import PROVISIONAL, hold_for
from kybern.api.types import Pod
from kybern.errors import UserError

# The key of the record in its ConfigMap. Stored (0.6.0): it has stored some records under the later keys.
_KEYS = ("derived.json", "record.json", "renamed-mounts.json", "mounts.json")
# Clients that send no version to the masters, and do not know the first key, stop at this value and quote it.
_REFUSAL = {"entries": [{"paths": [], "location": {"kind": "DO NOT DELETE this ConfigMap, but upgrade kybern"}}]}


@dataclass(frozen=True)
class State:
    """A project as the cluster has it: its objects (`owned`), and by name all claims of its namespace."""

    project: str
    owned: Mapping[ObjectName, Document]
    claims: Mapping[str, Document]
    # The record that `kybern compose down --volumes` has saved when it deleted the namespace.
    saved: Record | None = None
    # By Docker's name of a volume, the claim with which another project in this namespace keeps that volume.
    of_neighbours: Mapping[str, str] = field(default_factory=dict)
    namespace: str = ""
    # The record with what the project inherits from its parent. If it is set, it replaces the stored record.
    inherited: Record | None = None
    # Objects that were read together with the project's, such as its namespace, to save a later round trip.
    others: Mapping[ObjectName, Document] = field(default_factory=dict)

    @cached_property
    def history(self) -> History:
        """The deploys that the project's Secrets hold."""
        return History.of(self.project, self.owned)

    @cached_property
    def last_manifests(self) -> dict[ObjectName, Document]:
        """The manifests of the last deploy, which may have failed."""
        if (revision := self.history.current.revision) is None:
            return {}
        return {name_of(each): each for each in revision.as_project(self.project, self.namespace).manifests()}

    @property
    def applied(self) -> Mapping[ObjectName, Document]:
        """The manifests of the last deploy, or none if the cluster may have others."""
        current = self.history.current
        return self.last_manifests if current.is_applied and not current.is_down and not self.is_copied else {}

    @property
    def is_copied(self) -> bool:
        """Whether the last deploy was made in another namespace. The restore may have taken ports from its objects."""
        return any(
            each["metadata"].get("namespace", self.namespace) != self.namespace
            for each in self.history.current.workloads
        )

    @property
    def stamped(self) -> dict[str, tuple[Stamp, Document]]:
        """By name, the stamps and manifests of the last deploy's workloads."""
        documents = {name: each for (kind, name), each in self.last_manifests.items() if kind in WORKLOADS}
        stamps = self.history.current.stamps
        return {name: (stamp, documents[name]) for name, stamp in stamps.items() if name in documents}

    @property
    def workloads(self) -> list[Document]:
        """The objects that run the project's services."""
        return [document for (kind, _), document in self.owned.items() if kind in WORKLOADS]

    @property
    def unfinished(self) -> list[str]:
        """The claims that were created for an import or a restore, and do not have their data yet."""
        return [name for name, claim in self.claims.items() if PROVISIONAL in claim["metadata"].get("annotations", ())]

    @property
    def unbound(self) -> frozenset[str]:
        """The claims that have never had a volume and await no data, so that a deploy may replace them."""
        return frozenset(name for name, claim in self.claims.items() if is_unbound(claim))

    @property
    def filled(self) -> set[str]:
        """The namespace's claims, except for those that still wait for their first import.

        A failed import leaves such an empty claim behind if a pod names it.
        """
        return {
            name
            for name, claim in self.claims.items()
            if claim["metadata"].get("annotations", {}).get(VOLUME_HOLD) != hold_for("import")
            or claim["spec"].get("volumeName")
        }

    def mounted(self) -> Mounted:
        """Return the project's claims, its services' mounts and its record, as the conversion needs them.

        Raises:
            UserError: when the record is damaged.
        """
        sizes = {
            name: str(claim["spec"]["resources"]["requests"]["storage"])
            for name, claim in self.claims.items()
            if claim["metadata"].get("labels", {}).get(naming.PROJECT, self.project) == self.project
        }
        services = {name: mounts for workload in self.workloads for name, mounts in locations_of(workload).items()}
        records = {name for name, document in self.owned.items() if role_of(document) == RECORD}
        # A record that `pull` alone has written holds only images, so the mounts still count as unrecorded.
        is_only_pulled = bool(self.record.images) and self.record == Record(images=self.record.images)
        is_unrecorded = not records or (is_only_pulled and records == {record_name(self.project)})
        record, filled = self.saved or self.record, frozenset(self.filled)
        unfilled = frozenset(self.claims.keys() - filled)
        record = msgspec.structs.replace(record, hostnames=self._last_hostnames() | record.hostnames)
        return Mounted(
            sizes, services, record, is_unrecorded, unfilled, filled,
            of_neighbours=self.of_neighbours, last_workloads=self.last_workloads, unbound=self.unbound,
        )  # fmt: skip

    @cached_property
    def last_workloads(self) -> list[Document]:
        """Each service's workload as it was last applied, even if it has been removed since.

        A deploy of a single service after `down` stores only that service, so the others come from earlier entries.
        """
        history, found = self.history, dict[str, Document]()
        for entry in reversed(history.entries):
            found = {name_of(each)[1]: each for each in entry.workloads} | found
            if entry is not history.current and images_of(found.values()).keys() >= self.record.last_images.keys():
                break
        return list(found.values())

    def _last_hostnames(self) -> dict[str, str]:
        """Return by service the host name from Docker that the last deploy's pods have.

        Stored (0.6.0): the record lacks those names after its rollback of a rename.
        """
        pods = {each["metadata"]["name"]: each["spec"]["template"]["spec"] for each in self.history.current.workloads}
        names = {service: pod.get("hostnameOverride", "") for service, pod in pods.items() if "hostname" not in pod}
        return {service: name for service, name in names.items() if DOCKER_HOSTNAME.fullmatch(name)}

    @property
    def record(self) -> Record:
        """The project's record of mounts and images. Raises UserError when its ConfigMap is damaged."""
        return self.inherited or record_in(self.owned.get(record_name(self.project)))

    def require_known_rules(self) -> None:
        """Raise UserError if a newer Kybern has converted the project, because this one would convert it back."""
        if (rules := self.record.rules) > RULES:
            problem = f"a newer kybern has applied {self.project}, by the rules {rules}, and this one knows {RULES}"
            raise UserError(f"nothing was changed: {problem}", "upgrade kybern on this computer")


async def read_state(client: ProjectClient) -> State:
    """Read a project's objects and the claims of its namespace. Raises StatusError."""
    owned, claims = await asyncio.gather(client.owned(), client.all(CLAIM))
    by_name = {claim["metadata"]["name"]: claim for claim in claims}
    has_foreign_claims = any((CLAIM, name) not in owned for name in by_name)
    records = await client.all("ConfigMap", f"{ROLE}={RECORD}") if has_foreign_claims else ()
    of_neighbours = {
        name: claim
        for project, _, record in records_of(records)
        for claim, name in record.volumes.items()
        if project != client.project and claim in by_name
    }
    return State(client.project, owned, by_name, of_neighbours=of_neighbours, namespace=client.namespace)


def records_of(config_maps: Iterable[Document]) -> Iterator[tuple[str, str, Record]]:
    """Yield the project, namespace and record of each ConfigMap that holds a record.

    A damaged record is skipped, so that one project's damage does not block the others.
    """
    for stored in config_maps:
        metadata = stored["metadata"]
        project = metadata.get("labels", {}).get(naming.PROJECT, "")
        if metadata["name"] == record_name(project)[1]:
            with suppress(UserError):
                yield project, metadata["namespace"], record_in(stored)


def being_deleted(state: State) -> list[ObjectName]:
    """Return the objects of a state whose deletion has begun. Pure."""
    documents = {**state.owned, **state.others}
    return [name for name, document in documents.items() if document["metadata"].get("deletionTimestamp")]


async def read_pods(client: ProjectClient) -> list[Pod] | None:
    """Return the project's pods, or None if the user's role does not cover pods. Raises StatusError."""
    try:
        return msgspec.convert(await client.labelled("Pod"), list[Pod])
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return None


async def read_namespace(client: ProjectClient) -> dict[ObjectName, Document]:
    """Return the project's namespace by its name, or nothing if it is absent or unreadable. Raises StatusError."""
    try:
        namespace = await client.find(name := ("Namespace", client.namespace))
    except StatusError as error:
        # A role within the namespace need not cover the namespace itself.
        if error.reason != Reason.FORBIDDEN:
            raise
        return {}
    return {name: namespace} if namespace else {}


def record_name(project: str) -> ObjectName:
    """Return the kind and name of a project's record. The dots keep it from clashing with a name from the file."""
    return "ConfigMap", f"compose.{project}.mounts"


def record_in(stored: Document | None) -> Record:
    """Parse the record in a project's ConfigMap. Without a ConfigMap, the record is empty.

    Raises:
        UserError: when it is damaged.
    """
    if stored is None:
        return Record()
    data = stored.get("data", {})
    try:
        return msgspec.json.decode(next((data[key] for key in _KEYS if key in data), ""), type=Record)
    except msgspec.MsgspecError as error:
        name = format_name(("ConfigMap", stored["metadata"]["name"]))
        hint = "delete it, and apply with the options for mounts that the first apply had"
        raise UserError(f"nothing was changed: {name} cannot be read: {error}", hint) from error


def record_object(project: str, record: Record) -> Document:
    """Return the ConfigMap for a record, in a form that clients refuse if they are too old to understand it."""
    text = msgspec.json.format(msgspec.json.encode(record))
    data = {_KEYS[0]: text, _KEYS[-1]: msgspec.json.encode(_REFUSAL)}
    document = content_object(*record_name(project), data)
    document["metadata"]["labels"] = {naming.PROJECT: project, ROLE: RECORD}
    return document
