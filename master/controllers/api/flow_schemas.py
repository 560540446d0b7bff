"""Writes each FlowSchema's `Dangling` condition, which says whether its priority level is missing."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from kybern.api.helpers import conditions
from kybern.api.kinds.flowcontrol import FLOW_SCHEMAS, PRIORITY_LEVELS
from kybern.api.types.base import Condition, Object, View
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.key import Key

DANGLING = "Dangling"


class _Level(View):
    name: str = ""


class _Spec(View):
    priority_level_configuration: _Level = msgspec.field(default_factory=_Level)


class _Status(View):
    conditions: tuple[Condition, ...] = ()


class FlowSchema(Object):
    """A FlowSchema; only its priority level's name is needed here."""

    spec: _Spec = msgspec.field(default_factory=_Spec)
    status: _Status = msgspec.field(default_factory=_Status)

    @property
    def level(self) -> str:
        """The name of the priority level."""
        return self.spec.priority_level_configuration.name


class FlowSchemaController(Controller):
    """Reconciles one FlowSchema per key."""

    name = "flow-schema-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._schemas = self.watch(Kind(FLOW_SCHEMAS, FlowSchema))
        self._levels = self.watch(Kind(PRIORITY_LEVELS, Object), self._using, facts=lambda level: level.name)

    def _using(self, level: Object) -> Iterable[Key]:
        return [schema.key for schema in self._schemas.all() if schema.level == level.name]

    async def reconcile(self, key: Key) -> float | None:
        """Update the condition if it is out of date."""
        schema = self._schemas.get(key)
        if schema is None or schema.deleting:
            return None
        exists = self._levels.get(Key("", schema.level)) is not None
        suffix = "and it exists" if exists else "but there is no such object"
        text = f'This FlowSchema references the PriorityLevelConfiguration object named "{schema.level}" {suffix}'
        new = Condition(DANGLING, "False" if exists else "True", "Found" if exists else "NotFound", text)
        old = conditions.find(schema.status.conditions, DANGLING)
        if old is None or (old.status, old.message) != (new.status, new.message):
            after = conditions.with_condition(schema.status.conditions, new, self.clock.now())
            patch = {
                "metadata": {"uid": schema.uid},
                "status": {"conditions": [conditions.to_document(c) for c in after]},
            }
            await self.client.patch(FLOW_SCHEMAS, schema.name, patch, subresource="status")
        return None
