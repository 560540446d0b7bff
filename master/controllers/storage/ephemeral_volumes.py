"""Creates PersistentVolumeClaims for generic ephemeral volumes, owned by their pod."""

from __future__ import annotations

from typing import Any

import msgspec

from kybern.api.errors import StatusError
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.resources import PODS
from kybern.api.types import Object, Pod
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.client.kinds import Kind
from kybern.key import Key

_CLAIM = "ephemeral-claim"


def claims_of(document: dict[str, Any], owner: dict[str, Any]) -> list[dict[str, Any]]:
    """The claims that a pod's ephemeral volumes stand for."""
    result = []
    for volume in (document.get("spec") or {}).get("volumes") or ():
        template = (volume.get("ephemeral") or {}).get("volumeClaimTemplate")
        if template:
            meta = template.get("metadata") or {}
            name = f"{document['metadata']['name']}-{volume['name']}"
            kept = {k: meta[k] for k in ("labels", "annotations") if meta.get(k)}
            result.append({"metadata": {"name": name, **kept, "ownerReferences": [owner]}, "spec": template["spec"]})
    return result


class EphemeralVolumeController(Controller):
    """Reconciles one pod per key."""

    name = "ephemeral-volume-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._pods = self.watch(kinds.PODS, _keys, facts=lambda p: (p.uid, p.deleting))
        self._pods.index(_CLAIM, _claim_keys)
        # An earlier pod of the same name may have left its claim, which is about to be collected.
        self._claims = self.watch(Kind(PERSISTENT_VOLUME_CLAIMS, Object), self._users, facts=lambda c: c.uid)

    async def reconcile(self, key: Key) -> float | None:
        """Create the missing claims."""
        pod = self._pods.get(key)
        if pod is None or pod.deleting or pod.finished:
            return None
        # The view has no templates.
        document = msgspec.json.decode(await self.client.get(PODS, pod.name, pod.namespace))
        for claim in claims_of(document, pod.owner_reference()):
            name = claim["metadata"]["name"]
            present = self._claims.get(Key(pod.namespace, name))
            if present is None:
                await self._create(pod, claim)
            elif present.controller is None or present.controller.uid != pod.uid:
                self.events.record(pod, "FailedBinding", f"Claim {name} was not created for this pod", type=WARNING)
        return None

    async def _create(self, pod: Pod, claim: dict[str, Any]) -> None:
        try:
            await self.client.create(PERSISTENT_VOLUME_CLAIMS, claim, pod.namespace)
        except StatusError as error:
            self.events.record(
                pod, "FailedBinding", f"Error creating an ephemeral volume's claim: {error}", type=WARNING
            )
            raise

    def _users(self, claim: Object) -> list[Key]:
        return [pod.key for pod in self._pods.indexed(_CLAIM, str(claim.key))]


def _claim_keys(pod: Pod) -> list[str]:
    return [f"{pod.key}-{v.name}" for v in pod.spec.volumes if v.ephemeral is not None]


def _keys(pod: Pod) -> list[Key]:
    return [pod.key] if any(v.ephemeral is not None for v in pod.spec.volumes) else []
