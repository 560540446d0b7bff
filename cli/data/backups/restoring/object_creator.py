"""Creates saved objects in a namespace of any Kubernetes, for a restore or an import. It overwrites no object.

A saved object's owner references name UIDs that the target does not have. So `Creator.create` first creates all objects
without their relations, which are the owner references and the field managers, and then patches those in. After an
interruption, a second run recognizes the objects that still lack their relations by an annotation and by their field
manager.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

import msgspec

from cli.data.backups.restoring.namespace_plan import Live
from cli.shared import reporting
from cli.shared.reporting import Report
from cli.shared.retrying import is_transient
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.records.backups import recovery
from kybern.api.records.ingress import ingress_order
from kybern.api.resources import Resource
from kybern.api.types import Object, decode
from kybern.backups.cluster_state import Stored
from kybern.backups.restore import namespace_objects
from kybern.backups.restore.helm_releases import ReleaseError
from kybern.client.objects import ObjectsClient, path
from kybern.document import Document
from kybern.errors import UserError

# Seconds before each retry of the objects that failed for a transient reason, such as a CRD or webhook that is
# starting.
_RETRY_DELAYS = (1.0, 2.0, 5.0, 10.0, 20.0)
_BUILT_IN = {resource.qualified for resource in resources.BUILT_IN}


@dataclass(slots=True)
class Outcome:
    """The result of creating a namespace's objects: which were created, which failed, and which existed already."""

    # The dictionaries are keyed by an object's key in the backup. `failed` holds error messages.
    created: dict[bytes, Stored] = field(default_factory=dict)
    failed: dict[bytes, str] = field(default_factory=dict)
    existing: list[Stored] = field(default_factory=list)
    # Cluster-scoped objects that exist already, with other content than in the backup.
    differing: list[Stored] = field(default_factory=list)
    # The objects whose owner references and field managers are still to be set. This run or an interrupted one has
    # created them.
    unrelated: dict[bytes, Stored] = field(default_factory=dict)
    # Maps each object's saved UID to its UID in this cluster, for rewriting owner references.
    uids: dict[str, str] = field(default_factory=dict)


async def read_live(api: ObjectsClient, target: str, kinds: Iterable[Resource]) -> Live | None:
    """Read the namespace `target` and its objects of these kinds. Return None if the namespace does not exist.

    Raises UserError if the namespace is being deleted, and StatusError.
    """
    if (namespace := await api.find(resources.NAMESPACES, target)) is None:
        return None
    if "deletionTimestamp" in namespace["metadata"]:
        raise UserError(f"namespace {target} is being deleted", "wait until it is gone")
    objects: dict[tuple[str, str], Document] = {}
    for name, resource in {kind.qualified: kind for kind in kinds}.items():
        try:
            objects |= {(name, each["metadata"]["name"]): each for each in await api.documents(resource, target)}
        except StatusError as error:
            # A custom resource that cannot be listed is no error: the restore may bring its CRD or conversion webhook.
            if resource.qualified in _BUILT_IN or (error.code != 404 and error.code < 500):
                raise
    return Live(namespace["metadata"], objects)


