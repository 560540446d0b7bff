"""Binds claims to volumes and provisions node-local directories. Writes PersistentVolumes and claims.

With delayed binding the scheduler chooses: it sets a volume's claim, or annotates the claim with a node. Other
provisioners handle their own classes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from kybern.api import quantity, selectors
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core import NODES
from kybern.api.kinds.core_volumes import (
    LOCAL_FINALIZER,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PROVISIONED_BY,
    PROVISIONER,
)
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.names import FILE_NAME_LENGTH
from kybern.api.types import Node, Object
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.key import Key

Document = dict[str, Any]

SELECTED_NODE = "volume.kubernetes.io/selected-node"
_STORAGE_PROVISIONER = "volume.kubernetes.io/storage-provisioner"
_COMPLETED, _BY_CONTROLLER = "pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"
_HOSTNAME = "kubernetes.io/hostname"


class Item(Object):
    """A claim, a volume or a class; the parts stay JSON."""

    spec: dict[str, Any] = {}
    status: dict[str, Any] = {}
    provisioner: str = ""
    volume_binding_mode: str = "Immediate"
    reclaim_policy: str = "Delete"
    parameters: dict[str, str] = {}
    mount_options: tuple[str, ...] = ()


def size(amounts: Mapping[str, Any] | None) -> int:
    """Bytes of storage in a map of amounts."""
    return quantity.whole((amounts or {}).get("storage"))


def fits(volume: Item, claim: Item) -> bool:
    """Whether an unbound volume satisfies a claim or is reserved for it."""
    spec, wanted = volume.spec, claim.spec
    owner = spec.get("claimRef")
    if owner:
        return _is_of(owner, claim)
    selector = selectors.from_label_selector(wanted.get("selector"))
    return (
        not volume.deleting
        and (spec.get("storageClassName") or "") == (wanted.get("storageClassName") or "")
        and (spec.get("volumeMode") or "Filesystem") == (wanted.get("volumeMode") or "Filesystem")
        and set(wanted.get("accessModes") or ()) <= set(spec.get("accessModes") or ())
        and size(spec.get("capacity")) >= size((wanted.get("resources") or {}).get("requests"))
        and (selector is None or selector.matches(volume.metadata.labels))
    )


def _is_of(owner: Mapping[str, Any], claim: Item) -> bool:
    same = (owner.get("namespace"), owner.get("name")) == (claim.namespace, claim.name)
    return same and owner.get("uid") in (None, "", claim.uid)


def choose(claim: Item, volumes: Iterable[Item], *, waits: bool) -> Item | None:
    """The volume for a claim: one that names it, else the smallest that fits, unless the claim waits for its pod."""
    fitting = sorted((v for v in volumes if fits(v, claim)), key=lambda v: (size(v.spec.get("capacity")), v.name))
    kept = next((v for v in fitting if v.spec.get("claimRef")), None)
    return kept if kept is not None or waits else next(iter(fitting), None)


def unsupported(claim: Item) -> str:
    """Why a new directory cannot satisfy a claim; empty if it can."""
    if claim.spec.get("volumeMode") == "Block":
        return "provides directories, so spec.volumeMode must be Filesystem"
    if claim.spec.get("dataSource") or claim.spec.get("dataSourceRef"):
        return "provides empty directories and cannot copy from spec.dataSource"
    return ""


def new_volume(claim: Item, kind: Item, node: Node, root: str) -> Document:
    """A volume in a directory of a node, which makes the directory when the volume is first used."""
    name = f"pvc-{claim.uid}"
    folder = f"{name}_{claim.namespace}_{claim.name}"[:FILE_NAME_LENGTH]
    host = node.metadata.labels.get(_HOSTNAME, node.name)
    expression = {"key": _HOSTNAME, "operator": "In", "values": [host]}
    spec: Document = {
        "accessModes": claim.spec.get("accessModes") or ["ReadWriteOnce"],
        "capacity": {"storage": ((claim.spec.get("resources") or {}).get("requests") or {}).get("storage", "0")},
        "claimRef": reference(claim),
        "hostPath": {"path": f"{root.rstrip('/')}/{folder}", "type": "DirectoryOrCreate"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}},
        "persistentVolumeReclaimPolicy": kind.reclaim_policy,
        "storageClassName": kind.name,
        "volumeMode": claim.spec.get("volumeMode") or "Filesystem",
    }
    metadata = {"name": name, "annotations": {PROVISIONED_BY: PROVISIONER}, "finalizers": [LOCAL_FINALIZER]}
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}


def reference(claim: Item) -> Document:
    """A volume's reference to its claim."""
    return {
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.namespace, "name": claim.name,
        "uid": claim.uid,
    }  # fmt: skip


