"""Deletes objects whose owners are all gone, and completes foreground and orphaning deletions.

Reads the metadata of every kind. Deletes any object; writes metadata.ownerReferences and the collector's two
finalizers. An owner missing from the cache is checked with a live read before anything is deleted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.resources import Registry, Resource
from kybern.api.types import Object, OwnerReference, decode
from kybern.api.types.extensions import CustomResourceDefinition
from kybern.client import kinds
from kybern.client.acting import LeadershipLost
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.client.informer import Informer
from kybern.client.kinds import Kind
from kybern.key import Key
from master.controllers import batches, served
from master.controllers.garbage import references
from master.controllers.garbage.references import Action, Decision, Owner

_OWNER, _UID = "owner", "uid"
# Seconds before retrying a deletion while some caches are still syncing.
_UNSYNCED = 0.2
# Events are numerous, have no owners and expire on their own.
_IGNORED = frozenset((resources.EVENTS,))


def pack(resource: Resource, key: Key) -> Key:
    """A queue's key for an object of any kind."""
    return Key(f"{resource.qualified}/{key.namespace}", key.name)


class GarbageCollector(Controller):
    """One key is one object of any kind, as `pack` writes it."""

    name = "generic-garbage-collector"

    def __init__(self, context: ControllerContext, contents: Iterable[Resource] = resources.BUILT_IN) -> None:
        super().__init__(context)
        built_in = tuple(r for r in Registry(contents).stored() if r not in _IGNORED and "delete" in r.verbs)
        self._registry = Registry(built_in)
        self._caches: dict[str, Informer[Object]] = {r.qualified: self.read(Kind(r, Object)) for r in built_in}
        for cache in self._caches.values():
            cache.index(_OWNER, _owners)
        for cache in self._caches.values():
            self._endings.append(cache.on_change(partial(self._changed, cache.kind.resource)))
        # Custom resources come and go.
        self._custom: dict[str, tuple[Kind[Object], Callable[[], None]]] = {}
        definitions = self.read(kinds.CUSTOM_RESOURCE_DEFINITIONS)
        self._endings.append(definitions.on_change(self._defined))

    def _defined(self, old: CustomResourceDefinition | None, new: CustomResourceDefinition | None) -> None:
        """Start or stop watching a custom resource after its definition changes."""
        found = served.resources_of(new) if new is not None else []
        before = served.resources_of(old) if old is not None else []
        if found == before:
            return
        for resource in before:
            self._registry.remove(resource)
        if before and before[:1] != found[:1]:
            self._forget(before[0])
        for resource in found:
            self._registry.add(resource)
        if found and found[0].qualified not in self._caches:
            self._follow(found[0])

    def _follow(self, resource: Resource) -> None:
        kind = Kind(resource, Object)
        cache = self._caches[resource.qualified] = self.read(kind)
        cache.index(_OWNER, _owners)
        self._custom[resource.qualified] = (kind, cache.on_change(partial(self._changed, resource)))
        # Its dependents were skipped while the kind was unknown.
        for other in list(self._caches.values()):
            for item in other.all():
                if any(
                    self._registry.by_kind(r.api_version, r.kind) == resource for r in item.metadata.owner_references
                ):
                    self.queue.add(pack(other.kind.resource, item.key))

    def _forget(self, resource: Resource) -> None:
        kind, end = self._custom.pop(resource.qualified)
        end()
        self._informers.remove(self._caches.pop(resource.qualified))
        self.context.informers.drop(kind)

    def close(self) -> None:
        """Stop listening, including to kinds added later."""
        super().close()
        for _, end in self._custom.values():
            end()

    def _changed(self, resource: Resource, old: Object | None, new: Object | None) -> None:
        """React only to changes in owner references, finalizers and deletion; most changes are to status."""
        if new is None:
            if old is not None:
                self._dependents_too(old)
                self._owners_too(old)
            return
        if old is not None and _facts(old) == _facts(new):
            return
        if new.metadata.owner_references or new.deleting:
            self.queue.add(pack(resource, new.key))
        if new.deleting:
            self._dependents_too(new)
        self._owners_too(new if old is None else old)

    def _dependents_too(self, owner: Object) -> None:
        for resource, dependent in self._dependents(owner):
            self.queue.add(pack(resource, dependent.key))

    def _owners_too(self, dependent: Object) -> None:
        """Also queue terminating owners, which may be waiting for this object."""
        for ref in dependent.metadata.owner_references:
            resource = self._registry.by_kind(ref.api_version, ref.kind)
            if resource is None:
                continue
            key = Key(dependent.namespace if resource.namespaced else "", ref.name)
            owner = self._caches[resource.qualified].get(key)
            if owner is not None and owner.deleting:
                self.queue.add(pack(resource, key))

    def _dependents(self, owner: Object) -> Iterator[tuple[Resource, Object]]:
        for cache in self._caches.values():
            for dependent in cache.indexed(_OWNER, owner.uid):
                yield cache.kind.resource, dependent

    async def reconcile(self, key: Key) -> float | None:
        """Act on the state of one object's owners and dependents."""
        qualified, _, namespace = key.namespace.partition("/")
        cache = self._caches.get(qualified)
        item = cache.get(Key(namespace, key.name)) if cache is not None else None
        if cache is None or item is None:
            return None
        waits = {references.FOREGROUND, references.ORPHAN}.intersection(item.metadata.finalizers)
        if item.deleting and waits and not all(c.has_synced for c in self._caches.values()):
            # Dependents of a newly added kind would be missed.
            return _UNSYNCED
        resource = cache.kind.resource
        owners = [] if item.deleting else [(r, await self._owner(item, r)) for r in item.metadata.owner_references]
        dependents = list(self._dependents(item))
        decision = references.decide(item, owners, [d for _, d in dependents])
        try:
            await self._act(resource, item, decision, dependents)
        except StatusError as error:
            if isinstance(error, LeadershipLost) or error.reason != Reason.NOT_FOUND:
                raise
        return None

    async def _owner(self, item: Object, ref: OwnerReference) -> Owner:
        resource = self._registry.by_kind(ref.api_version, ref.kind)
        if resource is None:
            return Owner.UNKNOWN
        if resource.namespaced and (not item.namespace or self._elsewhere(resource, item, ref)):
            text = f"The owner {ref.kind} {ref.name} is in a namespace that this object is not in"
            self.events.record(item, "OwnerRefInvalidNamespace", text, type=WARNING)
            return Owner.GONE if item.namespace else Owner.UNKNOWN
        key = Key(item.namespace if resource.namespaced else "", ref.name)
        current = self._caches[resource.qualified].get(key)
        if current is None or current.uid != ref.uid:
            try:
                current = decode(await self.client.get(resource, key.name, key.namespace), Object)
            except StatusError as error:
                if error.reason != Reason.NOT_FOUND:
                    raise
                return Owner.GONE
        if current.uid != ref.uid:
            return Owner.GONE
        waits = current.deleting and references.FOREGROUND in current.metadata.finalizers
        return Owner.WAITING if waits else Owner.THERE

    def _elsewhere(self, resource: Resource, item: Object, ref: OwnerReference) -> bool:
        """Whether an owner exists, but in another namespace than its dependent."""
        cache = self._caches[resource.qualified]
        # Built on first use, so that kinds that own nothing do not pay for it.
        cache.index(_UID, lambda o: (o.uid,))
        return any(owner.namespace != item.namespace for owner in cache.indexed(_UID, ref.uid))

    async def _act(
        self, resource: Resource, item: Object, decision: Decision, dependents: list[tuple[Resource, Object]]
    ) -> None:
        match decision.action:
            case Action.NOTHING:
                pass
            case Action.LOOSEN:
                await self._patch(resource, item, {"ownerReferences": [msgspec.to_builtins(r) for r in decision.keep]})
            case Action.DELETE:
                # Only the version that was judged: the object may have been orphaned or adopted since.
                await self.client.delete(
                    resource, item.name, item.namespace, uid=item.uid,
                    resource_version=item.metadata.resource_version, propagation=decision.propagation,
                )  # fmt: skip
            case Action.RELEASE_FOREGROUND:
                await self._without_finalizer(resource, item, references.FOREGROUND)
            case Action.ORPHAN_DEPENDENTS:
                refused = await batches.together(self._orphan(r, d, item.uid) for r, d in dependents)
                if refused:
                    raise refused[0]
                await self._without_finalizer(resource, item, references.ORPHAN)

    async def _orphan(self, resource: Resource, dependent: Object, owner: str) -> None:
        kept = [msgspec.to_builtins(r) for r in dependent.metadata.owner_references if r.uid != owner]
        try:
            await self._patch(resource, dependent, {"ownerReferences": kept or None})
        except StatusError as error:
            if isinstance(error, LeadershipLost) or error.reason != Reason.NOT_FOUND:
                raise

    async def _without_finalizer(self, resource: Resource, item: Object, finalizer: str) -> None:
        kept = [f for f in item.metadata.finalizers if f != finalizer]
        await self._patch(resource, item, {"finalizers": kept or None})

    async def _patch(self, resource: Resource, item: Object, meta: dict[str, Any]) -> None:
        meta = {"uid": item.uid, "resourceVersion": item.metadata.resource_version, **meta}
        await self.client.patch(resource, item.name, {"metadata": meta}, item.namespace)


def _owners(item: Object) -> list[str]:
    return [ref.uid for ref in item.metadata.owner_references]


def _facts(item: Object) -> object:
    return item.uid, item.deleting, item.metadata.owner_references, item.metadata.finalizers
