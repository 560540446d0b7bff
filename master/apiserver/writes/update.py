"""Replaces and patches objects and their statuses."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from functools import partial
from typing import Any

from kybern.api import errors, offload
from kybern.api.codec.pruning import prune
from kybern.api.defaults import apply_defaults
from kybern.api.errors import Cause, CauseType
from kybern.api.kind import Part, Resource
from kybern.api.managed_fields import apply, track_update
from kybern.api.managed_fields.apply import AcrossVersions
from kybern.api.managed_fields.entries import keep_times
from kybern.api.managed_fields.versions import across_versions
from kybern.api.metadata import (
    bump_generation,
    copy_json,
    prepare_part_update,
    prepare_status_update,
    prepare_update,
    requested_version,
    set_type,
)
from kybern.api.patch import apply_patch
from kybern.api.schema import load
from kybern.api.validation import validate, validate_status
from kybern.api.validation.warnings import warnings_of
from kybern.client.interface import PatchType
from kybern.document import Document
from master.admission.attributes import AdmissionRequest, Operation
from master.apiserver import bodies
from master.apiserver.registry import conversion
from master.apiserver.registry.allocator import check_ranges
from master.apiserver.registry.context import ServerContext
from master.apiserver.registry.deletion import removable
from master.apiserver.writes import heavy_validation
from master.apiserver.writes.commit import Committer, NextState
from master.apiserver.writes.create import Creator, manager_of
from master.interface import Body, Target, User, WriteOptions, Written

# Subresources that change nothing but the status.
_STATUSES = frozenset({"status", "approval"})


class Updater:
    """Changes existing objects. Server-side apply creates missing ones, and so does PUT for some kinds."""

    def __init__(self, context: ServerContext, committer: Committer, creator: Creator) -> None:
        self._context = context
        self._committer = committer
        self._creator = creator

    async def update(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        """Replace an object, its status, or the finalizers of a namespace."""
        async with bodies.handling(user, target, body.data):
            return await self._update(user, target, body, options)

    async def _update(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        document, warnings = await offload.run(
            lambda: bodies.read_object(target.resource, body, options, target.subresource)
        )
        options.warnings.extend(warnings)
        bodies.check_name(target, document)
        document, inner = await conversion.to_working(target.resource, document), conversion.working(target)
        if _may_create(inner, document) and not await self._exists(inner):
            created = await self._created(user, inner, copy_json(document), options, track=True)
            if created is not None:
                return Written(created, created=True, warnings=tuple(options.warnings))

        async def transform(old: Document) -> NextState:
            return await self._next(user, inner, copy_json(document), old, options)

        committed = await self._committer.change(inner, transform, options)
        return Written(committed.document, warnings=tuple(options.warnings))

    async def patch(
        self, user: User, target: Target, kind: PatchType, data: bytes, options: WriteOptions, *, force: bool
    ) -> Written:
        """Patch an object, retrying after a conflict."""
        async with bodies.handling(user, target, data):
            patch, complaints = await offload.run(lambda: bodies.read_patch(kind, data))
            if kind is PatchType.APPLY:
                return await self._apply(user, target, patch, complaints, options, force=force)
            return await self._patch(user, target, kind, patch, complaints, options)

    async def _patch(
        self, user: User, target: Target, kind: PatchType, patch: Any, complaints: list[str], options: WriteOptions
    ) -> Written:
        resource, schema, inner = target.resource, load(target.resource), conversion.working(target)
        if kind is PatchType.STRATEGIC and resource.defined_by:
            # Custom schemas have no patch strategies.
            supported = ["application/json-patch+json", "application/merge-patch+json", "application/apply-patch+yaml"]
            raise errors.unsupported_media_type("application/strategic-merge-patch+json", supported)

        def patched_from(base: Document) -> Document:
            if resource.defined_by and options.field_validation == "Strict":
                # A stored field that the definition has dropped since is not the client's mistake.
                base = copy_json(base)
                prune(schema, base)
            patched = apply_patch(schema, base, patch, kind)
            warnings = bodies.conform(resource, schema, patched, options, complaints, subresource=target.subresource)
            # Each try comes to the same unknown fields.
            known = set(options.warnings)
            options.warnings.extend(text for text in warnings if text not in known)
            bodies.check_name(target, patched)
            return patched

        async def transform(old: Document) -> NextState:
            patched = await offload.run(partial(patched_from, await _view(resource, old)))
            return await self._next(user, inner, await conversion.to_working(resource, patched), old, options)

        committed = await self._committer.change(inner, transform, options)
        return Written(committed.document, warnings=tuple(options.warnings))

    async def _apply(
        self, user: User, target: Target, applied: Any, complaints: list[str], options: WriteOptions, *, force: bool
    ) -> Written:
        resource, schema = target.resource, load(target.resource)
        if not options.field_manager:
            cause = Cause("fieldManager", "Required value: is required for apply patch", CauseType.REQUIRED)
            raise errors.invalid("PatchOptions", "meta.k8s.io", "", [cause])
        warnings = await offload.run(
            lambda: bodies.conform(resource, schema, applied, options, complaints, applied=True)
        )
        options.warnings.extend(warnings)
        bodies.check_name(target, applied)
        set_type(applied, resource)
        inner = conversion.working(target)

        def merge(
            live: Document | None, view: Document | None, across: AcrossVersions | None, now: datetime
        ) -> Document:
            result = apply(
                schema,
                view,
                applied,
                manager=options.field_manager,
                api_version=resource.api_version,
                subresource=target.subresource,
                force=force,
                default=lambda document: _complete(resource, document, live or {}),
                now=now,
                status_isolated=resource.status_isolated,
                across=across,
            )
            if not resource.defined_by:
                # A configuration need not be complete, but the object must be.
                bodies.conform(resource, schema, result, options)
            return result

        async def merged(live: Document | None) -> Document:
            view = None if live is None else await _view(resource, live)
            across = None
            if view is not None:
                across = await across_versions(
                    resource.versions, view, applied, manager=options.field_manager, api_version=resource.api_version,
                    subresource=target.subresource, status_isolated=resource.status_isolated,
                )  # fmt: skip
            result = await offload.run(partial(merge, live, view, across, self._context.clock.now()))
            return await conversion.to_working(resource, result)

        async def transform(old: Document) -> NextState:
            return await self._next(user, inner, await merged(old), old, options, track=False)

        if not target.subresource and not await self._exists(inner):
            created = await self._created(user, inner, await merged(None), options, track=False)
            if created is not None:
                return Written(created, created=True, warnings=tuple(options.warnings))
        committed = await self._committer.change(inner, transform, options)
        return Written(committed.document, warnings=tuple(options.warnings))

    async def _exists(self, target: Target) -> bool:
        # The cache may still hold an object that was just deleted.
        return await self._context.storage.read(target.resource, target.namespace, target.name) is not None

    async def _created(
        self, user: User, target: Target, document: Document, options: WriteOptions, *, track: bool
    ) -> bytes | None:
        """Create the missing object of an apply or a PUT; None if another client created it first."""
        metadata = document.setdefault("metadata", {})
        if metadata.get("uid"):
            raise _uid_conflict(target, str(metadata["uid"]), "")
        # The right to patch or update does not include the right to create.
        await self._context.authorize(user, "create", target)
        metadata.setdefault("name", target.name)
        try:
            return await self._creator.store(user, target, document, options, track=track)
        except errors.StatusError as error:
            if error.reason != errors.Reason.ALREADY_EXISTS:
                raise
            return None

    # --- the next state of an object

    async def _next(
        self, user: User, target: Target, new: Document, old: Document, options: WriteOptions, *, track: bool = True
    ) -> NextState:
        """The next state for a client's full document, which is modified in the process."""
        check_preconditions(target, new.get("metadata") or {}, old["metadata"])
        return await self.finish(user, target, _confined(target, new, old), old, options, track=track)

    async def finish(
        self,
        user: User,
        target: Target,
        new: Document,
        old: Document,
        options: WriteOptions,
        *,
        track: bool = True,
        scaled: bool = False,
    ) -> NextState:
        """Default, track, admit and validate a prepared state; one that was `scaled` has been admitted as a Scale."""
        resource, now = target.resource, self._context.clock.now()

        def prepare() -> None:
            apply_defaults(resource, new)
            if track:
                # Track before admission, so that its additions have no owner.
                track_update(
                    load(resource),
                    old,
                    new,
                    manager=manager_of(user, options),
                    api_version=resource.api_version,
                    subresource="scale" if scaled else target.subresource,
                    now=now,
                    status_isolated=resource.status_isolated,
                )
            bodies.check_heavy_size(new)

        await offload.run(prepare)
        request = AdmissionRequest(
            user, Operation.UPDATE, resource, target.namespace, target.name, target.subresource, document=new, old=old,
            dry_run=options.dry_run, warnings=options.warnings, requested=target.requested, options=options,
        )  # fmt: skip
        if not scaled:
            await self._context.admission.admit(request)
        if request.changed:
            # Webhooks and policies can change no more than the client could.
            request.document = new = await offload.run(lambda: _confined(target, new, old))
        causes = await offload.run(lambda: _validated(target, new, old, admitted=request.changed, applied=not track))
        if not causes and target.subresource not in _STATUSES:
            causes = check_ranges(resource, new, old, self._context.allocator)
        if causes:
            raise errors.invalid(resource.kind, resource.group, target.name, causes)
        if target.subresource not in _STATUSES and not scaled:
            options.warnings.extend(await offload.run(lambda: warnings_of(resource, new, old)))
        await heavy_validation.check(resource, new, old)
        if not scaled:
            await self._context.admission.validate(request)
        return NextState(new, remove=removable(resource, new), guards=request.guards)


