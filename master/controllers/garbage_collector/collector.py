"""Deletes objects whose owners are all gone, and completes foreground and orphaning deletions.

Reads the metadata of every kind. Deletes any object; writes metadata.ownerReferences and the collector's two
finalizers. An owner missing from the cache is checked with a live read before anything is deleted. A kind that
cannot be listed holds up only its own objects, and orphaning deletions in the namespaces where it cannot be listed.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec

from kybern.api import errors, resources, wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.apiextensions import DELETION_COMPLETED
from kybern.api.resources import Registry, Resource
from kybern.api.types import Object, OwnerReference, decode
from kybern.api.types.extensions import CustomResourceDefinition
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.client.fenced import LeadershipLostError
from kybern.client.informer import Informer
from kybern.client.kinds import Kind
from kybern.key import Key
from master.controllers.garbage_collector import references
from master.controllers.garbage_collector.references import Action, GcDecision, OwnerState
from master.controllers.util import batches, served_resources

_OWNER = "owner"
_OWNER_KIND = "owner-kind"
_UID = "uid"
# Seconds before retrying a deletion while some caches are still syncing.
_UNSYNCED = 0.2
# Seconds that the first list of a kind is waited for.
_SYNC_TIMEOUT = 10.0
# Seconds that a deletion may take beyond its grace period before an event says what holds it, and between two checks.
_BLOCKED_TIMEOUT = 30.0
# How many deleted custom objects are remembered as owners.
_MAX_DELETED_OWNERS = 100_000
# Events are numerous, have no owners and expire on their own.
_IGNORED = frozenset((resources.EVENTS,))


def pack(resource: Resource, key: Key) -> Key:
    """A queue's key for an object of any kind."""
    return Key(f"{resource.qualified}/{key.namespace}", key.name)


