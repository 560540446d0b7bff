"""Keeps deleted claims, volumes and VolumeAttributesClasses while they are in use.

Writes their finalizers, and the condition `Unused` of claims.
"""

from __future__ import annotations

from collections.abc import Iterable

from kybern.api import wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import conditions
from kybern.api.helpers.volume_binding import attributes_classes
from kybern.api.kinds.core.volumes import CLAIM_PROTECTION, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.storage import VOLUME_ATTRIBUTES_CLASSES
from kybern.api.resources import PODS, Resource
from kybern.api.types import Object, Pod, decode
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.clock import rfc3339
from kybern.key import Key
from master.controllers.util import indices
from master.controllers.util.volumes import Item, claims_of

CLAIM_FINALIZER = CLAIM_PROTECTION
VOLUME_FINALIZER = wellknown.FINALIZER_PV_PROTECTION
_UNUSED = {"type": "Unused", "status": "True", "reason": "NoPodsUsingPVC"}
_IN_USE = {"type": "Unused", "status": "False", "reason": "PodUsingPVC"}


def uses(pod: Pod, claim: Object) -> bool:
    """Whether a pod uses a claim. Unscheduled pods cannot get a deleted claim, and finished ones need none."""
    if not pod.spec.node_name or pod.finished or claim.key not in claims_of(pod):
        return False
    if any(v.persistent_volume_claim and v.persistent_volume_claim.claim_name == claim.name for v in pod.spec.volumes):
        return True
    # It is an ephemeral volume's. A pod that is deleted in the foreground waits for that claim to go.
    return claim.controller is not None and claim.controller.uid == pod.uid and not _is_shut_down(pod)


def _is_shut_down(pod: Pod) -> bool:
    return pod.deleting and pod.metadata.deletion_grace_period_seconds == 0


class _Protection(Controller):
    finalizer: str

    async def _keep(self, resource: Resource, item: Object, *, used: bool) -> None:
        """Keep the finalizer on an object until it is deleted and unused."""
        finalizers = item.metadata.finalizers
        has_finalizer, needed = self.finalizer in finalizers, used or not item.deleting
        # Finalizers cannot be added to a terminating object.
        if has_finalizer == needed or (item.deleting and not has_finalizer):
            return
        desired = [*finalizers, self.finalizer] if not has_finalizer else [f for f in finalizers if f != self.finalizer]
        # Others write finalizers too: their changes must not be lost.
        metadata = {"uid": item.uid, "resourceVersion": item.metadata.resource_version, "finalizers": desired}
        try:
            await self.client.patch(resource, item.name, {"metadata": metadata}, item.namespace)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise


class ClaimProtectionController(_Protection):
    """Reconciles one claim per key."""

    name = "pvc-protection-controller"
    finalizer = CLAIM_FINALIZER

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._claims = self.watch(Kind(PERSISTENT_VOLUME_CLAIMS, Item))
        self._pods = self.watch(
            kinds.PODS, _claims, facts=lambda p: (p.uid, p.spec.node_name, p.finished, _is_shut_down(p))
        )
        indices.by_claim(self._pods)

    async def reconcile(self, key: Key) -> float | None:
        """Finalize a deleted claim once no pod uses it."""
        claim = self._claims.get(key)
        if claim is None:
            return None
        pods = indices.with_claim(self._pods, key)
        used = claim.deleting and (any(uses(pod, claim) for pod in pods) or await self._used(claim))
        await self._keep(PERSISTENT_VOLUME_CLAIMS, claim, used=used)
        # A write of the finalizer brings the claim here again, with its new version.
        if not claim.deleting and self.finalizer in claim.metadata.finalizers:
            await self._note_use(claim, used=any(not pod.finished for pod in pods))
        return None

    async def _note_use(self, claim: Item, *, used: bool) -> None:
        before, condition = claim.status.get("conditions") or (), _IN_USE if used else _UNUSED
        if any(condition.items() <= one.items() for one in before):
            return
        status = {"conditions": conditions.with_document(before, condition, rfc3339(self.clock.now()))}
        patch = {"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status}
        try:
            await self.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, patch, claim.namespace, subresource="status")
        except StatusError as error:
            # The change that has come first brings the claim here again.
            if error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                raise

    async def _used(self, claim: Object) -> bool:
        """Check with a live read: the cache may be missing a new pod."""
        listing = await self.client.list(PODS, claim.namespace)
        return any(uses(decode(item, Pod), claim) for item in listing.items)


class VolumeProtectionController(_Protection):
    """Reconciles one volume per key."""

    name = "pv-protection-controller"
    finalizer = VOLUME_FINALIZER

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._volumes = self.watch(Kind(PERSISTENT_VOLUMES, Item))

    async def reconcile(self, key: Key) -> float | None:
        """Finalize a deleted volume once it is unbound."""
        volume = self._volumes.get(key)
        if volume is not None:
            await self._keep(PERSISTENT_VOLUMES, volume, used=volume.status.get("phase") == "Bound")
        return None


class AttributesClassProtectionController(_Protection):
    """Reconciles one VolumeAttributesClass per key."""

    name = "volumeattributesclass-protection-controller"
    finalizer = wellknown.FINALIZER_VAC_PROTECTION

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._classes = self.watch(Kind(VOLUME_ATTRIBUTES_CLASSES, Item))
        self._users = [
            self.watch(Kind(resource, Item), _attributes_classes, facts=_attributes_classes)
            for resource in (PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES)
        ]

    async def reconcile(self, key: Key) -> float | None:
        """Finalize a deleted class once no claim or volume names it."""
        item = self._classes.get(key)
        if item is not None:
            used = item.deleting and any(key in _attributes_classes(u) for users in self._users for u in users.all())
            await self._keep(VOLUME_ATTRIBUTES_CLASSES, item, used=used)
        return None


def _attributes_classes(item: Item) -> set[Key]:
    return {Key("", name) for name in attributes_classes(item.spec, item.status)}


def _claims(pod: Pod) -> Iterable[Key]:
    return list(claims_of(pod))