def _confined(target: Target, new: Document, old: Document) -> Document:
    """The stored object with those parts of `new` that a write to the target may change. `new` may be modified."""
    if target.subresource in _STATUSES:
        return prepare_status_update(new, old, resource=target.resource)
    if (part := _part(target)) is not None:
        return prepare_part_update(new, old, part)
    prepare_update(new, old, resource=target.resource)
    target.resource.definition.carry_over(new, old)
    return new


def _validated(target: Target, new: Document, old: Document, *, admitted: bool, applied: bool) -> list[Cause]:
    """Complete the next state, which admission has changed if `admitted`, and return its validation errors."""
    resource = target.resource
    if admitted:
        apply_defaults(resource, new)
    if not target.subresource or _part(target) is not None:
        bump_generation(new, old, resource)
    if applied:
        # Defaults and admission may have restored all that a server-side apply changed.
        keep_times(old, new)
    if target.subresource in _STATUSES:
        return validate_status(resource, new, old)
    return validate(resource, new, old, _part(target))


def _may_create(target: Target, document: Document) -> bool:
    """Whether a PUT may create its object. A client that names a uid or version means an object that it has read."""
    metadata = document.get("metadata") or {}
    conditional = metadata.get("uid") or requested_version(metadata)
    return target.resource.definition.create_on_update and not target.subresource and not conditional