class GarbageCollector(Controller):
    """One key is one object of any kind, as `pack` writes it."""

    name = "generic-garbage-collector"
    # As in Kubernetes. Deletions that are in flight together share an entry of the store's log.
    workers = 20

    def __init__(self, context: ControllerContext, contents: Iterable[Resource] = resources.BUILT_IN) -> None:
        super().__init__(context)
        built_in = tuple(r for r in Registry(contents).stored() if r not in _IGNORED and "delete" in r.verbs)
        # By group and kind: a reference may name a version that is no longer served.
        self._kinds: dict[str, Resource] = {}
        self._caches: dict[str, Informer[Object]] = {}
        # The uids of custom objects that were seen to go. Once their definition has gone too, no read can tell.
        self._deleted: OrderedDict[str, None] = OrderedDict()
        # The queue's keys of the objects that are being deleted, by uid.
        self._terminating: dict[str, Key] = {}
        self._unsubscribe: dict[str, Callable[[], None]] = {}
        self._sync_deadline = 0.0
        for resource in built_in:
            self._follow(resource)
        self._definitions = context.informers.of(kinds.CUSTOM_RESOURCE_DEFINITIONS)
        self._endings.append(self._definitions.on_change(self._defined))

    def _defined(self, old: CustomResourceDefinition | None, new: CustomResourceDefinition | None) -> None:
        """Start or stop watching a custom resource after its definition changes."""
        after = served_resources.resources_of(new)[:1] if new is not None else []
        before = served_resources.resources_of(old)[:1] if old is not None else []
        if after == before:
            return
        # A definition can name the group and plural of a built-in kind, which is not ours to replace.
        if old is not None and before and self._kinds.get(_group_kind(before[0].api_version, before[0].kind)) in before:
            self._forget(before[0], emptied=any(c.reason == DELETION_COMPLETED for c in old.status.conditions))
        if after and after[0].qualified not in self._caches:
            self._follow(after[0])

    def _follow(self, resource: Resource) -> None:
        group_kind = _group_kind(resource.api_version, resource.kind)
        # Its dependents were skipped while the kind was unknown.
        for other in self._caches.values() if resource.defined_by else ():
            for item in other.indexed(_OWNER_KIND, group_kind):
                self.queue.add(pack(other.kind.resource, item.key))
        cache = self.context.informers.of(Kind(_unconverted(resource), Object))
        cache.index(_OWNER, _owners)
        cache.index(_OWNER_KIND, _owner_kinds)
        self._kinds[group_kind], self._caches[resource.qualified] = resource, cache
        self._unsubscribe[resource.qualified] = cache.on_change(partial(self._changed, resource))
        self._sync_deadline = self.clock.monotonic() + _SYNC_TIMEOUT

    def _forget(self, resource: Resource, *, emptied: bool) -> None:
        self._unsubscribe.pop(resource.qualified)()
        del self._kinds[_group_kind(resource.api_version, resource.kind)]
        cache = self._caches.pop(resource.qualified)
        self.context.informers.drop(cache.kind)
        for item in cache.all():
            if emptied:
                # The watch may not have delivered the last deletions.
                self._changed(resource, item, None)
            else:
                # No change of it will be seen any more, so its owners would wait for good.
                self._terminating.pop(item.uid, None)
                self._owners_too(item)

    def close(self) -> None:
        """Stop listening, including to kinds added later."""
        super().close()
        for unsubscribe in self._unsubscribe.values():
            unsubscribe()

    async def run(self) -> None:
        """Collect until cancelled."""
        # Without the owners' caches, every dependent would cost a live read.
        while self._syncing():  # noqa: ASYNC110 - a cache that fails sets no event
            await asyncio.sleep(_UNSYNCED)
        await super().run()

    def _syncing(self) -> bool:
        """Whether a cache is still reading its first list, and is worth waiting for."""
        caches: tuple[Informer[Any], ...] = (self._definitions, *self._caches.values())
        return self.clock.monotonic() < self._sync_deadline and any(not c.has_synced and not c.error for c in caches)

    def _resource_of(self, ref: OwnerReference) -> Resource | None:
        return self._kinds.get(_group_kind(ref.api_version, ref.kind))

    def _changed(self, resource: Resource, old: Object | None, new: Object | None) -> None:
        """React only to changes in owner references, finalizers and deletion; most changes are to status."""
        if new is None:
            if old is not None:
                self._terminating.pop(old.uid, None)
                if resource.defined_by:
                    self._deleted[old.uid] = None
                    if len(self._deleted) > _MAX_DELETED_OWNERS:
                        self._deleted.popitem(last=False)
                self._dependents_too(old)
                self._owners_too(old)
            return
        if old is not None and _facts(old) == _facts(new):
            return
        if old is not None and old.uid != new.uid:
            # A relist has found another object of that name.
            self._changed(resource, old, None)
        self._deleted.pop(new.uid, None)
        if new.metadata.owner_references or new.deleting:
            self.queue.add(pack(resource, new.key))
        if new.deleting:
            self._terminating[new.uid] = pack(resource, new.key)
            self._dependents_too(new)
        self._owners_too(new if old is None else old)

    def _dependents_too(self, owner: Object) -> None:
        for resource, dependent in self._dependents(owner):
            self.queue.add(pack(resource, dependent.key))

    def _owners_too(self, dependent: Object) -> None:
        """Also queue terminating owners, which may be waiting for this object."""
        # By uid alone, as dependents are found: one that blocks may have another scope, or name its owner wrongly.
        for uid in _owners(dependent):
            if (key := self._terminating.get(uid)) is not None:
                self.queue.add(key)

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
        if item.deleting and waits and self._syncing():
            # Dependents of a newly added kind would be missed.
            return _UNSYNCED
        resource = cache.kind.resource
        owners = [] if item.deleting else [(r, await self._owner(item, r)) for r in item.metadata.owner_references]
        decision = references.decide(item, owners, [d for _, d in self._dependents(item)])
        try:
            await self._act(resource, item, decision)
        except StatusError as error:
            if isinstance(error, LeadershipLostError):
                raise
            if error.reason != Reason.NOT_FOUND:
                if error.reason != Reason.CONFLICT and self._overdue(item):
                    self._blocked(item, f"cannot be completed: {error}")
                raise
        if not (item.deleting and waits and decision.action is Action.NOTHING):
            return None
        if self._overdue(item) and (blocker := self._blocker(item)) is not None:
            self._blocked(item, f"waits for {_described(*blocker)}")
        return _BLOCKED_TIMEOUT

    def _overdue(self, item: Object) -> bool:
        """Whether a deleted object should be gone. Its deletionTimestamp is the end of its grace period."""
        due = item.metadata.deletion_timestamp
        return due is not None and (self.clock.now() - due).total_seconds() >= _BLOCKED_TIMEOUT

    def _blocked(self, owner: Object, why: str) -> None:
        """Only the collector knows the dependents of all kinds, so `kybern why` learns of them from this event."""
        self.events.record(owner, wellknown.EVENT_DELETION_BLOCKED, f"Its deletion {why}", type=WARNING)

    def _blocker(self, owner: Object) -> tuple[Resource, Object] | None:
        """A direct or indirect dependent that holds up a foreground deletion, and is not just taking its time."""
        waiting, seen = [owner], {owner.uid}
        while waiting:
            parent = waiting.pop()
            for resource, item in self._dependents(parent):
                if not references.blocking(parent, (item,)):
                    continue
                if item.uid == owner.uid:
                    # They wait for each other.
                    return resource, item
                if item.uid in seen or (item.deleting and not self._overdue(item)):
                    continue
                seen.add(item.uid)
                if not (item.deleting and references.FOREGROUND in item.metadata.finalizers):
                    return resource, item
                waiting.append(item)
        return None

    async def _owner(self, item: Object, ref: OwnerReference) -> OwnerState:
        resource = self._resource_of(ref)
        if resource is None:
            return OwnerState.GONE if ref.uid in self._deleted else OwnerState.UNKNOWN
        if resource.namespaced and (not item.namespace or self._elsewhere(resource, item, ref)):
            text = f"The owner {ref.kind} {ref.name} is in a namespace that this object is not in"
            self.events.record(item, "OwnerRefInvalidNamespace", text, type=WARNING)
            return OwnerState.GONE if item.namespace else OwnerState.UNKNOWN
        key = Key(item.namespace if resource.namespaced else "", ref.name)
        current = self._caches[resource.qualified].get(key)
        if current is None or current.uid != ref.uid:
            current = await self._read_owner(resource, key, ref.uid)
        if current is None:
            return OwnerState.GONE
        waits = current.deleting and references.FOREGROUND in current.metadata.finalizers
        return OwnerState.WAITING if waits else OwnerState.THERE

    async def _read_owner(self, resource: Resource, key: Key, uid: str) -> Object | None:
        """The owner as of now; None if it is gone."""
        # An absence is not remembered, because a restore of the store brings the owner back with the same uid.
        try:
            owner = decode(await self.client.get(_unconverted(resource), key.name, key.namespace), Object)
            if owner.uid == uid:
                return owner
        except StatusError as error:
            # A 404 that names no object is about the kind, and says nothing about the owner.
            if error.reason != Reason.NOT_FOUND or not error.name:
                raise
        return None

    def _elsewhere(self, resource: Resource, item: Object, ref: OwnerReference) -> bool:
        """Whether an owner exists, but in another namespace than its dependent."""
        cache = self._caches[resource.qualified]
        # Built on first use, so that kinds that own nothing do not pay for it.
        cache.index(_UID, lambda o: (o.uid,))
        return any(owner.namespace != item.namespace for owner in cache.indexed(_UID, ref.uid))

    async def _act(self, resource: Resource, item: Object, decision: GcDecision) -> None:
        match decision.action:
            case Action.NOTHING:
                pass
            case Action.LOOSEN:
                await self._patch(resource, item, {"ownerReferences": [msgspec.to_builtins(r) for r in decision.keep]})
            case Action.DELETE:
                if decision.keep:
                    item = await self._patch(resource, item, {"ownerReferences": msgspec.to_builtins(decision.keep)})
                # Only the version that was judged: the object may have been orphaned or adopted since.
                await self.client.delete(
                    resource, item.name, item.namespace, uid=item.uid,
                    resource_version=item.metadata.resource_version, propagation=decision.propagation,
                )  # fmt: skip
            case Action.RELEASE_FOREGROUND:
                await self._without_finalizer(resource, item, references.FOREGROUND)
            case Action.ORPHAN_DEPENDENTS:
                dependents = await self._all_dependents(item)
                refused = await batches.gather_bounded(self._orphan(r, d, item.uid) for r, d in dependents)
                if refused:
                    raise refused[0]
                await self._without_finalizer(resource, item, references.ORPHAN)

    async def _all_dependents(self, owner: Object) -> list[tuple[Resource, Object]]:
        """The dependents, by a live list where a cache is not current. One that was missed would be deleted later.

        Raises:
            StatusError: when such a kind cannot be listed in the owner's namespace either.
        """
        stale = [c.kind.resource for c in self._caches.values() if c.error or not c.has_synced]
        dependents = [(resource, item) for resource, item in self._dependents(owner) if resource not in stale]
        try:
            if not self._definitions.has_synced:
                raise errors.unavailable("the CustomResourceDefinitions cannot be listed")
            for resource in stale:
                if resource.namespaced or not owner.namespace:
                    items = (decode(raw, Object) for raw in (await self.client.list(resource, owner.namespace)).items)
                    dependents += [(resource, item) for item in items if owner.uid in _owners(item)]
        except StatusError as error:
            self.events.record(owner, "FailedOrphan", f"Cannot find all dependents: {error}", type=WARNING)
            # Not the error itself: a 404 would be taken for the owner's.
            raise errors.unavailable(f"cannot find all dependents: {error}") from error
        return dependents

    async def _orphan(self, resource: Resource, dependent: Object, owner: str) -> None:
        kept = [msgspec.to_builtins(r) for r in dependent.metadata.owner_references if r.uid != owner]
        try:
            await self._patch(resource, dependent, {"ownerReferences": kept or None})
        except StatusError as error:
            if error.reason == Reason.NOT_FOUND and not error.name:
                raise errors.unavailable(f"{resource} is not served") from error
            if isinstance(error, LeadershipLostError) or error.reason != Reason.NOT_FOUND:
                raise

    async def _without_finalizer(self, resource: Resource, item: Object, finalizer: str) -> None:
        kept = [f for f in item.metadata.finalizers if f != finalizer]
        await self._patch(resource, item, {"finalizers": kept or None})

    async def _patch(self, resource: Resource, item: Object, meta: dict[str, Any]) -> Object:
        meta = {"uid": item.uid, "resourceVersion": item.metadata.resource_version, **meta}
        return decode(await self.client.patch(resource, item.name, {"metadata": meta}, item.namespace), Object)


def _described(resource: Resource, blocker: Object) -> str:
    place = f" in namespace {blocker.namespace}" if blocker.namespace else ""
    state = "was deleted but is not gone" if blocker.deleting else "has not been deleted"
    return f"{resource.qualified}/{blocker.name}{place}, which has blockOwnerDeletion and {state}"


def _owners(item: Object) -> list[str]:
    return [ref.uid for ref in item.metadata.owner_references]


def _owner_kinds(item: Object) -> list[str]:
    return [_group_kind(ref.api_version, ref.kind) for ref in item.metadata.owner_references]


def _group_kind(api_version: str, kind: str) -> str:
    return f"{kind}.{api_version.rpartition('/')[0]}"


def _unconverted(resource: Resource) -> Resource:
    return replace(resource, unconverted=True) if resource.defined_by else resource


def _facts(item: Object) -> object:
    return item.uid, item.deleting, item.metadata.owner_references, item.metadata.finalizers
