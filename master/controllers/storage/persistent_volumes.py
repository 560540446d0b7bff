"""Binds claims to volumes and provisions node-local directories. Writes PersistentVolumes and claims.

With delayed binding the scheduler chooses: it sets a volume's claim, or annotates the claim with a node. Other
provisioners handle their own classes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import PurePosixPath
from typing import Any

from kybern.api import wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import default_classes, volume_binding
from kybern.api.helpers.volume_binding import BIND_COMPLETED, BOUND_BY_CONTROLLER, reference, size
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.kinds.core.objects import NODES
from kybern.api.kinds.core.volumes import (
    LOCAL_FINALIZER,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PROVISIONED_BY,
    PROVISIONER,
    SELECTED_NODE,
    VOLUME_HOLD,
    VOLUME_NODE,
)
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.records import replication
from kybern.api.records.backups.namespace_uids import NAMESPACE_UID
from kybern.api.records.record_json import encode
from kybern.api.records.routes.volume_trash import EPHEMERAL_CLAIM, UNSIZED
from kybern.api.syntax.names import FILE_NAME_LENGTH
from kybern.api.types import Node, Object, Pod
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.clock import rfc3339
from kybern.document import Document
from kybern.key import Key
from master.controllers.storage.replicated import volumes as replicated
from master.controllers.util.volumes import Item, allows, claims_of

__all__ = ["SELECTED_NODE", "Item", "PersistentVolumeController", "find_best_match"]


# Older provisioners read only the second.
_STORAGE_PROVISIONER = "volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"
_NO_PROVISIONER = "kubernetes.io/no-provisioner"
# Indexes of volumes, and of claims. What names no claim, node or volume is under "".
_BY_CLAIM = "claim"
_BY_NAMESPACE = "claim-namespace"
_BY_NODE = "node"
_BY_VOLUME = "volume"
# The index of pods without a node, by the keys of their claims.
_UNSCHEDULED = "unscheduled-by-claim"
_MAX_NAMED_PODS = 10
# Stands for every unbound claim, so that many changes wake them once. No volume can have this name.
_ALL_UNBOUND = Key("", "/unbound")
# Seconds until a volume whose directory another volume names is looked at again.
_SHARED_RETRY = 60.0
BUILT_IN = frozenset({PROVISIONER, replication.PROVISIONER})
# In a patch, it makes room for a new source.
NO_SOURCE: Mapping[str, None] = {"hostPath": None, "local": None}


def find_best_match(claim: Item, volumes: Iterable[Item], *, waits: bool) -> Item | None:
    """The volume for a claim: one that names it, else the smallest with the fewest access modes, unless it waits."""
    fitting = volume_binding.candidates(claim, volumes)
    best = min(fitting, key=lambda volume: len(volume.spec.get("accessModes") or ()), default=None)
    return best if best is not None and (best.spec.get("claimRef") or not waits) else None


def node_of(volume: Item) -> str:
    """The node that has a provisioned volume's directory; empty for other volumes."""
    document = {"metadata": {"annotations": volume.metadata.annotations}, "spec": volume.spec}
    return PERSISTENT_VOLUMES.definition.fields["spec.nodeName"](document)


def unsupported(claim: Item, kind: Item, nodes: Iterable[Node]) -> str:
    """Why a new directory of a built-in class cannot satisfy a claim; empty if it can."""
    if claim.spec.get("volumeMode") == "Block":
        return "provides directories, so spec.volumeMode must be Filesystem"
    if claim.spec.get("dataSource") or claim.spec.get("dataSourceRef"):
        return "provides empty directories and cannot copy from spec.dataSource"
    if any((claim.spec.get("selector") or {}).values()):
        return "provides new directories, which no spec.selector matches"
    if kind.provisioner == replication.PROVISIONER:
        return replicated.unsupported(claim, kind, nodes)
    return ""


def node_affinity_of(node: Node) -> tuple[Document, bool]:
    """The affinity of a directory on a node, and whether the volume needs the annotation with the node's name."""
    host = node.metadata.labels.get(wellknown.LABEL_HOSTNAME, node.name)
    term = {"matchExpressions": [{"key": wellknown.LABEL_HOSTNAME, "operator": "In", "values": [host]}]}
    if host != node.name:
        # Such a label need not be unique.
        term["matchFields"] = [{"key": "metadata.name", "operator": "In", "values": [node.name]}]
    return {"required": {"nodeSelectorTerms": [term]}}, host != node.name