def _complete(resource: Resource, document: Document, live: Document) -> None:
    """Fill in what the server keeps or defaults, whatever was sent."""
    resource.definition.carry_over(document, live)
    apply_defaults(resource, document)


async def _view(resource: Resource, old: Document) -> Document:
    """The stored object in the version of a patch."""
    if resource.conversion is None or resource.defined_by:
        return old
    return await conversion.outgoing(resource, copy_json(old))


def _part(target: Target) -> Part | None:
    """The part of an object that a request is about, when its subresource is one."""
    subresource = target.resource.subresource(target.subresource) if target.subresource else None
    return subresource.part if subresource is not None else None


def check_preconditions(target: Target, given: Mapping[str, Any], actual: Mapping[str, Any]) -> None:
    """Check the uid and resourceVersion that the client sent against the stored object.

    Raises:
        StatusError: 409, naming what is not as expected.
    """
    uid, version = given.get("uid"), requested_version(given)
    if uid and uid != actual.get("uid"):
        raise _uid_conflict(target, str(uid), str(actual.get("uid")))
    if version and version != actual.get("resourceVersion"):
        raise errors.modified(target.resource.plural, target.resource.group, target.name)


def _uid_conflict(target: Target, expected: str, actual: str) -> errors.StatusError:
    message = f"Precondition failed: UID in precondition: {expected}, UID in object meta: {actual}"
    return errors.conflict(target.resource.plural, target.resource.group, target.name, message)
