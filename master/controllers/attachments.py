"""Decides which CSI volumes to attach to which nodes. Writes VolumeAttachments, but not their status.

The driver's attacher does the work and reports it. A volume is detached once no pod on the node uses it. It has been
unmounted by then, since Pod objects are removed last.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from typing import Any

from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core_volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.storage import CSI_DRIVERS, VOLUME_ATTACHMENTS
from kybern.api.types import Pod
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.key import Key
from master.controllers.volumes import Item

# Seconds between checks of a volume attached elsewhere, and until an unobserved creation is forgotten.
_RETRY, _CACHE_LAG = 5.0, 300.0


def attachment(volume: Item, node: str) -> dict[str, Any]:
    """The VolumeAttachment of a volume to a node; nodes look for it by its name. Pure."""
    csi = volume.spec["csi"]
    digest = hashlib.sha256(f"{csi['volumeHandle']}{csi['driver']}{node}".encode()).hexdigest()
    spec = {"attacher": csi["driver"], "nodeName": node, "source": {"persistentVolumeName": volume.name}}
    return {"metadata": {"name": f"csi-{digest}"}, "spec": spec}


def claims_of(pod: Pod) -> Iterator[Key]:
    """The claims that a pod has."""
    for volume in pod.spec.volumes:
        if volume.persistent_volume_claim is not None:
            yield Key(pod.namespace, volume.persistent_volume_claim.claim_name)
        elif volume.ephemeral is not None:
            yield Key(pod.namespace, f"{pod.name}-{volume.name}")


class AttachmentController(Controller):
    """Reconciles one node per key."""

    name = "attachdetach-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._pods = self.watch(kinds.PODS, _node_of, facts=lambda p: (p.uid, p.spec.node_name, p.finished))
        self._claims = self.watch(Kind(PERSISTENT_VOLUME_CLAIMS, Item), self._of_claim)
        self._volumes = self.read(Kind(PERSISTENT_VOLUMES, Item))
        self._drivers = self.watch(Kind(CSI_DRIVERS, Item), lambda _: self._all())
        self._attachments = self.watch(Kind(VOLUME_ATTACHMENTS, Item), self._of_attachment)
        # By name, what was created and is not in the cache yet: volume, node, and when.
        self._created: dict[str, tuple[str, str, float]] = {}

    def _of_attachment(self, attached: Item) -> Iterable[Key]:
        self._created.pop(attached.name, None)
        return [Key("", attached.spec.get("nodeName", ""))]

    def _of_claim(self, claim: Item) -> Iterable[Key]:
        return [Key("", p.spec.node_name) for p in self._pods.all() if p.spec.node_name and claim.key in claims_of(p)]

    def _all(self) -> Iterable[Key]:
        return {Key("", pod.spec.node_name) for pod in self._pods.all() if pod.spec.node_name}

    async def reconcile(self, key: Key) -> float | None:
        """Attach the volumes that the node's pods need, and detach the rest."""
        wanted = {attachment(v, key.name)["metadata"]["name"]: (pod, v) for pod, v in self._wanted(key.name)}
        present = {a.name: a for a in self._attachments.all() if a.spec.get("nodeName") == key.name}
        waits = False
        for name in sorted(wanted.keys() - present.keys()):
            pod, volume = wanted[name]
            if self._held_elsewhere(volume, key.name):
                text = f'Multi-Attach error for volume "{volume.name}": it is still attached to another node'
                self.events.record(pod, "FailedAttachVolume", text, type="Warning")
                waits = True
                continue
            self._created[name] = (volume.name, key.name, self.context.clock.monotonic())
            try:
                await self.client.create(VOLUME_ATTACHMENTS, attachment(volume, key.name))
            except StatusError as error:
                if error.reason != Reason.ALREADY_EXISTS:
                    raise
        for name in present.keys() - wanted.keys():
            if name.startswith("csi-") and not present[name].deleting:
                await self.client.delete(VOLUME_ATTACHMENTS, name, uid=present[name].uid)
        return _RETRY if waits else None

    def _held_elsewhere(self, volume: Item, node: str) -> bool:
        """Whether a single-node volume is attached elsewhere: two kernels would corrupt its file system."""
        if {"ReadWriteMany", "ReadOnlyMany"} & set(volume.spec.get("accessModes") or ()):
            return False
        now = self.context.clock.monotonic()
        self._created = {name: made for name, made in self._created.items() if now - made[2] < _CACHE_LAG}
        specs = (a.spec for a in self._attachments.all())
        held = [((s.get("source") or {}).get("persistentVolumeName"), s.get("nodeName")) for s in specs]
        return any(each[0] == volume.name and each[1] != node for each in (*held, *self._created.values()))

    def _wanted(self, node: str) -> Iterator[tuple[Pod, Item]]:
        for pod in self._pods.all():
            if pod.spec.node_name != node or pod.finished:
                continue
            for key in claims_of(pod):
                claim = self._claims.get(key)
                volume = self._volumes.get(Key("", claim.spec.get("volumeName") or "")) if claim is not None else None
                if volume is not None and "csi" in volume.spec and self._attaches(volume.spec["csi"]["driver"]):
                    yield pod, volume

    def _attaches(self, driver: str) -> bool:
        settings = self._drivers.get(Key("", driver))
        return settings is None or settings.spec.get("attachRequired", True) is not False


def _node_of(pod: Pod) -> Iterable[Key]:
    return [Key("", pod.spec.node_name)] if pod.spec.node_name and any(claims_of(pod)) else []