def volume_name(claim: Object) -> str:
    """The name of the volume that is provisioned for a claim."""
    return f"pvc-{claim.uid}"


def new_volume(claim: Item, kind: Item, node: Node, root: str) -> Document:
    """A volume in a directory of a node, which makes the directory when the volume is first used."""
    name = volume_name(claim)
    folder = f"{name}_{claim.namespace}_{claim.name}"[:FILE_NAME_LENGTH]
    affinity, named = node_affinity_of(node)
    annotations = {PROVISIONED_BY: PROVISIONER}
    if claim.controller is not None and claim.controller.kind == "Pod":
        annotations[EPHEMERAL_CLAIM] = claim.uid
    if kind.provisioner == replication.PROVISIONER:
        record = replicated.new_record(name, claim, kind, node.name, root)
        annotations[replication.RECORD], root, affinity = encode(record), str(record.mount_point), replicated.ANYWHERE
    elif named:
        annotations[VOLUME_NODE] = node.name
    spec: Document = {
        "accessModes": claim.spec.get("accessModes") or ["ReadWriteOnce"],
        "capacity": {"storage": ((claim.spec.get("resources") or {}).get("requests") or {}).get("storage", "0")},
        "claimRef": reference(claim),
        # Backup tools would skip a `hostPath`.
        "local": {"path": f"{root.rstrip('/')}/{folder}"},
        "nodeAffinity": affinity,
        "persistentVolumeReclaimPolicy": kind.reclaim_policy,
        "storageClassName": kind.name,
        "volumeMode": claim.spec.get("volumeMode") or "Filesystem",
    }
    if attributes := claim.spec.get("volumeAttributesClassName"):
        spec["volumeAttributesClassName"] = attributes
    metadata = {"name": name, "annotations": annotations, "finalizers": [LOCAL_FINALIZER]}
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}


def phase(volume: Item, claim: Item | None) -> str:
    """The state of a volume, by the claim that it names."""
    owner = volume.spec.get("claimRef")
    if not owner or not owner.get("uid"):
        return "Available"
    return "Bound" if claim is not None and claim.uid == owner["uid"] else "Released"


def _refusal(claim: Item, volume: Item | None, *, was_bound: bool) -> tuple[str, str] | None:
    """The reason and message of a warning, if a claim cannot have the volume that it names."""
    if volume is None:
        return ("ClaimLost", f'its volume "{claim.spec["volumeName"]}" does not exist') if was_bound else None
    if not volume.spec.get("claimRef"):
        problem = "" if was_bound else volume_binding.mismatch(volume, claim)
        return ("VolumeMismatch", f'Cannot bind to requested volume "{volume.name}": {problem}') if problem else None
    if volume_binding.is_reserved_for(volume, claim):
        # As in Kubernetes, a volume and a claim that name each other are bound unchecked.
        return None
    reason = "ClaimMisbound" if was_bound else "FailedBinding"
    return reason, f'volume "{volume.name}" already bound to a different claim.'


def _not_reclaimed(volume: Item) -> tuple[str, str] | None:
    """The reason and message of a warning, if nothing is going to carry out a released volume's reclaim policy."""
    policy = volume.spec.get("persistentVolumeReclaimPolicy")
    if policy == "Recycle":
        return "VolumeFailedRecycle", "its reclaim policy is Recycle, which is not supported: empty the volume by hand"
    if policy != "Delete" or "csi" in volume.spec or PROVISIONED_BY in volume.metadata.annotations:
        return None
    return "VolumeFailedDelete", "its reclaim policy is Delete, but no provisioner has made it: delete it by hand"


def _is_unsized(claim: Item, quotas: Iterable[Item]) -> bool:
    """Docker's volumes have no size, so the default of a Compose volume binds it only under a quota."""
    storage = ((claim.spec.get("resources") or {}).get("requests") or {}).get("storage")
    if wellknown.LABEL_COMPOSE_PROJECT not in claim.metadata.labels or storage != wellknown.COMPOSE_VOLUME_SIZE:
        return False
    return not any(key.endswith("requests.storage") for quota in quotas for key in quota.spec.get("hard") or ())


def _awaited_claims(pod: Pod) -> list[str]:
    return [] if pod.spec.node_name or pod.finished else [str(key) for key in claims_of(pod)]


