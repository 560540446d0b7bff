"""Accepts CustomResourceDefinitions' names and cleans up after deleted definitions.

Writes the definitions' status and their finalizer; deletes the objects of deleted definitions.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from kybern.api.custom.definitions import FINALIZER
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.extensions import ACCEPTED, ESTABLISHED, TERMINATING
from kybern.api.resources import CUSTOM_RESOURCE_DEFINITIONS, Resource
from kybern.api.types import Condition, Object, decode
from kybern.api.types.extensions import CustomResourceDefinition, Names
from kybern.client import kinds
from kybern.client.acting import LeadershipLost
from kybern.client.controller import Controller, ControllerContext
from kybern.client.interface import Propagation
from kybern.key import Key
from master.controllers import batches, conditions, served

# Seconds until a definition that still has objects is looked at again.
AGAIN = 0.5


@dataclass(frozen=True, slots=True)
class Verdict:
    """Which names a definition gets, and why it does not get the others."""

    names: Names
    reason: str = ""
    message: str = ""


def judge(definition: CustomResourceDefinition, others: Iterable[CustomResourceDefinition]) -> Verdict:
    """Check a definition's names for conflicts in its group. It keeps names already accepted."""
    wanted, has = definition.spec.names, definition.status.accepted_names
    taken: set[str] = set()
    kinds_taken: set[str] = set()
    for other in others:
        if other.uid != definition.uid and other.spec.group == definition.spec.group:
            accepted = other.status.accepted_names
            taken |= {accepted.plural, accepted.singular, *accepted.short_names}
            kinds_taken |= {accepted.kind, accepted.list_kind}
    complaints = [
        (reason, f'"{name}" is already in use')
        for reason, names, known in (
            ("PluralConflict", (wanted.plural,), taken),
            ("SingularConflict", (wanted.singular,), taken),
            ("ShortNamesConflict", wanted.short_names, taken),
            ("KindConflict", (wanted.kind,), kinds_taken),
            ("ListKindConflict", (wanted.list_kind,), kinds_taken),
        )
        for name in names
        if name and name in known
    ]
    if not complaints:
        return Verdict(wanted)
    return Verdict(has, complaints[0][0], ", ".join(message for _, message in complaints))


def stated(verdict: Verdict, *, established: bool) -> list[Condition]:
    """The conditions for a verdict. Once established, a definition stays established."""
    if verdict.reason:
        accepted = Condition(ACCEPTED, "False", verdict.reason, verdict.message)
        refused = Condition(ESTABLISHED, "False", "NotAccepted", "not all names are accepted")
        return [accepted] if established else [accepted, refused]
    return [
        Condition(ACCEPTED, "True", "NoConflicts", "no conflicts found"),
        Condition(ESTABLISHED, "True", "InitialNamesAccepted", "the initial names have been accepted"),
    ]


class DefinitionController(Controller):
    """Reconciles one definition per key."""

    name = "customresourcedefinition-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._definitions = self.read(kinds.CUSTOM_RESOURCE_DEFINITIONS)
        self.watch(kinds.CUSTOM_RESOURCE_DEFINITIONS, self._concerned)

    def _concerned(self, changed: CustomResourceDefinition) -> Iterable[Key]:
        """The definition itself, and those that may wait for its names."""
        return (changed.key, *(d.key for d in self._definitions.all() if not d.true(ACCEPTED)))

    async def reconcile(self, key: Key) -> float | None:
        """Accept a definition's names or, if it is being deleted, delete its objects and finalize it."""
        definition = self._definitions.get(key)
        if definition is None:
            return None
        if definition.deleting:
            return await self._empty(definition) if FINALIZER in definition.metadata.finalizers else None
        verdict = judge(definition, self._definitions.all())
        await self._say(definition, stated(verdict, established=definition.true(ESTABLISHED)), verdict.names)
        return None

    async def _say(self, definition: CustomResourceDefinition, new: list[Condition], names: Names) -> None:
        after = definition.status.conditions
        for condition in new:
            old = conditions.find(after, condition.type)
            if old is None or (old.status, old.message) != (condition.status, condition.message):
                after = conditions.with_condition(after, condition, self.clock.now())
        if after == definition.status.conditions and names == definition.status.accepted_names:
            return
        accepted = {"plural": names.plural, "kind": names.kind, **msgspec.to_builtins(names)}
        status: Mapping[str, Any] = {
            "conditions": [conditions.document(c) for c in after],
            "acceptedNames": accepted,
        }
        patch = {"metadata": _exactly(definition), "status": status}
        await self.client.patch(CUSTOM_RESOURCE_DEFINITIONS, definition.name, patch, subresource="status")

    async def _empty(self, definition: CustomResourceDefinition) -> float | None:
        """Delete the remaining objects; remove the finalizer once there are none."""
        for resource in served.resources_of(definition)[:1]:
            found = [decode(item, Object) for item in (await self.client.list(resource)).items]
            if found:
                text = "CustomResource deletion is in progress"
                going = Condition(TERMINATING, "True", "InstanceDeletionInProgress", text)
                await self._say(definition, [going], definition.status.accepted_names)
                refused = await batches.together(self._delete(resource, item) for item in found if not item.deleting)
                if refused:
                    raise refused[0]
                return AGAIN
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
            if isinstance(error, LeadershipLost) or error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                raise


def _exactly(definition: CustomResourceDefinition) -> dict[str, str]:
    """Preconditions that make a write fail if the definition has changed."""
    return {"uid": definition.uid, "resourceVersion": definition.metadata.resource_version}
