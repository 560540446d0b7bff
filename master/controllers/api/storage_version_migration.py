"""Carries out StorageVersionMigrations of custom resources.

Rewrites their objects, then the definition's `status.storedVersions` and the migration's conditions.
"""

from __future__ import annotations

import asyncio

import msgspec

from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import conditions
from kybern.api.kinds.storagemigration import MIGRATIONS
from kybern.api.resources import CUSTOM_RESOURCE_DEFINITIONS, Resource
from kybern.api.types import Condition, Object, decode
from kybern.api.types.base import View
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.key import Key
from master.controllers.util import served_resources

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

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._migrations = self.watch(kinds.Kind(MIGRATIONS, Migration))
        self._definitions = self.read(kinds.CUSTOM_RESOURCE_DEFINITIONS)

    async def reconcile(self, key: Key) -> float | None:
        """Rewrite every object. After an error it starts over, skipping those already migrated."""
        migration = self._migrations.get(key)
        if migration is None or any(c.true and c.type in ("Succeeded", "Failed") for c in migration.status.conditions):
            return None
        name = f"{migration.spec.resource.get('resource')}.{migration.spec.resource.get('group', '')}".rstrip(".")
        definition = self._definitions.get(Key("", name))
        if definition is None or not (versions := served_resources.resources_of(definition)):
            text = (
                f"{name} is not a custom resource that is served. Built-in kinds have one storage version; "
                "`kybern encryption` rewrites them with a new key."
            )
            await self._update_status(migration, "Failed", text)
            return None
        if not migration.status.conditions:
            await self._update_status(migration, "Running", f"Rewriting {name}.")
        await asyncio.sleep(_SETTLE)
        try:
            count = await self._rewrite(versions[0])
        except StatusError as error:
            self.events.record(migration, "FailedMigration", f"Cannot rewrite {name}: {error}", type=WARNING)
            raise
        stored = [v.name for v in definition.spec.versions if v.storage]
        # A conflict when the definition has changed meanwhile, perhaps to yet another version.
        unchanged = {"resourceVersion": definition.metadata.resource_version}
        patch = {"metadata": unchanged, "status": {"storedVersions": stored}}
        await self.client.patch(CUSTOM_RESOURCE_DEFINITIONS, name, patch, subresource="status")
        await self._update_status(migration, "Succeeded", f"All objects ({count}) are stored as {stored[0]}.")
        return None

    async def _rewrite(self, resource: Resource) -> int:
        items = (await self.client.list(resource)).items
        for item in (decode(raw, Object) for raw in items):
            try:
                await self.client.patch(resource, item.name, {}, item.namespace)
            except StatusError as error:
                # A 404 that names no object is about the kind: the object is still stored in its old version.
                if error.reason != Reason.NOT_FOUND or not error.name:
                    raise
        return len(items)

    async def _update_status(self, migration: Migration, state: str, message: str) -> None:
        reason = f"StorageVersionMigration{'InProgress' if state == 'Running' else state}"
        new_conditions = conditions.with_condition((), Condition(state, "True", reason, message), self.clock.now())
        patch = {
            "metadata": {"uid": migration.uid},
            "status": {"conditions": [conditions.to_document(c) for c in new_conditions]},
        }
        await self.client.patch(MIGRATIONS, migration.name, patch, subresource="status")
