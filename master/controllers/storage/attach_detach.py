"""Decides which CSI volumes to attach to which nodes. Writes VolumeAttachments and Nodes' volumesAttached.

The driver's attacher does the work and reports it. A volume is detached once no pod on the node uses it and the
node has unmounted it: a pod that has finished or was deleted by force may not be torn down yet.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import claim_key, is_reserved_for, unique_name
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.storage import CSI_DRIVERS, VOLUME_ATTACHMENTS
from kybern.api.types import Node, Pod, decode
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.key import Key
from master.controllers.nodes.taints import OUT_OF_SERVICE
from master.controllers.util import indices
from master.controllers.util.volumes import Item, claims_of

# Seconds between checks of a volume attached elsewhere, and until an unobserved creation is forgotten.
_RETRY = 5.0
_CACHE_LAG = 300.0
# Seconds after which a volume is detached from a node that is not ready, although it has not unmounted it.
FORCE_DETACH = 360.0
_BY_NODE = "attaching-node"
_MAX_NAMED_PODS = 10


def attachment(volume: Item, node: str) -> dict[str, Any]:
    """The VolumeAttachment of a volume to a node; nodes look for it by its name. Pure."""
    csi = volume.spec["csi"]
    spec = {"attacher": csi["driver"], "nodeName": node, "source": {"persistentVolumeName": volume.name}}
    return {"metadata": {"name": _name(csi["volumeHandle"], csi["driver"], node)}, "spec": spec}


def may_detach(name: str, node: Node, waited: float) -> bool:
    """Whether an attachment that no pod has needed for `waited` seconds can go. Pure."""
    if any(taint.key == OUT_OF_SERVICE for taint in node.spec.taints) or (not node.ready and waited >= FORCE_DETACH):
        return True
    volumes = (
        volume_name.removeprefix("kubernetes.io/csi/").partition("^") for volume_name in node.status.volumes_in_use
    )
    return all(_name(handle, driver, node.name) != name for driver, _, handle in volumes)


def _volume_of(attached: Item) -> str:
    return str((attached.spec.get("source") or {}).get("persistentVolumeName") or "")


def _name(handle: str, driver: str, node: str) -> str:
    return "csi-" + hashlib.sha256(f"{handle}{driver}{node}".encode()).hexdigest()


class AttachDetachController(Controller):
    """Reconciles one node per key."""

    name = "attachdetach-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._pods = self.watch(kinds.PODS, _node_of, facts=lambda p: (p.uid, p.spec.node_name, p.finished))
        indices.by_claim(self._pods)
        self._pods.index(_BY_NODE, lambda pod: (key.name for key in _node_of(pod)))
        self._claims = self.watch(Kind(PERSISTENT_VOLUME_CLAIMS, Item), lambda claim: self._nodes_of(str(claim.key)))
        self._volumes = self.watch(Kind(PERSISTENT_VOLUMES, Item), lambda volume: self._nodes_of(claim_key(volume)))
        self._drivers = self.watch(Kind(CSI_DRIVERS, Item), lambda _: self._all())
        self._nodes = self.watch(
            kinds.NODES, facts=lambda n: (n.uid, n.status.volumes_in_use, n.status.volumes_attached)
        )
        # By node and uid, since when no pod needs an attachment.
        self._unwanted_since: dict[str, dict[str, float]] = {}
        # By node, what its pods were last told: attachment's uid, pod's uid, message.
        self._told: dict[str, set[tuple[str, str, str]]] = {}
        # By name, what was created and is not in the cache yet: node, and when.
        self._created: dict[str, tuple[str, float]] = {}
        self._attachments = self.watch(Kind(VOLUME_ATTACHMENTS, Item), self._of_attachment)
        self._attachments.index(_BY_NODE, lambda attached: (attached.spec.get("nodeName", ""),))

    def _of_attachment(self, attached: Item) -> Iterable[Key]:
        self._created.pop(attached.name, None)
        return [Key("", attached.spec.get("nodeName", ""))]

    def _nodes_of(self, claim: str) -> Iterable[Key]:
        return {Key("", pod.spec.node_name) for pod in indices.with_claim(self._pods, claim) if pod.spec.node_name}

    def _all(self) -> Iterable[Key]:
        return {Key("", pod.spec.node_name) for pod in self._pods.all() if pod.spec.node_name}

    async def reconcile(self, key: Key) -> float | None:
        """Attach the volumes that the node's pods need, and detach the rest."""
        desired: dict[str, Item] = {}
        users: defaultdict[str, list[Pod]] = defaultdict(list)
        for pod, volume in self._desired_volumes(key.name):
            name = attachment(volume, key.name)["metadata"]["name"]
            desired[name] = volume
            users[name].append(pod)
        present = {a.name: a for a in self._attachments.indexed(_BY_NODE, key.name)}
        waits = False
        for name in sorted(desired.keys() - present.keys()):
            volume = desired[name]
            if self._attached_elsewhere(volume, key.name):
                text = f'Multi-Attach error for volume "{volume.name}": {self._holders(volume, key.name)}'
                for pod in users[name]:
                    self.events.record(pod, "FailedAttachVolume", text, type="Warning")
                waits = True
                continue
            self._created[name] = (key.name, self.context.clock.monotonic())
            try:
                await self.client.create(VOLUME_ATTACHMENTS, attachment(volume, key.name))
            except StatusError as error:
                if error.reason != Reason.ALREADY_EXISTS:
                    raise
        unwanted = [
            a for name, a in present.items() if name not in desired and name.startswith("csi-") and not a.deleting
        ]
        done = await self._detach(key, unwanted)
        self._tell(key.name, present.values(), users)
        await self._report(key, present.values())
        return _RETRY if not done or waits else None

    def _holders(self, volume: Item, node: str) -> str:
        """Why a volume is attached elsewhere. The pods of its claim are in the namespace of those that wait."""
        pods = indices.with_claim(self._pods, claim_key(volume))
        names = sorted(pod.name for pod in pods if pod.spec.node_name not in ("", node) and not pod.finished)
        if names:
            return f"Volume is already used by pod(s) {', '.join(names[:_MAX_NAMED_PODS])}"
        return "it is still attached to another node"

    def _tell(self, node: str, attachments: Iterable[Item], users: Mapping[str, list[Pod]]) -> None:
        """Give the pods that wait for a volume the attacher's answer, each answer once."""
        before, told = self._told.pop(node, set()), set()
        for item in attachments:
            error = (item.status.get("attachError") or {}).get("message")
            if item.deleting or not (item.status.get("attached") or error):
                continue
            if item.status.get("attached"):
                reason, kind, outcome = "SuccessfulAttachVolume", "Normal", f'succeeded for volume "{_volume_of(item)}"'
            else:
                reason, kind, outcome = (
                    "FailedAttachVolume",
                    "Warning",
                    f'failed for volume "{_volume_of(item)}" : {error}',
                )
            for pod in users.get(item.name, ()):
                told.add(entry := (item.uid, pod.uid, outcome))
                if entry not in before and pod.status.phase not in ("Running", "Unknown"):
                    self.events.record(pod, reason, f"AttachVolume.Attach {outcome}", type=kind)
        if told:
            self._told[node] = told

    async def _report(self, key: Key, attachments: Collection[Item]) -> None:
        """Write the Node's status.volumesAttached, which tools that remove machines wait to be empty."""
        volumes = (self._volumes.get(Key("", _volume_of(a))) for a in attachments if a.status.get("attached"))
        sources = [volume.spec["csi"] for volume in volumes if volume is not None and "csi" in volume.spec]
        names = sorted({unique_name(source["driver"], source["volumeHandle"]) for source in sources})
        node = self._nodes.get(key)
        if node is not None and [volume.name for volume in node.status.volumes_attached] != names:
            patch = {"status": {"volumesAttached": [{"name": name, "devicePath": ""} for name in names] or None}}
            await self.client.patch(resources.NODES, node.name, patch, subresource="status")

    async def _detach(self, key: Key, unwanted: list[Item]) -> bool:
        """Detach those that the node has let go of; returns whether that is all of them."""
        now, before = self.context.clock.monotonic(), self._unwanted_since.pop(key.name, {})
        if not unwanted:
            return True
        since = self._unwanted_since[key.name] = {item.uid: before.get(item.uid, now) for item in unwanted}
        node = self._nodes.get(key)
        if node is not None and any(may_detach(item.name, node, now - since[item.uid]) for item in unwanted):
            # The cache may not show yet that the node has begun to mount one.
            node = decode(await self.client.get(resources.NODES, key.name), Node)
        done = True
        for item in unwanted:
            if node is None or may_detach(item.name, node, now - since[item.uid]):
                await self.client.delete(VOLUME_ATTACHMENTS, item.name, uid=item.uid)
            else:
                done = False
        return done

    def _attached_elsewhere(self, volume: Item, node: str) -> bool:
        """Whether a single-node volume is attached elsewhere: two kernels would corrupt its file system."""
        if {"ReadWriteMany", "ReadOnlyMany"} & set(volume.spec.get("accessModes") or ()):
            return False
        now = self.context.clock.monotonic()
        self._created = {name: created for name, created in self._created.items() if now - created[1] < _CACHE_LAG}
        held = {a.name: a.spec.get("nodeName", "") for a in self._attachments.all()}
        held |= {name: created[0] for name, created in self._created.items()}
        # By the name, which follows from the driver's handle: two PersistentVolumes may stand for one disk.
        return any(attachment(volume, other)["metadata"]["name"] in held for other in set(held.values()) - {node})

    def _desired_volumes(self, node: str) -> Iterator[tuple[Pod, Item]]:
        for pod in self._pods.indexed(_BY_NODE, node):
            if pod.finished:
                continue
            for key in claims_of(pod):
                claim = self._claims.get(key)
                volume = self._volumes.get(Key("", claim.spec.get("volumeName") or "")) if claim is not None else None
                # Anybody can name a volume in a claim; only its own claim gets it attached.
                if claim is None or volume is None or not is_reserved_for(volume, claim):
                    continue
                if "csi" in volume.spec and self._attaches(volume.spec["csi"]["driver"]):
                    yield pod, volume

    def _attaches(self, driver: str) -> bool:
        settings = self._drivers.get(Key("", driver))
        return settings is None or settings.spec.get("attachRequired", True) is not False


def _node_of(pod: Pod) -> Iterable[Key]:
    return [Key("", pod.spec.node_name)] if pod.spec.node_name and any(claims_of(pod)) else []
