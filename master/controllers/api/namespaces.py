"""Finalizes deleted namespaces. Deletes everything in them; writes their status and finalizers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import msgspec

from kybern.api import errors, resources, wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import conditions
from kybern.api.resources import Registry, Resource
from kybern.api.types import Condition, Namespace, Object, decode
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.fenced import LeadershipLostError
from kybern.client.interface import Propagation
from kybern.clock import seconds_until
from kybern.key import Key
from master.controllers.api import deleted_namespaces
from master.controllers.util import batches, served_resources

FINALIZER = "kubernetes"
# Seconds until a namespace that still has something in it is looked at again.
RECHECK_INTERVAL = 1.0
# Each round lists every kind, so the interval of a stuck namespace grows to this fraction of its wait, up to a limit.
_SLOWDOWN = 30
_MAX_INTERVAL = 15.0
# The failures that a condition names.
_MAX_FAILURES = 10

# Deletes what extension servers store in a namespace; returns what remains and what failed.
Sweep = Callable[[str], Awaitable[tuple[Mapping[Resource, Sequence[Object]], Sequence[StatusError]]]]


@dataclass(frozen=True, slots=True)
class Remaining:
    """What a namespace still has: objects by resource, and finalizers that hold some of them."""

    objects: Mapping[Resource, int]
    finalizers: Mapping[str, int]
    refused: Sequence[StatusError] = ()


def status_conditions(left: Remaining) -> list[tuple[str, str, str, str]]:
    """Type, status, reason and message for each condition of a terminating namespace."""
    objects = ", ".join(sorted(f"{r.plural}.{r.group} has {n} resource instances" for r, n in left.objects.items()))
    finalizers = ", ".join(f"{f} in {n} resource instances" for f, n in sorted(left.finalizers.items()))
    failures = "; ".join(str(e) for e in left.refused[:_MAX_FAILURES])
    return [
        ("NamespaceDeletionDiscoveryFailure", "False", "ResourcesDiscovered", "All resources successfully discovered"),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            "False",
            "ParsedGroupVersions",
            "All legacy kube types successfully parsed",
        ),
        (
            "NamespaceDeletionContentFailure",
            *(
                ("True", "ContentDeletionFailed", f"Failed to delete all resources: {failures}")
                if failures
                else ("False", "ContentDeleted", "All content successfully deleted, may be waiting on finalization")
            ),
        ),
        (
            "NamespaceContentRemaining",
            *(
                ("True", "SomeResourcesRemain", f"Some resources are remaining: {objects}")
                if objects
                else ("False", "ContentRemoved", "All content successfully removed")
            ),
        ),
        (
            "NamespaceFinalizersRemaining",
            *(
                (
                    "True",
                    "SomeFinalizersRemain",
                    f"Some content in the namespace has finalizers remaining: {finalizers}",
                )
                if finalizers
                else ("False", "ContentHasNoFinalizers", "All content-preserving finalizers finished")
            ),
        ),
    ]


def _needs_contents(pod: Object) -> bool:
    """Whether the other objects wait for a pod. They do not for one that has ended and that only its Job holds.

    A Job keeps a failed pod until it has a replacement, which a terminating namespace refuses.
    """
    has_ended = pod.deleting and not pod.metadata.deletion_grace_period_seconds
    return not has_ended or set(pod.metadata.finalizers) != {wellknown.FINALIZER_JOB_TRACKING}


class NamespaceController(Controller):
    """One key is one Namespace; `contents` are the resources that may be in it."""

    name = "namespace-controller"

    def __init__(
        self, context: ControllerContext, contents: Iterable[Resource] = resources.BUILT_IN, sweep: Sweep | None = None
    ) -> None:
        super().__init__(context)
        self._sweep = sweep
        self._contents = tuple(r for r in Registry(contents).stored() if r.namespaced and "delete" in r.verbs)
        self._definitions = self.read(kinds.CUSTOM_RESOURCE_DEFINITIONS)
        self._namespaces = self.watch(kinds.NAMESPACES)

    async def reconcile(self, key: Key) -> float | None:
        """Delete a terminating namespace's contents; remove our finalizer once it is empty."""
        namespace = self._namespaces.get(key)
        if namespace is None or not namespace.deleting or FINALIZER not in namespace.spec.finalizers:
            return None
        if not await self._still_exists(namespace):
            return None
        if self.context.settings.current.volume_backup.destination:
            await deleted_namespaces.note(self.client, namespace.name)
        left = await self._empty(namespace.name)
        if not left.objects and not left.refused:
            if namespace.metadata.finalizers or len(namespace.spec.finalizers) > 1:
                # It stays for others, so the conditions must not go on saying that something is left.
                await self._update_status(namespace, left, self.clock.now())
            await self._finalize(namespace)
            return None
        await self._update_status(namespace, left, self.clock.now())
        waited = -seconds_until(namespace.metadata.deletion_timestamp or self.clock.now(), self.clock)
        return min(max(RECHECK_INTERVAL, waited / _SLOWDOWN), _MAX_INTERVAL)

    async def _still_exists(self, namespace: Namespace) -> bool:
        """Check with a live read: the cache may miss that a new namespace has the name, whose contents must stay."""
        try:
            return decode(await self.client.get(resources.NAMESPACES, namespace.name), Object).uid == namespace.uid
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            return False

    async def _empty(self, name: str) -> Remaining:
        left: dict[Resource, Sequence[Object]] = {}
        refused: list[StatusError] = []
        custom = [
            r for d in list(self._definitions.all()) for r in served_resources.resources_of(d)[:1] if r.namespaced
        ]
        others = (r for r in self._contents if r != resources.PODS)
        for resource in (resources.PODS, *others, *custom):
            try:
                left[resource] = await self._empty_kind(resource, name, refused)
            except StatusError as error:
                refused.append(errors.unavailable(f"{resource} cannot be listed: {error}"))
            if resource == resources.PODS and (resource not in left or any(map(_needs_contents, left[resource]))):
                # Pods need their policies, Secrets and claims, and so may whoever holds a pod by a finalizer.
                break
        else:
            if self._sweep is not None:
                elsewhere, failures = await self._sweep(name)
                left.update(elsewhere)
                refused += failures
        finalizers = Counter(f for remaining in left.values() for o in remaining for f in o.metadata.finalizers)
        return Remaining({r: len(remaining) for r, remaining in left.items() if remaining}, finalizers, refused)

    async def _empty_kind(self, resource: Resource, namespace: str, refused: list[StatusError]) -> list[Object]:
        """Delete the objects of one kind; returns those that remain, and adds rejections to `refused`."""
        # Use a live read: a cache could miss objects created at the last moment.
        items = await self._list(resource, namespace)
        if all(item.deleting for item in items):
            return items
        refused += await batches.gather_bounded(self._delete(resource, item) for item in items if not item.deleting)
        return await self._list(resource, namespace)

    async def _list(self, resource: Resource, namespace: str) -> list[Object]:
        items = (await self.client.list(resource, namespace)).items
        return await self.decide(Key("", namespace), len(items), lambda: [decode(item, Object) for item in items])

    async def _delete(self, resource: Resource, victim: Object) -> None:
        try:
            await self.client.delete(
                resource, victim.name, victim.namespace, uid=victim.uid, propagation=Propagation.BACKGROUND
            )
        except StatusError as error:
            if isinstance(error, LeadershipLostError) or error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                raise

    async def _finalize(self, namespace: Namespace) -> None:
        try:
            document = msgspec.json.decode(await self.client.get(resources.NAMESPACES, namespace.name))
            if document["metadata"].get("uid") != namespace.uid:
                return
            left = [f for f in document["spec"].get("finalizers") or () if f != FINALIZER]
            document["spec"]["finalizers"] = left
            await self.client.update(resources.NAMESPACES, namespace.name, document, subresource="finalize")
        except StatusError as error:
            if isinstance(error, LeadershipLostError) or error.reason != Reason.NOT_FOUND:
                raise

    async def _update_status(self, namespace: Namespace, left: Remaining, now: datetime) -> None:
        # The view has no conditions: the document is read and the list is written whole.
        document = msgspec.json.decode(await self.client.get(resources.NAMESPACES, namespace.name))
        before = tuple(msgspec.convert(c, Condition) for c in (document.get("status") or {}).get("conditions") or ())
        after = before
        for kind, status, reason, message in status_conditions(left):
            old = conditions.find(after, kind)
            if old is None or (old.status, old.message) != (status, message):
                after = conditions.with_condition(after, Condition(kind, status, reason, message), now)
        if after == before:
            return
        patch: dict[str, Any] = {
            "metadata": {"uid": namespace.uid, "resourceVersion": document["metadata"]["resourceVersion"]},
            "status": {"conditions": [conditions.to_document(c) for c in after]},
        }
        await self.client.patch(resources.NAMESPACES, namespace.name, patch, subresource="status")