@dataclass
class Creator:
    """Creates objects in the namespace `target`, and collects the outcome. Methods raise StatusError."""

    api: ObjectsClient
    target: str
    # The field manager with which an object is created. `relate` later replaces it with the saved managers.
    manager: str
    # The annotation, as key and value, by which a second run recognizes the objects that the first has created.
    mark: tuple[str, str]
    # Returns the manifest with which a saved object is created. The manifest must carry the annotation `mark`.
    rewrite: Callable[[Stored], Document]
    tell: Report
    # The saved objects among which the controller of a ReplicaSet or ControllerRevision is looked up.
    owners: Sequence[Stored] = ()
    _outcome: Outcome = field(default_factory=Outcome)

    async def create(self, objects: Sequence[Stored]) -> Outcome:
        """Create the objects in order, then set their owner references, and return the outcome.

        Other objects are still created after a failure, with one exception: if a claim fails, all objects after the
        claims are held back. A StatefulSet would otherwise create an empty claim in place of the missing one.
        """
        ingresses = (stored for stored in objects if stored.plural == "ingresses")
        # The Ingresses are reordered among themselves, narrow ones first. Otherwise a wide, open Ingress would get the
        # requests of a restricted one that does not exist yet.
        narrowest = iter(sorted(ingresses, key=lambda stored: ingress_order.width(stored.document)))
        objects = [next(narrowest) if stored.plural == "ingresses" else stored for stored in objects]
        claims = [number for number, stored in enumerate(objects) if stored.plural == "persistentvolumeclaims"]
        border, failed = max(claims, default=-1) + 1, self._outcome.failed
        await self._create_with_retries(objects[:border])
        if any(objects[number].key in failed for number in claims):
            failed[b""] = f"{len(objects) - border} further objects, the workloads among them, wait for that claim"
        else:
            await self._create_with_retries(objects[border:])
        for stored in self._outcome.unrelated.values():
            await self.relate(stored)
        return self._outcome

    async def _create_with_retries(self, objects: Sequence[Stored]) -> None:
        """Create the objects, record each failure, and retry a few times those that fail for a transient reason."""
        guards = [each for each in objects if each.plural == "ingresses" and ingress_order.is_guarded(each.document)]
        for delay in (0.0, *_RETRY_DELAYS):
            await asyncio.sleep(delay)
            again = []
            for stored in objects:
                if (guard := self._missing_guard(stored, guards)) is not None:
                    self._outcome.failed[stored.key] = f"{stored} waits for {guard}, whose restrictions it would bypass"
                    again += [stored] if guard in again else []
                    continue
                try:
                    await self._create(stored)
                    self._outcome.failed.pop(stored.key, None)
                except ReleaseError as error:
                    self._outcome.failed[stored.key] = f"{stored}: {error}"
                except StatusError as error:
                    self._outcome.failed[stored.key] = f"{stored}: {error.message}"
                    again += [stored] if error.code == 404 or is_transient(error) else []
            if not (objects := again):
                return

    def _missing_guard(self, stored: Stored, guards: Sequence[Stored]) -> Stored | None:
        """Return a restricted Ingress that could not be created, and whose requests the Ingress `stored` would get."""
        for guard in (each for each in guards if each.key in self._outcome.failed and stored.plural == "ingresses"):
            if ingress_order.may_get_requests_of(stored.document, guard.document):
                return guard
        return None

    async def _create(self, stored: Stored) -> None:
        """Create one object unless it exists, and record in the outcome which was the case."""
        if stored.plural in namespace_objects.HISTORY and await self._has_owner(stored):
            return
        # The object is looked up first, because with a full quota a POST fails even if the object exists.
        if (live := await self.api.find(stored.resource, stored.name, self.target)) is None:
            try:
                post = self._post_service if stored.plural == "services" else self.post
                uid = (await post(stored, self.rewrite(stored))).uid
            except StatusError as error:
                if error.reason != Reason.ALREADY_EXISTS:
                    raise
                live = msgspec.json.decode(await self.api.read(stored.resource, stored.name, self.target), type=dict)
        if stored.namespace:
            self._outcome.uids[stored.metadata.get("uid", "")] = uid if live is None else live["metadata"]["uid"]
        if live is None:
            self._outcome.created[stored.key] = self._outcome.unrelated[stored.key] = stored
        elif (stored.plural, stored.name) == ("serviceaccounts", "default"):
            await self._complete_default_account(stored, live)
        else:
            self._note_existing(stored, live)

    def _note_existing(self, stored: Stored, live: Document) -> None:
        """Record in the outcome that a saved object exists already as `live`."""
        if "deletionTimestamp" in live["metadata"]:
            self.tell(reporting.warning(f"{stored} is being deleted, and can be restored only once it is gone"))
        if not stored.namespace and namespace_objects.differs(stored, live):
            self._outcome.differing.append(stored)
        if self.lacks_relations(live):
            self._outcome.unrelated[stored.key] = stored
        # A claim that still waits for its data belongs to an earlier run of the restore, so it is not reported as
        # existing.
        if recovery.AWAITED not in (live["metadata"].get("annotations") or ()):
            self._outcome.existing.append(stored)

    def lacks_relations(self, live: Document) -> bool:
        """Return whether this run or an earlier one has created an object, but not yet set its owners and managers."""
        return namespace_objects.lacks_relations(live, self.mark, self.manager)

    async def post(self, stored: Stored, document: Document) -> Object:
        """Create a saved object from the manifest `document`, and return the new object."""
        where, body = path(stored.resource, self.target), msgspec.json.encode(document)
        return decode(await self.api.ask("POST", where, {"fieldManager": self.manager}, body), Object)

    async def _post_service(self, stored: Stored, document: Document) -> Object:
        """Create a Service, giving up its saved cluster IP and then its node ports if the API refuses them."""
        renamed = self.target != stored.namespace
        variants = list(namespace_objects.service_variants(document, renamed=renamed))
        for variant in variants:
            try:
                created = await self.post(stored, variant)
                break
            except StatusError as error:
                if error.reason != Reason.INVALID or variant is variants[-1]:
                    raise
        if not renamed and variant["spec"].get("clusterIP") != stored.spec.get("clusterIP"):
            self.tell(f"note: {stored} has another cluster IP than {stored.spec['clusterIP']}")
        if variant["spec"].get("ports") != stored.spec.get("ports"):
            self.tell(f"note: {stored} has other node ports than it had")
        return created

    async def _has_owner(self, stored: Stored) -> bool:
        """Return whether the controller of a saved object exists already in the target namespace."""
        uid = stored.controller.get("uid")
        owner = next((each for each in self.owners if uid and each.metadata.get("uid") == uid), None)
        # Asking the API is also right after an interrupted run: history is created before its owner, so an owner that
        # exists either has its history or was never lost.
        return owner is not None and await self.api.find(owner.resource, owner.name, self.target) is not None

    async def _complete_default_account(self, stored: Stored, live: Document) -> None:
        """Add the saved fields that the `default` ServiceAccount lacks, which a controller has already created."""
        fields = namespace_objects.ACCOUNT_FIELDS
        patch = {name: stored.document[name] for name in fields if name in stored.document and name not in live}
        if any(live[name] != stored.document.get(name) for name in fields if name in live):
            self._outcome.existing.append(stored)
        for part in ("labels", "annotations"):
            if stored.metadata.get(part) and not live["metadata"].get(part):
                patch.setdefault("metadata", {})[part] = stored.metadata[part]
        if patch:
            await self.api.patch(stored.resource, stored.name, patch, self.target)

    async def relate(self, stored: Stored) -> None:
        """Give a restored object its saved owner references and field managers."""
        if relations := namespace_objects.relations(stored, self._outcome.uids):
            name = self.target if stored.plural == "namespaces" else stored.name
            try:
                await self.api.patch(stored.resource, name, {"metadata": relations}, self.target)
            except StatusError as error:
                # A controller may have pruned an old revision already.
                if error.reason != Reason.NOT_FOUND:
                    self._outcome.failed[stored.key] = f"{stored}: its owners were not set: {error.message}"