def phase(volume: Item, claim: Item | None) -> str:
    """The state of a volume, by the claim that it names."""
    owner = volume.spec.get("claimRef")
    if not owner or not owner.get("uid"):
        return "Available"
    return "Bound" if claim is not None and claim.uid == owner["uid"] else "Released"


class VolumeController(Controller):
    """One key is one claim, or one volume: these have no namespace."""

    name = "persistentvolume-binder"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._claims = self.watch(Kind(PERSISTENT_VOLUME_CLAIMS, Item), self._of_claim)
        self._volumes = self.watch(Kind(PERSISTENT_VOLUMES, Item), self._of_volume)
        self._classes = self.watch(Kind(STORAGE_CLASSES, Item), lambda _: self._unbound())
        self._nodes = self.read(kinds.NODES)

    def _of_claim(self, claim: Item) -> Iterable[Key]:
        name = claim.spec.get("volumeName")
        return [claim.key, *([Key("", name)] if name else [])]

    def _of_volume(self, volume: Item) -> Iterable[Key]:
        owner = volume.spec.get("claimRef")
        if owner:
            return [volume.key, Key(owner.get("namespace", ""), owner.get("name", ""))]
        return [volume.key, *self._unbound()]

    def _unbound(self) -> Sequence[Key]:
        return [c.key for c in self._claims.all() if not c.spec.get("volumeName")]

    async def reconcile(self, key: Key) -> float | None:
        """Bind or provision a claim; update a volume's phase, and reclaim it once released."""
        if not key.namespace:
            volume = self._volumes.get(key)
            if volume is not None:
                await self._look_after(volume)
            return None
        claim = self._claims.get(key)
        if claim is None or claim.deleting:
            return None
        if claim.spec.get("volumeName"):
            await self._finish(claim)
            return None
        kind = self._classes.get(Key("", claim.spec.get("storageClassName") or ""))
        waits = kind is not None and kind.volume_binding_mode == "WaitForFirstConsumer"
        chosen = choose(claim, self._volumes.all(), waits=waits)
        if chosen is not None:
            await self._bind(claim, chosen)
        elif kind is not None:
            await self._provision(claim, kind, waits=waits)
        elif claim.spec.get("storageClassName"):
            text = f'storageclass.storage.k8s.io "{claim.spec["storageClassName"]}" not found'
            self.events.record(claim, "ProvisioningFailed", text, type="Warning")
        else:
            text = "no persistent volumes available for this claim and no storage class is set"
            self.events.record(claim, "FailedBinding", text)
        return None

    async def _bind(self, claim: Item, volume: Item) -> None:
        """Write the volume first, so that only one of two competing claims gets it."""
        if (volume.spec.get("claimRef") or {}).get("uid") != claim.uid:
            meta = {
                "uid": volume.uid,
                "resourceVersion": volume.metadata.resource_version,
                "annotations": {_BY_CONTROLLER: "yes"},
            }
            patch = {"metadata": meta, "spec": {"claimRef": reference(claim)}}
            await self.client.patch(PERSISTENT_VOLUMES, volume.name, patch)
        meta = {"uid": claim.uid, "annotations": {_COMPLETED: "yes", _BY_CONTROLLER: "yes"}}
        patch = {"metadata": meta, "spec": {"volumeName": volume.name}}
        await self.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, patch, claim.namespace)

    async def _finish(self, claim: Item) -> None:
        """Mark a claim Bound with its volume's properties, or Lost."""
        volume = self._volumes.get(Key("", claim.spec["volumeName"]))
        before = claim.status
        if volume is None:
            status: Document = {"phase": "Lost"} if before.get("phase") == "Bound" else {"phase": "Pending"}
        elif not _is_of(volume.spec.get("claimRef") or reference(claim), claim):
            text = f'volume "{volume.name}" already bound to a different claim.'
            self.events.record(claim, "FailedBinding", text, type="Warning")
            return
        else:
            if not (volume.spec.get("claimRef") or {}).get("uid"):
                await self._bind(claim, volume)
            status = {
                "phase": "Bound",
                "accessModes": volume.spec.get("accessModes"),
                "capacity": volume.spec.get("capacity"),
            }
            if before.get("capacity") and "csi" in volume.spec:
                # When such a volume grows, its resizer or its node says when the space can be used.
                del status["capacity"]
            await self._grow(claim, volume)
        if any(before.get(k) != v for k, v in status.items()):
            patch = {"metadata": {"uid": claim.uid}, "status": status}
            await self.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, patch, claim.namespace, subresource="status")

    async def _grow(self, claim: Item, volume: Item) -> None:
        """A directory has no size of its own, so it has whatever its claim is allowed to ask for."""
        wanted = (claim.spec.get("resources") or {}).get("requests") or {}
        ours = volume.metadata.annotations.get(PROVISIONED_BY) == PROVISIONER
        if ours and size(wanted) > size(volume.spec.get("capacity")):
            patch = {"metadata": {"uid": volume.uid}, "spec": {"capacity": {"storage": wanted["storage"]}}}
            await self.client.patch(PERSISTENT_VOLUMES, volume.name, patch)

    async def _provision(self, claim: Item, kind: Item, *, waits: bool) -> None:
        annotations = claim.metadata.annotations
        if kind.provisioner != PROVISIONER:
            if annotations.get(_STORAGE_PROVISIONER) != kind.provisioner and (
                not waits or annotations.get(SELECTED_NODE)
            ):
                patch = {"metadata": {"uid": claim.uid, "annotations": {_STORAGE_PROVISIONER: kind.provisioner}}}
                await self.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, patch, claim.namespace)
            text = f"Waiting for a volume to be created either by the external provisioner '{kind.provisioner}'"
            self.events.record(claim, "ExternalProvisioning", f"{text} or manually by the system administrator")
            return
        if problem := unsupported(claim):
            self.events.record(claim, "ProvisioningFailed", f'storage class "{kind.name}" {problem}', type="Warning")
            return
        selected = annotations.get(SELECTED_NODE)
        if waits and not selected:
            text = "waiting for first consumer to be created before binding"
            self.events.record(claim, "WaitForFirstConsumer", text)
            return
        node = self._nodes.get(Key("", selected)) if selected else self._any_node()
        if node is None:
            self.events.record(claim, "ProvisioningFailed", "no node is ready for a volume", type="Warning")
            return
        root = kind.parameters.get("path") or self.context.cluster.volumes_dir
        document = new_volume(claim, kind, node, root)
        try:
            await self.client.create(PERSISTENT_VOLUMES, document)
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise
        else:
            text = f"Successfully provisioned volume {document['metadata']['name']}"
            self.events.record(claim, "ProvisioningSucceeded", text)

    def _any_node(self) -> Node | None:
        ready = [n for n in self._nodes.all() if n.ready and not n.spec.unschedulable]
        return min(ready, key=lambda n: n.name, default=None)

    async def _look_after(self, volume: Item) -> None:
        owner = volume.spec.get("claimRef") or {}
        claim = self._claims.get(Key(owner.get("namespace", ""), owner.get("name", ""))) if owner else None
        now = phase(volume, claim)
        if now == "Released" and await self._still_there(owner):
            return
        if volume.status.get("phase") != now:
            patch = {"metadata": {"uid": volume.uid}, "status": {"phase": now}}
            await self.client.patch(PERSISTENT_VOLUMES, volume.name, patch, subresource="status")
        if volume.metadata.annotations.get(PROVISIONED_BY) != PROVISIONER:
            return
        finalizers = volume.metadata.finalizers
        if volume.deleting:
            if LOCAL_FINALIZER in finalizers and await self._node_is_gone(volume):
                await self._set_finalizers(volume, [f for f in finalizers if f != LOCAL_FINALIZER])
        elif now == "Released" and volume.spec.get("persistentVolumeReclaimPolicy") == "Delete":
            if LOCAL_FINALIZER not in finalizers:
                # It was made before nodes removed directories.
                await self._set_finalizers(volume, [*finalizers, LOCAL_FINALIZER])
            await self.client.delete(PERSISTENT_VOLUMES, volume.name, uid=volume.uid)

    async def _set_finalizers(self, volume: Item, finalizers: list[str]) -> None:
        version = volume.metadata.resource_version
        patch = {"metadata": {"uid": volume.uid, "resourceVersion": version, "finalizers": finalizers}}
        await self.client.patch(PERSISTENT_VOLUMES, volume.name, patch)

    async def _node_is_gone(self, volume: Item) -> bool:
        """Whether the node that would remove the volume's directory is gone."""
        document = {"metadata": {"annotations": volume.metadata.annotations}, "spec": volume.spec}
        host = PERSISTENT_VOLUMES.definition.fields["spec.nodeName"](document)
        if any(node.metadata.labels.get(_HOSTNAME, node.name) == host for node in self._nodes.all()):
            return False
        try:
            await self.client.get(NODES, host)
        except StatusError as error:
            return error.reason == Reason.NOT_FOUND
        return False

    async def _still_there(self, owner: Mapping[str, Any]) -> bool:
        """Check with a live read: a stale cache must never cause data loss."""
        try:
            found = await self.client.get(PERSISTENT_VOLUME_CLAIMS, owner["name"], owner["namespace"])
        except StatusError as error:
            if error.reason == Reason.NOT_FOUND:
                return False
            raise
        return self._claims.kind.read(found).uid == owner.get("uid")
