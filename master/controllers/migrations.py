"""Carries out StorageVersionMigrations of custom resources.

Rewrites their objects, then the definition's `status.storedVersions` and the migration's conditions.
"""

from __future__ import annotations

import asyncio

import msgspec

from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.migration import MIGRATIONS
from kybern.api.resources import CUSTOM_RESOURCE_DEFINITIONS
from kybern.api.types import Condition, Object, decode
from kybern.api.types.base import View
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.key import Key
from master.controllers import conditions, served

# Seconds for every API server to learn of a storage version that was changed along with the migration.
_SETTLE = 5.0


class _Spec(View):
    resource: dict[str, str] = {}


class _Status(View):
    conditions: tuple[Condition, ...] = ()


class Migration(Object):
    """A StorageVersionMigration."""

    spec: _Spec = msgspec.field(default_factory=_Spec)
    status: _Status = msgspec.field(default_factory=_Status)


class MigrationController(Controller):
    """Reconciles one migration per key."""

    name = "storage-version-migrator-controller"
    workers = 1

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._migrations = self.watch(kinds.Kind(MIGRATIONS, Migration))
        self._definitions = self.read(kinds.CUSTOM_RESOURCE_DEFINITIONS)

    async def reconcile(self, key: Key) -> float | None:
        """Rewrite every object. After an error it starts over, skipping those already migrated."""
        it = self._migrations.get(key)
        if it is None or any(c.true and c.type in ("Succeeded", "Failed") for c in it.status.conditions):
            return None
        name = f"{it.spec.resource.get('resource')}.{it.spec.resource.get('group', '')}".rstrip(".")
        definition = self._definitions.get(Key("", name))
        if definition is None or not (versions := served.resources_of(definition)):
            text = (
                f"{name} is not a custom resource that is served. Built-in kinds have one storage version; "
                "`kybern encryption` rewrites them with a new key."
            )
            await self._say(it, "Failed", text)
            return None
        if not it.status.conditions:
            await self._say(it, "Running", f"Rewriting {name}.")
        await asyncio.sleep(_SETTLE)
        items = (await self.client.list(versions[0])).items
        for item in (decode(raw, Object) for raw in items):
            try:
                await self.client.patch(versions[0], item.name, {}, item.namespace)
            except StatusError as error:
                if error.reason != Reason.NOT_FOUND:
                    raise
        stored = [v.name for v in definition.spec.versions if v.storage]
        # A conflict when the definition has changed meanwhile, perhaps to yet another version.
        unchanged = {"resourceVersion": definition.metadata.resource_version}
        patch = {"metadata": unchanged, "status": {"storedVersions": stored}}
        await self.client.patch(CUSTOM_RESOURCE_DEFINITIONS, name, patch, subresource="status")
        await self._say(it, "Succeeded", f"All objects ({len(items)}) are stored as {stored[0]}.")
        return None

    async def _say(self, it: Migration, state: str, message: str) -> None:
        reason = f"StorageVersionMigration{'InProgress' if state == 'Running' else state}"
        stated = conditions.with_condition((), Condition(state, "True", reason, message), self.clock.now())
        patch = {"metadata": {"uid": it.uid}, "status": {"conditions": [conditions.document(c) for c in stated]}}
        await self.client.patch(MIGRATIONS, it.name, patch, subresource="status")
