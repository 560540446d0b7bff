"""Accepts CustomResourceDefinitions' names and cleans up after deleted definitions.

Writes the definitions' status and their finalizer; deletes the objects of deleted definitions.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from kybern.api.custom.crd import FINALIZER
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import conditions
from kybern.api.kinds.apiextensions import ACCEPTED, DELETION_COMPLETED, ESTABLISHED, TERMINATING
from kybern.api.resources import CUSTOM_RESOURCE_DEFINITIONS, Resource
from kybern.api.types import Condition, Object, decode
from kybern.api.types.extensions import CustomResourceDefinition, Names
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.fenced import LeadershipLostError
from kybern.client.interface import PatchType, Propagation
from kybern.key import Key
from master.controllers.util import batches, served_resources

# Seconds until a definition that still has objects is looked at again.
RECHECK_INTERVAL = 0.5
_GROUP = "group"
_UNACCEPTED = "unaccepted"


@dataclass(frozen=True, slots=True)
class AcceptedNames:
    """Which names a definition gets, and why it does not get the others."""

    names: Names
    reason: str = ""
    message: str = ""


def accept_names(definition: CustomResourceDefinition, others: Iterable[CustomResourceDefinition]) -> AcceptedNames:
    """Check a definition's names for conflicts in its group. Each name is accepted by itself."""
    requested, has = definition.spec.names, definition.status.accepted_names
    taken: set[str] = set()
    kinds_taken: set[str] = set()
    for other in others:
        if other.uid != definition.uid and other.spec.group == definition.spec.group:
            accepted = other.status.accepted_names
            taken |= {accepted.plural, accepted.singular, *accepted.short_names}
            kinds_taken |= {accepted.kind, accepted.list_kind}
    granted: dict[str, Any] = {"categories": requested.categories}
    reason = message = ""
    for field, conflict, in_use in (
        ("plural", "PluralConflict", taken),
        ("singular", "SingularConflict", taken),
        ("short_names", "ShortNamesConflict", taken),
        ("kind", "KindConflict", kinds_taken),
        ("list_kind", "ListKindConflict", kinds_taken),
    ):
        value = getattr(requested, field)
        used = [
            f'"{n}" is already in use' for n in ((value,) if isinstance(value, str) else value) if n and n in in_use
        ]
        granted[field] = getattr(has, field) if used else value
        if used:
            # As in Kubernetes, the condition names the last conflict.
            reason, message = conflict, used[0] if len(used) == 1 else f"[{', '.join(used)}]"
    return AcceptedNames(Names(**granted), reason, message)


def status_conditions(verdict: AcceptedNames, *, established: bool) -> list[Condition]:
    """The conditions for a verdict. Once established, a definition stays established."""
    if verdict.reason:
        accepted = Condition(ACCEPTED, "False", verdict.reason, verdict.message)
        refused = Condition(ESTABLISHED, "False", "NotAccepted", "not all names are accepted")
        return [accepted] if established else [accepted, refused]
    return [
        Condition(ACCEPTED, "True", "NoConflicts", "no conflicts found"),
        Condition(ESTABLISHED, "True", "InitialNamesAccepted", "the initial names have been accepted"),
    ]


