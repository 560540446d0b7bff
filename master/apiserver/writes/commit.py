"""Commits writes optimistically: after a conflict, a write starts over from the object's current state."""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec

from kybern.api import errors, offload, resources, wellknown
from kybern.api.errors import StatusError
from kybern.api.metadata import copy_json, encode, splice_resource_version
from kybern.api.resources import Resource
from kybern.client.store import KeyValue, prefix_end
from kybern.document import Document
from master.apiserver.bodies import check_size
from master.apiserver.registry import allocator, conversion
from master.apiserver.registry.allocator import AllocatedValues, allocate, claims_of, taken_error
from master.apiserver.registry.context import ServerContext
from master.interface import Target, WriteOptions
from master.storage import keys, reserve
from master.storage.entry import Entry, from_store
from master.storage.keys import CLAIMS, Claim
from master.storage.store import Change, LeaseEndedError, Outcome

log = logging.getLogger(__name__)

# Attempts before a write gives up on conflicts.
_MAX_ATTEMPTS = 25
_BLIND_GUESSES = 3

Guards = list[tuple[bytes, int]]
# Bounds the memory for updates that the watch cache has not seen yet.
_MAX_RECENT = 64


@dataclass(slots=True)
class NextState:
    """The result of a write: the next document, and whether to remove the object."""

    document: Document
    remove: bool = False
    guards: Guards = field(default_factory=list)


# Gets the object as it is, which it must not change.
Transform = Callable[[Document], Awaitable[NextState]]


@dataclass(frozen=True, slots=True)
class Committed:
    """The document as it was stored, or as it was when it was removed; `changed` unless it already was like that."""

    document: bytes
    removed: bool = False
    changed: bool = True


