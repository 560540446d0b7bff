"""Deletes objects, at once or step by step."""

from __future__ import annotations

import asyncio
from collections.abc import Container, Sequence
from dataclasses import replace

from kybern.api import errors, offload
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.batch import JOBS
from kybern.document import Document
from master.admission.attributes import AdmissionRequest, Operation
from master.apiserver.registry import deletion
from master.apiserver.registry.context import ServerContext
from master.apiserver.writes.commit import Committer, NextState
from master.interface import Deleted, DeleteOptions, Target, User
from master.storage.cache.selection import Selection

_POLICIES = ("", "Background", "Foreground", "Orphan")
# Deletions of a collection that run at once.
_DELETE_COLLECTION_WORKERS = 16
_ORPHANS = (
    "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or "
    "set propagationPolicy=Orphan to suppress this warning"
)


class Deleter:
    """Deletes single objects and collections."""

    def __init__(self, context: ServerContext, committer: Committer) -> None:
        self._context = context
        self._committer = committer

    async def delete(self, user: User, target: Target, options: DeleteOptions, *, consulted: bool = False) -> Deleted:
        """Begin, hurry or finish the deletion of an object; `consulted` as in an `AdmissionRequest`."""
        check_options(options)
        if not options.propagation and target.resource == JOBS:
            options.write.warnings.append(_ORPHANS)

        async def transform(old: Document) -> NextState:
            _check_preconditions(target, options, old["metadata"])
            # In here, so that webhooks decide about the very state that is deleted.
            request = AdmissionRequest(
                user, Operation.DELETE, target.resource, target.namespace, target.name, old=old,
                dry_run=options.write.dry_run, warnings=options.write.warnings, requested=target.requested,
                options=options, consulted=consulted,
            )  # fmt: skip
            await self._context.admission.admit(request)
            await self._context.admission.validate(request)
            step = deletion.begin(
                target.resource,
                old,
                grace=options.grace_seconds,
                propagation=options.propagation,
                now=self._context.clock.now(),
            )
            return NextState(step.document, remove=step.gone)

        committed = await self._committer.change(target, transform, options.write)
        return Deleted(committed.document, committed.removed)

    async def delete_all(
        self,
        user: User,
        target: Target,
        selection: Selection,
        options: DeleteOptions,
        only: Container[tuple[str, str]] | None = None,
    ) -> Sequence[Deleted]:
        """Delete every object of a selection, as the cache has it now; `only` narrows it by namespace and name."""
        check_options(options)
        entries = await selection.among(list(self._context.cacher.of(target.resource).candidates(selection)))
        if only is not None:
            entries = [entry for entry in entries if (entry.namespace, entry.name) in only]
        outcomes: list[Deleted | Exception | None] = [None] * len(entries)
        remaining = enumerate(entries)

        async def work() -> None:
            for index, entry in remaining:
                # A dry run never waits for the store.
                await offload.next_item()
                object_target = replace(target, namespace=entry.namespace, name=entry.name)
                try:
                    outcomes[index] = await self.delete(user, object_target, options)
                except Exception as error:
                    if not isinstance(error, StatusError) or error.reason != Reason.NOT_FOUND:
                        outcomes[index] = error

        async with asyncio.TaskGroup() as workers:
            for _ in range(min(_DELETE_COLLECTION_WORKERS, len(entries))):
                workers.create_task(work())
        for outcome in outcomes:
            if isinstance(outcome, Exception):
                raise outcome
        return [o for o in outcomes if isinstance(o, Deleted)]


def check_options(options: DeleteOptions) -> None:
    """Refuse options that nobody knows.

    Raises:
        StatusError: 400, naming the option.
    """
    if options.propagation not in _POLICIES:
        raise errors.bad_request(
            f'DeleteOptions.propagationPolicy: Unsupported value: "{options.propagation}": supported values: '
            '"Background", "Foreground", "Orphan"'
        )


def _check_preconditions(target: Target, options: DeleteOptions, metadata: Document) -> None:
    resource = target.resource
    uid, version = metadata.get("uid"), metadata.get("resourceVersion")
    if options.uid and options.uid != uid:
        text = (
            f"the UID in the precondition ({options.uid}) does not match the UID in record ({uid}). "
            "The object might have been deleted and then recreated"
        )
        raise errors.conflict(resource.kind, resource.group, target.name, text)
    if options.resource_version and options.resource_version != version:
        text = (
            f"the ResourceVersion in the precondition ({options.resource_version}) does not match the ResourceVersion "
            f"in record ({version}). The object might have been modified"
        )
        raise errors.conflict(resource.kind, resource.group, target.name, text)