class PersistentVolumeController(Controller):
    """One key is one claim, or one volume: these have no namespace."""

    name = "persistentvolume-binder"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        # The handlers use the indexes from their first call on.
        self._claims = context.informers.of(Kind(PERSISTENT_VOLUME_CLAIMS, Item))
        self._volumes = context.informers.of(Kind(PERSISTENT_VOLUMES, Item))
        self._volumes.index(_BY_CLAIM, lambda volume: (volume_binding.claim_key(volume),))
        self._volumes.index(_BY_NODE, lambda volume: (node_of(volume),))
        self._volumes.index(_BY_NAMESPACE, lambda volume: (volume_binding.claim_key(volume).partition("/")[0],))
        self._claims.index(_BY_VOLUME, lambda claim: (claim.spec.get("volumeName") or "",))
        self._pods = self.read(kinds.PODS)
        self._pods.index(_UNSCHEDULED, _awaited_claims)
        self.watch(self._claims.kind, self._of_claim)
        self.watch(self._volumes.kind, self._of_volume)
        self._namespaces = self.watch(kinds.NAMESPACES, self._of_namespace, facts=lambda namespace: namespace.uid)
        self._quotas = self.watch(Kind(RESOURCE_QUOTAS, Item), self._of_quota, facts=lambda quota: quota.spec)
        self._classes = self.watch(Kind(STORAGE_CLASSES, Item), lambda _: [_ALL_UNBOUND])
        self._nodes = self.watch(
            kinds.NODES,
            self._of_node,
            facts=lambda n: (n.uid, n.ready, n.spec.unschedulable, n.metadata.labels),
        )

    def _of_claim(self, claim: Item) -> Iterable[Key]:
        return [claim.key, *(volume.key for volume in self._reserved_for(claim))]

    def _of_volume(self, volume: Item) -> Iterable[Key]:
        keys = [volume.key, *(claim.key for claim in self._claims.indexed(_BY_VOLUME, volume.name))]
        owner = volume.spec.get("claimRef")
        return [*keys, Key(owner.get("namespace", ""), owner.get("name", "")) if owner else _ALL_UNBOUND]

    def _of_quota(self, quota: Item) -> Iterable[Key]:
        return [volume.key for volume in self._volumes.indexed(_BY_NAMESPACE, quota.namespace)]

    def _of_namespace(self, namespace: Object) -> Iterable[Key]:
        return [volume.key for volume in self._volumes.indexed(_BY_NAMESPACE, namespace.name)]

    def _of_node(self, node: Node) -> Iterable[Key]:
        names = {node.name, node.metadata.labels.get(wellknown.LABEL_HOSTNAME, node.name)}
        return [*(volume.key for name in names for volume in self._volumes.indexed(_BY_NODE, name)), _ALL_UNBOUND]

    def _reserved_for(self, claim: Item) -> Iterable[Item]:
        return self._volumes.indexed(_BY_CLAIM, f"{claim.namespace}/{claim.name}")

    async def reconcile(self, key: Key) -> float | None:
        """Bind or provision a claim; update a volume's phase, and reclaim it once released."""
        if key == _ALL_UNBOUND:
            for unbound in self._claims.indexed(_BY_VOLUME, ""):
                self.queue.add(unbound.key)
            return None
        if not key.namespace:
            volume = self._volumes.get(key)
            return await self._sync_volume(volume) if volume is not None else None
        claim = self._claims.get(key)
        if claim is None or claim.deleting:
            return None
        if claim.spec.get("volumeName"):
            await self._finish_binding(claim)
            return None
        if any(item.metadata.annotations.get(VOLUME_HOLD) for item in (claim, *self._reserved_for(claim))):
            # A restore brings its volume, and an empty one must not take that one's place.
            return None
        kind = self._classes.get(Key("", claim.spec.get("storageClassName") or ""))
        waits = kind is not None and kind.volume_binding_mode == "WaitForFirstConsumer"
        chosen = find_best_match(
            claim, [*self._reserved_for(claim), *self._volumes.indexed(_BY_CLAIM, "")], waits=waits
        )
        if chosen is not None:
            await self._bind(claim, chosen)
        elif kind is not None:
            await self._provision(claim, kind, waits=waits)
        elif claim.spec.get("storageClassName"):
            text = f'storageclass.storage.k8s.io "{claim.spec["storageClassName"]}" not found'
            self.events.record(claim, "ProvisioningFailed", text, type="Warning")
        elif claim.spec.get("storageClassName") is None and (default := self._default_class()):
            # An empty name asks for no class; a missing one for the default, whenever there is one.
            patch = {"metadata": {"uid": claim.uid}, "spec": {"storageClassName": default}}
            await self.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, patch, claim.namespace)
        else:
            text = "no persistent volumes available for this claim and no storage class is set"
            self.events.record(claim, "FailedBinding", text)
        return None

    def _default_class(self) -> str:
        default = default_classes.default_of(self._classes.all(), default_classes.STORAGE)
        return default.name if default is not None else ""

    async def _bind(self, claim: Item, volume: Item) -> None:
        """Write the volume first, so that only one of two competing claims gets it."""
        if (volume.spec.get("claimRef") or {}).get("uid") != claim.uid:
            meta: Document = {"uid": volume.uid, "resourceVersion": volume.metadata.resource_version}
            if not volume.spec.get("claimRef"):
                meta["annotations"] = {BOUND_BY_CONTROLLER: "yes"}
            patch = {"metadata": meta, "spec": {"claimRef": reference(claim)}}
            await self.client.patch(PERSISTENT_VOLUMES, volume.name, patch)
        if claim.spec.get("volumeName") and BIND_COMPLETED in claim.metadata.annotations:
            return
        annotations = {BIND_COMPLETED: "yes"} | ({} if claim.spec.get("volumeName") else {BOUND_BY_CONTROLLER: "yes"})
        patch = {"metadata": {"uid": claim.uid, "annotations": annotations}, "spec": {"volumeName": volume.name}}
        await self.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, patch, claim.namespace)

    async def _finish_binding(self, claim: Item) -> None:
        """Mark a claim that names a volume Bound, with the volume's properties; or Pending or Lost."""
        volume = self._volumes.get(Key("", claim.spec["volumeName"]))
        before = claim.status
        # By the status: users can write the annotation that Kubernetes goes by.
        was_bound = before.get("phase") in ("Bound", "Lost")
        refusal = _refusal(claim, volume, was_bound=was_bound)
        if refusal is not None:
            self.events.record(claim, *refusal, type="Warning")
        if volume is None or refusal is not None:
            status: Document = {"phase": "Lost" if was_bound else "Pending", "accessModes": None, "capacity": None}
        else:
            await self._bind(claim, volume)
            status = {
                "phase": "Bound",
                "accessModes": volume.spec.get("accessModes"),
                "capacity": volume.spec.get("capacity"),
            }
            if before.get("capacity") and "csi" in volume.spec:
                # When such a volume grows, its resizer or its node says when the space can be used.
                del status["capacity"]
            if not was_bound and (attributes := volume.spec.get("volumeAttributesClassName")):
                # Later changes of it are the resizer's to report.
                status["currentVolumeAttributesClassName"] = attributes
            await self._expand(claim, volume)
        if any(before.get(k) != v for k, v in status.items()):
            patch = {"metadata": {"uid": claim.uid}, "status": status}
            await self.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, patch, claim.namespace, subresource="status")

    async def _expand(self, claim: Item, volume: Item) -> None:
        """A directory has no size of its own, so it has whatever its claim is allowed to ask for."""
        if replication.of_volume(volume) is not None:
            return
        requested = (claim.spec.get("resources") or {}).get("requests") or {}
        provisioned_here = volume.metadata.annotations.get(PROVISIONED_BY) == PROVISIONER
        if provisioned_here and size(requested) > size(volume.spec.get("capacity")):
            patch = {"metadata": {"uid": volume.uid}, "spec": {"capacity": {"storage": requested["storage"]}}}
            await self.client.patch(PERSISTENT_VOLUMES, volume.name, patch)
        elif not provisioned_here and 0 < size(claim.status.get("capacity")) < size(requested):
            self.events.record(claim, "ExternalExpanding", "waiting for an external controller to expand this PVC")

    async def _hand_over(self, claim: Item, provisioner: str) -> None:
        """Ask an external provisioner for a volume."""
        if provisioner == _NO_PROVISIONER:
            text = f"no volume matches, and a class with the provisioner {provisioner} creates none"
            self.events.record(claim, "ProvisioningFailed", text, type="Warning")
            return
        asked = dict.fromkeys(_STORAGE_PROVISIONER, provisioner)
        if not asked.items() <= claim.metadata.annotations.items():
            patch = {"metadata": {"uid": claim.uid, "annotations": asked}}
            await self.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, patch, claim.namespace)
        text = f"Waiting for a volume to be created either by the external provisioner '{provisioner}'"
        self.events.record(claim, "ExternalProvisioning", f"{text} or manually by the system administrator")

    async def _provision(self, claim: Item, kind: Item, *, waits: bool) -> None:
        annotations = claim.metadata.annotations
        if kind.provisioner in BUILT_IN and (problem := unsupported(claim, kind, self._nodes.all())):
            self.events.record(claim, "ProvisioningFailed", f'storage class "{kind.name}" {problem}', type="Warning")
            return
        selected = annotations.get(SELECTED_NODE)
        if waits and not selected:
            if waiting := sorted(pod.name for pod in self._pods.indexed(_UNSCHEDULED, str(claim.key))):
                noun = "pods" if len(waiting) > 1 else "pod"
                text = f"waiting for {noun} {','.join(waiting[:_MAX_NAMED_PODS])} to be scheduled"
                self.events.record(claim, "WaitForPodScheduled", text)
            else:
                text = "waiting for first consumer to be created before binding"
                self.events.record(claim, "WaitForFirstConsumer", text)
            return
        if kind.provisioner not in BUILT_IN:
            await self._hand_over(claim, kind.provisioner)
            return
        node = self._nodes.get(Key("", selected)) if selected else self._any_node(kind)
        if selected and (not allows(kind, node) if node is not None else await self._is_absent(selected)):
            text = f'storage class "{kind.name}" cannot provision on the selected node {selected}'
            self.events.record(claim, "ProvisioningFailed", text, type="Warning")
            # Without the annotation, the scheduler chooses again.
            meta = {"resourceVersion": claim.metadata.resource_version, "annotations": {SELECTED_NODE: None}}
            await self.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, {"metadata": meta}, claim.namespace)
            return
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

    def _any_node(self, kind: Item) -> Node | None:
        ready = [n for n in self._nodes.all() if n.ready and not n.spec.unschedulable and allows(kind, n)]
        return min(
            ready, key=lambda n: (any(t.effect != "PreferNoSchedule" for t in n.spec.taints), n.name), default=None
        )

    async def _sync_volume(self, volume: Item) -> float | None:
        owner = volume.spec.get("claimRef") or {}
        claim = self._claims.get(Key(owner.get("namespace", ""), owner.get("name", ""))) if owner else None
        now = phase(volume, claim)
        if now == "Released" and await self._claim_exists(owner):
            return None
        deletes = volume.spec.get("persistentVolumeReclaimPolicy") == "Delete"
        if now == "Bound" and claim is not None and (claim.spec.get("volumeName") or volume.name) != volume.name:
            # It lost a race for the claim, and no pod has seen it.
            if PROVISIONED_BY not in volume.metadata.annotations or not deletes:
                await self._unbind(volume)
                return None
            now = "Released"
        message = None
        if now == "Released" and (failure := _not_reclaimed(volume)):
            now, message = "Failed", failure[1]
            self.events.record(volume, *failure, type="Warning")
        # Failed is also a provisioner's word for a released volume that it could not delete.
        if volume.status.get("phase") not in ((now, "Failed") if now == "Released" else (now,)):
            status = {"phase": now, "message": message, "lastPhaseTransitionTime": rfc3339(self.clock.now())}
            patch = {"metadata": {"uid": volume.uid}, "status": status}
            await self.client.patch(PERSISTENT_VOLUMES, volume.name, patch, subresource="status")
            # The change brings it back, with the version that the next write is conditional on.
            return None
        if volume.metadata.annotations.get(PROVISIONED_BY) != PROVISIONER:
            return None
        if now == "Bound" and claim and await self._note_for_trash(volume, claim):
            return None
        return await self._reclaim(volume, released=now == "Released" and deletes)

    async def _note_for_trash(self, volume: Item, claim: Item) -> bool:
        """Write on a bound volume what its node cannot read of the namespace. Returns whether that was new."""
        if (namespace := self._namespaces.get(Key("", claim.namespace))) is None:
            return False
        quotas = (quota for quota in self._quotas.all() if quota.namespace == claim.namespace)
        notes = {NAMESPACE_UID: namespace.uid, UNSIZED: "true" if _is_unsized(claim, quotas) else None}
        if all(volume.metadata.annotations.get(key) == value for key, value in notes.items()):
            return False
        # The cache may still have the claim of an earlier namespace of that name.
        if not await self._claim_exists(volume.spec["claimRef"]):
            return False
        meta = {"resourceVersion": volume.metadata.resource_version, "annotations": notes}
        await self.client.patch(PERSISTENT_VOLUMES, volume.name, {"metadata": meta})
        return True

    async def _unbind(self, volume: Item) -> None:
        """Take back what the controller or the scheduler wrote; a user's reservation stays."""
        meta: Document = {"uid": volume.uid, "resourceVersion": volume.metadata.resource_version}
        bound_by_controller = BOUND_BY_CONTROLLER in volume.metadata.annotations
        if bound_by_controller:
            meta["annotations"] = {BOUND_BY_CONTROLLER: None}
        patch = {"metadata": meta, "spec": {"claimRef": None if bound_by_controller else {"uid": None}}}
        await self.client.patch(PERSISTENT_VOLUMES, volume.name, patch)

    async def _reclaim(self, volume: Item, *, released: bool) -> float | None:
        """For a provisioned volume. `released`: its claim is gone and its policy is Delete."""
        finalizers, name = volume.metadata.finalizers, node_of(volume)
        by_label = VOLUME_NODE not in volume.metadata.annotations and replication.of_volume(volume) is None
        if by_label and name and self._nodes.get(Key("", name)) is None:
            labelled = [n.name for n in self._nodes.all() if n.metadata.labels.get(wellknown.LABEL_HOSTNAME) == name]
            if labelled:
                # Nodes find their volumes by their names, not by their hostname labels.
                meta = {"uid": volume.uid, "annotations": {VOLUME_NODE: min(labelled)}}
                await self.client.patch(PERSISTENT_VOLUMES, volume.name, {"metadata": meta})
                return None
        if volume.deleting:
            if LOCAL_FINALIZER in finalizers and self._nodes.get(Key("", name)) is None and await self._is_absent(name):
                await self._set_finalizers(volume, [f for f in finalizers if f != LOCAL_FINALIZER])
        elif released:
            if other := self._sharing(volume):
                text = f"the volume is kept while volume {other} names its directory"
                self.events.record(volume, "VolumeFailedDelete", text, type="Warning")
                return _SHARED_RETRY
            if LOCAL_FINALIZER not in finalizers:
                # Without the finalizer, the volume would go before its node has removed the directory.
                await self._set_finalizers(volume, [*finalizers, LOCAL_FINALIZER])
                return None
            # Conditional, because the policy may just have been changed to Retain.
            version = volume.metadata.resource_version
            await self.client.delete(PERSISTENT_VOLUMES, volume.name, uid=volume.uid, resource_version=version)
        return None

    def _sharing(self, volume: Item) -> str:
        """The name of a volume that somebody made for this one's directory or a part of it; empty if there is none."""
        path = PurePosixPath(volume_binding.host_path_of(volume) or "/")
        for other in self._volumes.indexed(_BY_NODE, ""):
            if other.uid != volume.uid and PurePosixPath(volume_binding.host_path_of(other)).is_relative_to(path):
                return other.name
        return ""

    async def _set_finalizers(self, volume: Item, finalizers: list[str]) -> None:
        version = volume.metadata.resource_version
        patch = {"metadata": {"uid": volume.uid, "resourceVersion": version, "finalizers": finalizers}}
        await self.client.patch(PERSISTENT_VOLUMES, volume.name, patch)

    async def _is_absent(self, node: str) -> bool:
        """Check with a live read that there is no such node."""
        try:
            if node:
                await self.client.get(NODES, node)
        except StatusError as error:
            if error.reason not in (Reason.NOT_FOUND, Reason.BAD_REQUEST):
                raise
            return True
        return not node

    async def _claim_exists(self, owner: Mapping[str, Any]) -> bool:
        """Check with a live read: a stale cache must never cause data loss."""
        try:
            document = await self.client.get(PERSISTENT_VOLUME_CLAIMS, owner["name"], owner["namespace"])
        except StatusError as error:
            if error.reason == Reason.NOT_FOUND:
                return False
            raise
        return self._claims.kind.read(document).uid == owner.get("uid")