class Committer:
    """Runs the transactions of writes."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        # Our latest updates, oldest first. A client's next write often arrives before the cache has seen its last one,
        # and would otherwise be admitted and sent to the store twice.
        self._recent: OrderedDict[bytes, Entry] = OrderedDict()

    # --- new objects

    async def create(self, target: Target, document: Document, guards: Guards, options: WriteOptions) -> bytes | None:
        """Store a new object. Returns None if a guard has changed, in which case admission must run again.

        Raises:
            StatusError: 409 when there is one of that name, or the fence no longer holds; 422 when a shared value that
                the object asks for is taken.
        """
        resource, metadata = target.resource, document["metadata"]
        key = keys.object_key(resource, metadata.get("namespace", ""), metadata["name"])
        if resource.conversion is not None:
            document = await conversion.incoming(resource, copy_json(document))
        taken = await self._known_taken(resource, document)
        for _ in range(_MAX_ATTEMPTS):
            attempt: Document = {**document, "spec": _copy_spec(document)} if "spec" in document else dict(document)
            chosen = allocate(resource, attempt, self._context.allocator, taken)
            value = check_size(encode(attempt))
            if options.dry_run:
                await self._would_create(resource, key, document, claims_of(resource, attempt) - chosen)
                return value
            change = Change(key, 0, value, claims_of(resource, attempt), fence=options.fence, guards=guards)
            change.fences, change.reserve = _fences(resource, None, attempt), reserve.may_create(resource, attempt)
            outcome = await self._commit(resource, attempt, change)
            if outcome.done:
                return splice_resource_version(value, outcome.revision)
            if outcome.current is not None:
                going = "deletionTimestamp" in msgspec.json.decode(outcome.current.value)["metadata"]
                raise errors.already_exists(resource.plural, resource.group, metadata["name"], being_deleted=going)
            _check_fence(resource, metadata["name"], options, outcome)
            if outcome.guarded:
                return None
            await self._handle_allocation_conflict(resource, attempt, outcome, chosen, taken)
        raise errors.conflict(resource.plural, resource.group, metadata["name"], "too many lost races for its values")

    async def _would_create(
        self, resource: Resource, key: bytes, document: Document, requested: frozenset[Claim]
    ) -> None:
        """What the transaction would find, for dry runs."""
        name = document["metadata"]["name"]
        store = self._context.storage
        if await store.read(resource, document["metadata"].get("namespace", ""), name) is not None:
            raise errors.already_exists(resource.plural, resource.group, name)
        taken = {c for c in requested if (await store.range(c.key, c.key + b"\0")).items}
        if taken:
            raise taken_error(resource, document, frozenset(taken))

    # --- objects that exist

    async def change(self, target: Target, transform: Transform, options: WriteOptions) -> Committed:
        """Make a change of the object as it is now. `transform` may be called several times, with newer states.

        Raises:
            StatusError: 404 when there is no such object; 409 when it cannot be changed in time, or the fence no longer
                holds; whatever `transform` raises.
        """
        current = self._latest_known(target)
        from_storage = current is None
        if from_storage:
            current = await self._read(target)
        async with offload.request(target.namespace, current.raw if current else b""):
            return await self._change(target, transform, options, current, from_storage=from_storage)

    async def _change(
        self, target: Target, transform: Transform, options: WriteOptions, current: Entry | None, *, from_storage: bool
    ) -> Committed:
        """`from_storage` says whether `current` comes from the store rather than from a cache."""
        resource = target.resource
        taken = AllocatedValues()
        for _ in range(_MAX_ATTEMPTS):
            if current is None:
                raise errors.not_found(resource.plural, resource.group, target.name)
            before = await offload.run(current.document)
            try:
                next_state = await _transformed(resource, transform, before)
            except StatusError:
                # The cache may be stale, so report the error only if the object is current.
                if from_storage or (current := await self._newer(target, current)) is None:
                    raise
                from_storage = True
                continue
            if not next_state.remove and _unchanged(next_state.document, before):
                if not from_storage and (newer := await self._newer(target, current)) is not None:
                    current, from_storage = newer, True
                    continue
                return Committed(current.raw, changed=False)
            committed, stored_pair = await self._try_update(target, current, before, next_state, options, taken)
            if committed is not None:
                return committed
            current = self._entry(target, stored_pair)
            from_storage = True
        raise errors.modified(resource.plural, resource.group, target.name)

    async def _try_update(
        self,
        target: Target,
        current: Entry,
        before: Document,
        next_state: NextState,
        options: WriteOptions,
        taken: AllocatedValues,
    ) -> tuple[Committed | None, KeyValue | None]:
        resource, document = target.resource, next_state.document
        chosen: frozenset[Claim] = frozenset()
        if not next_state.remove:
            document = {**document, "spec": _copy_spec(document)} if "spec" in document else document
            chosen = allocate(resource, document, self._context.allocator, taken)
        value = check_size(await offload.run(lambda: encode(document)))
        if options.dry_run:
            return Committed(splice_resource_version(value, current.revision), next_state.remove), None
        had, has = (
            claims_of(resource, before),
            frozenset[Claim]() if next_state.remove else claims_of(resource, document),
        )
        change = Change(
            current.key,
            current.revision,
            None if next_state.remove else value,
            claims=has - had,
            releases=had - has,
            fence=options.fence,
            guards=next_state.guards,
        )
        if next_state.remove:
            change.unfences = _fences(resource, None, before)
        else:
            change.fences = _fences(resource, before, document)
            growth = len(value) - len(current.raw)
            change.reserve = reserve.may_update(
                resource, document, growth, subresource=target.subresource, by_leader=options.fence is not None
            )
        outcome = await self._commit(resource, document, change)
        if outcome.done:
            raw = splice_resource_version(value, outcome.revision)
            if not next_state.remove:
                self._remember(Entry(current.key, target.namespace, target.name, raw, outcome.revision))
            return Committed(raw, next_state.remove), None
        _check_fence(resource, target.name, options, outcome)
        if outcome.taken:
            await self._handle_allocation_conflict(resource, document, outcome, chosen, taken)
        return None, outcome.current

    def _latest_known(self, target: Target) -> Entry | None:
        cached = self._context.lookup.cached(target.resource, target.namespace, target.name)
        own = self._recent.pop(cached.key, None) if cached is not None else None
        return own if own is not None and own.revision > self._context.cacher.revision else cached

    def _remember(self, entry: Entry) -> None:
        recent, cached = self._recent, self._context.cacher.revision
        recent[entry.key] = entry
        while recent and (len(recent) > _MAX_RECENT or next(iter(recent.values())).revision <= cached):
            recent.popitem(last=False)

    async def _commit(self, resource: Resource, document: Document, change: Change) -> Outcome:
        leases = self._context.event_leases
        if change.value is None:
            return await self._context.storage.commit(change)
        if lease := _store_lease(resource, document):
            change.lease = lease
            try:
                return await self._context.storage.commit(change)
            except LeaseEndedError as error:
                problem = f"the store lease in its annotation {wellknown.STORE_LEASE} has ended"
                raise errors.conflict(resource.plural, resource.group, document["metadata"]["name"], problem) from error
        change.lease = await leases.lease_for(resource)
        try:
            return await self._context.storage.commit(change)
        except LeaseEndedError:
            leases.forget()
            change.lease = await leases.lease_for(resource)
        try:
            return await self._context.storage.commit(change)
        except LeaseEndedError as error:
            raise errors.internal("the store does not take the object with a lease") from error

    async def _read(self, target: Target) -> Entry | None:
        return await self._context.storage.read(target.resource, target.namespace, target.name)

    async def _newer(self, target: Target, current: Entry) -> Entry | None:
        """The stored object, if it is newer than the known one."""
        latest = await self._read(target)
        if latest is None:
            raise errors.not_found(target.resource.plural, target.resource.group, target.name)
        return latest if latest.revision != current.revision else None

    def _entry(self, target: Target, stored_pair: KeyValue | None) -> Entry | None:
        return from_store(stored_pair, target.namespace, target.name) if stored_pair is not None else None

    # --- shared values

    async def _known_taken(self, resource: Resource, document: Document) -> AllocatedValues:
        """The first nodes get the lowest free pod range, so a blind guess would nearly always fail."""
        taken = AllocatedValues()
        if resource == resources.NODES and not (document.get("spec") or {}).get("podCIDR"):
            await self._load(allocator.POD_CIDR, taken, limit=allocator.ORDERED_NODES)
        return taken

    async def _handle_allocation_conflict(
        self, resource: Resource, document: Document, outcome: Outcome, chosen: frozenset[Claim], taken: AllocatedValues
    ) -> None:
        """After a lost race, reject a requested value or prepare to pick another one."""
        requested = outcome.taken - chosen
        if requested:
            raise taken_error(resource, document, requested)
        taken.lost_races += 1
        for claim in outcome.taken:
            taken.add(claim)
        for kind in {c.kind for c in outcome.taken}:
            # Another random guess is cheaper than reading every claim, unless the range is nearly full.
            ordered = kind == allocator.POD_CIDR and len(taken.values[kind]) <= allocator.ORDERED_NODES
            if ordered or taken.lost_races > _BLIND_GUESSES:
                await self._load(kind, taken)

    async def _load(self, kind: str, taken: AllocatedValues, limit: int = 0) -> None:
        prefix = CLAIMS + f"{kind}/".encode()
        page = await self._context.storage.range(prefix, prefix_end(prefix), limit=limit)
        for pair in page.items:
            taken.add(Claim(kind, pair.key[len(prefix) :].decode()))


async def _transformed(resource: Resource, transform: Transform, stored: Document) -> NextState:
    """Apply a change that is written for the version of `resource` to a stored document."""
    if resource.conversion is None:
        return await transform(stored)
    old = await conversion.outgoing(resource, copy_json(stored))
    if resource.defined_by:
        # The next state gets this version's defaults. As a change, they would break rules such as `self == oldSelf`.
        await offload.run(lambda: resource.definition.default(old))
    next_state = await transform(old)
    next_state.document = await conversion.incoming(resource, next_state.document)
    return next_state


def _copy_spec(document: Document) -> Any:
    """Deep enough for allocation, which sets fields of the spec and of its ports."""
    spec = document["spec"]
    if not isinstance(spec, dict):
        return spec
    copied = dict(spec)
    if isinstance(copied.get("ports"), list):
        copied["ports"] = [dict(p) if isinstance(p, dict) else p for p in copied["ports"]]
    return copied


def _unchanged(document: Document, before: Document) -> bool:
    """Whether a write leaves everything as it was; resource versions do not count."""
    if document.keys() != before.keys():
        return False
    if any(document[key] != value for key, value in before.items() if key != "metadata"):
        return False
    after, then = document["metadata"], before["metadata"]
    # Either may lack the version: a client's document need not have one.
    return {**after, "resourceVersion": ""} == {**then, "resourceVersion": ""}


def _store_lease(resource: Resource, document: Document) -> int:
    """The store lease with which the Lease of a masters' election ends (`kybern.client.leader`); 0 for none."""
    if resource != resources.LEASES or document["metadata"].get("namespace") != "kube-system":
        return 0
    text = (document["metadata"].get("annotations") or {}).get(wellknown.STORE_LEASE, "")
    return int(text) if text.isdecimal() and len(text) < 20 and int(text) < 1 << 63 else 0


def _fences(resource: Resource, old: Document | None, new: Document) -> list[bytes]:
    """The fence to move when the holder of a Lease changes."""
    if resource != resources.LEASES:
        return []
    before, after = ((d or {}).get("spec") or {} for d in (old, new))
    if old is not None and before.get("holderIdentity") == after.get("holderIdentity"):
        return []
    metadata = new["metadata"]
    return [keys.lease_fence_key(metadata["namespace"], metadata["name"])]


def _check_fence(resource: Resource, name: str, options: WriteOptions, outcome: Outcome) -> None:
    if outcome.fenced and options.fence is not None:
        lease = f"{options.fence.namespace}/{options.fence.name}"
        raise errors.conflict(
            resource.plural, resource.group, name, f"the writer no longer leads: the Lease {lease} has another holder"
        )