class CrdController(Controller):
    """Reconciles one definition per key."""

    name = "customresourcedefinition-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._definitions = self.read(kinds.CUSTOM_RESOURCE_DEFINITIONS)
        self._definitions.index(_GROUP, lambda d: (d.spec.group,))
        self._definitions.index(_UNACCEPTED, lambda d: () if d.true(ACCEPTED) else (d.spec.group,))
        self.watch(kinds.CUSTOM_RESOURCE_DEFINITIONS, self._affected_keys)

    def _affected_keys(self, changed: CustomResourceDefinition) -> Iterable[Key]:
        """The definition itself, and those that may wait for its names."""
        return (changed.key, *(d.key for d in self._definitions.indexed(_UNACCEPTED, changed.spec.group)))

    async def reconcile(self, key: Key) -> float | None:
        """Accept a definition's names or, if it is being deleted, delete its objects and finalize it."""
        definition = self._definitions.get(key)
        if definition is None:
            return None
        if definition.deleting:
            return await self._empty(definition) if FINALIZER in definition.metadata.finalizers else None
        verdict = accept_names(definition, self._definitions.indexed(_GROUP, definition.spec.group))
        await self._update_status(
            definition, status_conditions(verdict, established=definition.true(ESTABLISHED)), verdict.names
        )
        return None

    async def _update_status(self, definition: CustomResourceDefinition, new: list[Condition], names: Names) -> None:
        after = definition.status.conditions
        for condition in new:
            old = conditions.find(after, condition.type)
            if old is None or (old.status, old.message) != (condition.status, condition.message):
                after = conditions.with_condition(after, condition, self.clock.now())
        if after == definition.status.conditions and names == definition.status.accepted_names:
            return
        accepted = {"plural": names.plural, "kind": names.kind, **msgspec.to_builtins(names)}
        status: Mapping[str, Any] = {
            "conditions": [conditions.to_document(c) for c in after],
            "acceptedNames": accepted,
        }
        patch = {"metadata": _exactly(definition), "status": status}
        await self.client.patch(CUSTOM_RESOURCE_DEFINITIONS, definition.name, patch, subresource="status")

    async def _empty(self, definition: CustomResourceDefinition) -> float | None:
        """Delete the remaining objects; remove the finalizer once there are none."""
        served = served_resources.resources_of(definition)
        if definition.true(ESTABLISHED) and not served:
            # Its objects are stored all the same, and would come back with the next definition of this name.
            stored = next(index for index, version in enumerate(definition.spec.versions) if version.storage)
            steps = [
                {"op": "test", "path": "/metadata/resourceVersion", "value": definition.metadata.resource_version},
                {"op": "add", "path": f"/spec/versions/{stored}/served", "value": True},
            ]
            await self.client.patch(CUSTOM_RESOURCE_DEFINITIONS, definition.name, steps, type=PatchType.JSON)
            return None
        for resource in served[:1]:
            try:
                objects = [decode(item, Object) for item in (await self.client.list(resource)).items]
            except StatusError as error:
                failed = Condition(TERMINATING, "True", "InstanceDeletionFailed", f"could not list instances: {error}")
                await self._update_status(definition, [failed], definition.status.accepted_names)
                raise
            if objects:
                text = "CustomResource deletion is in progress"
                going = Condition(TERMINATING, "True", "InstanceDeletionInProgress", text)
                await self._update_status(definition, [going], definition.status.accepted_names)
                refused = await batches.gather_bounded(
                    self._delete(resource, item) for item in objects if not item.deleting
                )
                if refused:
                    raise refused[0]
                return RECHECK_INTERVAL
            if not any(c.reason == DELETION_COMPLETED for c in definition.status.conditions):
                # The garbage collector concludes from it that owners of this kind are gone.
                done = Condition(TERMINATING, "False", DELETION_COMPLETED, "removed all instances")
                await self._update_status(definition, [done], definition.status.accepted_names)
                return RECHECK_INTERVAL
        kept = [f for f in definition.metadata.finalizers if f != FINALIZER]
        patch = {"metadata": {**_exactly(definition), "finalizers": kept or None}}
        await self.client.patch(CUSTOM_RESOURCE_DEFINITIONS, definition.name, patch)
        return None

    async def _delete(self, resource: Resource, item: Object) -> None:
        try:
            await self.client.delete(
                resource, item.name, item.namespace, uid=item.uid, propagation=Propagation.BACKGROUND
            )
        except StatusError as error:
            if isinstance(error, LeadershipLostError) or error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                raise


def _exactly(definition: CustomResourceDefinition) -> dict[str, str]:
    """Preconditions that make a write fail if the definition has changed."""
    return {"uid": definition.uid, "resourceVersion": definition.metadata.resource_version}
