"""Gives replicated volumes their second copy, and moves their primary to where their pods can run.

Writes the records, labels, finalizer and capacity of PersistentVolumes. Deletes pods whose volume has left them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from kybern.api.helpers import volume_binding
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_HOLD
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.records import replication
from kybern.api.records.backups.volume_transfers import TRANSFER
from kybern.api.records.replication import FINALIZER, MAX_SIZE, RECORD, Fault, Move, Replication, Standing
from kybern.api.types import Node, Pod
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.client.kinds import Kind
from kybern.key import Key
from master.controllers.storage.replicated import planning
from master.controllers.storage.replicated.planning import Situation
from master.controllers.util import indices
from master.controllers.util.pod_removal import disrupt, remove_now
from master.controllers.util.volumes import Item, allows, claims_of

_REPLICATED = "replicated"
# Seconds until a node that cannot make the second copy of an empty volume is replaced.
_BLANK_TIMEOUT = 20.0
# The minimum age in seconds at which a stranded pod is deleted, because its replacement may be pinned to the same node.
_MIN_POD_AGE = 10.0


class ReplicatedVolumeController(Controller):
    """The controller that places the second copy of each DRBD volume, and requests failovers and handovers.

    Each queue key is a PersistentVolume. There is one worker, so that each volume sees the DRBD minor numbers and the
    peers that the other volumes have been given.
    """

    name = "replicated-volume-controller"
    workers = 1

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._volumes = self.watch(
            Kind(PERSISTENT_VOLUMES, Item), lambda v: [v.key] if RECORD in v.metadata.annotations else []
        )
        self._volumes.index(_REPLICATED, lambda volume: [""] if RECORD in volume.metadata.annotations else [])
        self._claims = self.watch(Kind(PERSISTENT_VOLUME_CLAIMS, Item), self._keys_for_claim)
        self._classes = self.read(Kind(STORAGE_CLASSES, Item))
        self._pods = self.watch(kinds.PODS, self._keys_for_pod)
        indices.by_claim(self._pods)
        self._nodes = self.watch(
            kinds.NODES,
            lambda _: [volume.key for volume in self._volumes.indexed(_REPLICATED, "")],
            facts=lambda n: (
                n.ready,
                n.spec.unschedulable,
                n.spec.taints,
                n.metadata.labels,
                n.status.declared_features,
            ),
        )
        # Whether a pod can move depends on all of its volumes.
        self.watch(self._volumes.kind, self._siblings)
        # For each volume with an unusable peer: the peer, and the time since which it has been unusable.
        self._unusable_peers: dict[Key, tuple[str, float]] = {}
        # For each volume, the peers that were replaced since both copies were last in sync, oldest first.
        self._tried: dict[Key, list[str]] = {}
        # For each volume, the nodes that have failed to hold a copy since it last had a peer that suits its pods.
        self._failed: dict[Key, set[str]] = {}
        self._reported_faults: dict[Key, dict[str, Fault]] = {}

    def _volume_of(self, claim: Item | None) -> Item | None:
        """Return the volume that is bound to a claim and refers back to it, or None."""
        volume = self._volumes.get(Key("", claim.spec.get("volumeName") or "")) if claim is not None else None
        return volume if claim and volume and volume_binding.is_reserved_for(volume, claim) else None

    def _keys_for_claim(self, claim: Item | None) -> list[Key]:
        """Return the queue key of a claim's volume, if the volume is replicated."""
        volume = self._volume_of(claim)
        return [volume.key] if volume is not None and RECORD in volume.metadata.annotations else []

    def _keys_for_pod(self, pod: Pod) -> Iterable[Key]:
        """Return the queue keys of a pod's replicated volumes."""
        return [key for claim in claims_of(pod) for key in self._keys_for_claim(self._claims.get(claim))]

    def _siblings(self, volume: Item) -> Iterable[Key]:
        """Return the keys of all replicated volumes that share a pod with this volume."""
        owner = volume.spec.get("claimRef") or {}
        pods = indices.with_claim(self._pods, Key(owner.get("namespace", ""), owner.get("name", "")))
        return {key for pod in pods for key in self._keys_for_pod(pod)}

    def _records(self) -> Iterator[Replication]:
        """Iterate over the replication records of all volumes."""
        return filter(
            None, (replication.record_of(v.metadata.annotations) for v in self._volumes.indexed(_REPLICATED, ""))
        )

    def _node(self, name: str) -> Node | None:
        """Return the cached Node of this name, or None."""
        return self._nodes.get(Key("", name))

    async def reconcile(self, key: Key) -> float | None:
        """Update a volume's replication record, and delete the pods that are stranded on a node without the primary."""
        volume = self._volumes.get(key)
        stored = replication.record_of(volume.metadata.annotations) if volume is not None else None
        if volume is None or stored is None:
            for table in (self._unusable_peers, self._tried, self._failed, self._reported_faults):
                table.pop(key, None)
            return None
        owner = volume.spec.get("claimRef") or {}
        claim_key = Key(owner.get("namespace", ""), owner.get("name", ""))
        claim, pods = self._claims.get(claim_key), []
        if (bound := self._volume_of(claim)) is not None and bound.uid == volume.uid:
            pods = [pod for pod in indices.with_claim(self._pods, claim_key) if not pod.finished]
        else:
            claim = None
        in_force = replication.of_volume(volume) is not None
        record, wait = replace(stored, retired=tuple(filter(self._node, stored.retired))), None
        if (volume.deleting and claim is None) or not (in_force or TRANSFER in volume.metadata.annotations):
            keep = in_force and volume.spec.get("persistentVolumeReclaimPolicy") != "Delete" and not record.blank
            nodes = tuple(filter(self._node, record.nodes if record.minor >= 0 else ()))
            record = replace(record, primary="", peer="", retired=nodes, keep_files=keep, disputed="")
        elif record.primary and not record.disputed:
            users = pods if in_force else []
            # The nodes are not swapped during a transfer, which has already chosen its target node.
            if TRANSFER not in volume.metadata.annotations and planning.starts_over(
                record, self._situation(record, users)
            ):
                record = record.swapped(Standing.STALE)
            record, wait = self._with_peer(key, self._with_size(record, claim), self._future_users(volume))
            # Without a primary that works, an older copy may be the best that is left.
            keep = not (record.whole or record.blank or self._has_sound_primary(record))
            move = planning.move_for(record, self._situation(record, users))
            if move is Move.HANDOVER and volume.metadata.annotations.get(VOLUME_HOLD):
                # A restore has stopped the pods, and works on the primary.
                move = Move.NONE
            record = replace(record, move=move, keep_files=keep, hindrance=self._hindrance(record, users))
            self._report_faults(key, record, claim)
        await self._store(volume, stored, record, claim)
        waits = [wait, *[await self._delete_if_stranded(record, pod) for pod in pods if in_force]]
        return min(filter(None, waits), default=None)

    def _with_size(self, record: Replication, claim: Item | None) -> Replication:
        """Return the record with its size adjusted to the storage that the claim requests."""
        wanted = volume_binding.requested(claim) if claim is not None and not record.blank else 0
        if claim is not None and wanted > MAX_SIZE:
            self.events.record(claim, "VolumeResizeFailed", "a replicated volume has less than 16Ti", type=WARNING)
            return record
        # While a node has no room the device has not grown, so the request can be taken back.
        ungrown = wanted and any(fault.no_room and not fault.of_copy for fault in record.faults.values())
        return replace(record, size=max(0 if ungrown else record.size, record.grown, replication.size_for(wanted)))

    def _has_sound_primary(self, record: Replication) -> bool:
        """Whether the primary's node is ready, and reports no failure of its copy."""
        primary = self._node(record.primary)
        return primary is not None and primary.ready and not planning.has_failed(record, record.primary)

    def _is_peer_unusable(self, record: Replication, peer: Node) -> bool:
        """Whether the peer is down or has failed, so that the timer for its replacement should run.

        Time without a primary does not count, because after a long power cut the peer may simply boot later.
        """
        primary = self._node(record.primary)
        if record.whole or primary is None or not primary.ready:
            return False
        if record.is_broken(record.primary):
            return record.blank and (not peer.ready or record.is_broken(record.peer))
        return not peer.ready or planning.has_failed(record, record.peer)

    def _better_peers(self, key: Key, record: Replication, pods: Sequence[Pod]) -> list[Node]:
        """Return the nodes to which the pods could fail over, if they cannot run on the peer although that works.

        The list is empty unless a new copy is worth the time with only one. It is not if writes would stop meanwhile,
        or if the pods would not fail over anyway.
        """
        peer = self._node(record.peer)
        if peer is None or not (record.whole or record.leaving == record.peer) or not self._has_sound_primary(record):
            return []
        if all(planning.suits(pod, peer) for pod in pods) or record.policy.min_copies > 1:
            return []
        claims = (claim for pod in pods for claim, replicated in self._volumes_of(pod) if replicated is None)
        if not all(planning.may_fail_over(record, pod) for pod in pods) or not all(map(self._is_shared, claims)):
            return []
        return [
            node
            for node in self._nodes.all()
            if node.name not in self._failed.get(key, ()) and all(planning.suits(pod, node) for pod in pods)
        ]

    def _choose_peer(self, key: Key, record: Replication, pods: Sequence[Pod], among: Iterable[Node]) -> str:
        """Return the best of these nodes for a new second copy, or an empty string if none can hold one."""
        kind, load = self._classes.get(Key("", record.storage_class)), Counter[str]()
        for other in self._records():
            load.update(dict.fromkeys(other.nodes, other.size))
        nodes = {node.name: node for node in self._nodes.all()}
        candidates = (node for node in among if kind is None or allows(kind, node))
        claims = {claim for pod in pods for claim in claims_of(pod)}
        others = (volume for volume in self._volumes.indexed(_REPLICATED, "") if self._claim_for(volume) in claims)
        siblings = filter(None, map(replication.of_volume, others))
        tried = [name for name in self._tried.get(key, ()) if name != record.peer]
        return planning.choose_peer(record, nodes, candidates, pods, siblings, load, tried)

    def _with_peer(self, key: Key, record: Replication, pods: Sequence[Pod]) -> tuple[Replication, float | None]:
        """Assign a DRBD minor number and a new peer to the record, where needed.

        Returns the record, and the seconds until an unusable peer may be replaced, or None if no such wait is running.
        """
        if record.minor < 0:
            record = replace(record, minor=planning.choose_minor(key.name, {r.minor for r in self._records()}))
        peer, now = self._node(record.peer), self.clock.monotonic()
        if record.whole:
            self._tried.pop(key, None)
            if peer is not None and pods and all(planning.suits(pod, peer) for pod in pods):
                self._failed.pop(key, None)
        better = self._better_peers(key, record, pods)
        successor = self._choose_peer(key, record, pods, better) if better else ""
        record = replace(record, leaving="")
        if peer is not None:
            if not (successor or self._is_peer_unusable(record, peer)):
                self._unusable_peers.pop(key, None)
                return record, None
            if self._unusable_peers.get(key, ("", 0.0))[0] != record.peer:
                self._unusable_peers[key] = record.peer, now
            patience = _BLANK_TIMEOUT if record.blank else record.policy.rebuild_after
            if (wait := self._unusable_peers[key][1] + patience - now) > 0:
                return record, wait
        # Unless it is stale, the old copy may have the only record of a write.
        if not (record.blank or (record.standing is Standing.STALE and self._has_sound_primary(record))):
            return replace(record, leaving=record.peer if successor else ""), None
        if not (chosen := successor or self._choose_peer(key, record, pods, self._nodes.all())):
            return record, None
        self._tried[key] = [*(name for name in self._tried.get(key, ()) if name != record.peer), record.peer]
        if planning.has_failed(record, record.peer):
            # Otherwise a volume would give up a current copy for that node again and again.
            self._failed.setdefault(key, set()).add(record.peer)
        retired = (*(node for node in record.retired if node != chosen), *([record.peer] if peer is not None else []))
        faults = {node: fault for node, fault in record.faults.items() if node in (record.primary, *retired)}
        # A retired node deletes only the copy that is named here.
        copies = {node: identity for node, identity in record.copies.items() if node in (record.primary, *retired)}
        new = replace(record, peer=chosen, standing=Standing.STALE, waiting=False)
        return replace(new, retired=retired, faults=faults, copies=copies), None

    def _claim_for(self, volume: Item) -> Key | None:
        """Return the key of the claim that a volume is reserved for, which may not be bound to it yet."""
        owner = volume.spec.get("claimRef") or {}
        claim = self._claims.get(Key(owner.get("namespace", ""), owner.get("name", "")))
        return claim.key if claim is not None and volume_binding.is_reserved_for(volume, claim) else None

    def _future_users(self, volume: Item) -> list[Pod]:
        """Return the pods that use a volume or wait for it. A new volume gets its peer before its claim is bound."""
        claim = self._claim_for(volume)
        return [pod for pod in indices.with_claim(self._pods, claim) if not pod.finished] if claim is not None else []

    def _volumes_of(self, pod: Pod) -> Iterator[tuple[Item | None, Replication | None]]:
        """Yield each claim of a pod with its replication record, which is None if the claim is not replicated."""
        for claim in map(self._claims.get, claims_of(pod)):
            volume = self._volume_of(claim)
            yield claim, replication.of_volume(volume) if volume is not None else None

    def _is_shared(self, claim: Item | None) -> bool:
        """Whether several nodes can use the volume of a claim that is not replicated."""
        volume = self._volume_of(claim)
        if claim is None or volume is None or volume_binding.host_path_of(volume):
            return False
        return not {"ReadWriteMany", "ReadOnlyMany"}.isdisjoint(claim.spec.get("accessModes") or ())

    def _placement_obstacle(self, pod: Pod, node: Node) -> str:
        """Return why a pod can never run on a node, or an empty string if nothing prevents that."""
        for key, (claim, record) in zip(claims_of(pod), self._volumes_of(pod), strict=True):
            if record is not None:
                if node.name not in (record.primary, record.peer):
                    return f"also has the claim {key.name}, which has no copy on node {node.name}"
            elif not self._is_shared(claim):
                return f"also has the claim {key.name}, which is not replicated"
        return "" if planning.suits(pod, node) else f"is kept from node {node.name} by its node affinity or a taint"

    def _can_run_on(self, pod: Pod, node: Node | None) -> bool:
        """Whether a pod could run on a node now: its rules allow the node, and all its volumes are current there."""
        if node is None or self._placement_obstacle(pod, node):
            return False
        return all(r is None or r.primary == node.name or r.whole or r.blank for _, r in self._volumes_of(pod))

    def _situation(self, record: Replication, pods: Sequence[Pod]) -> Situation:
        """Collect the nodes and pods that the planning functions need for one volume."""
        peer = self._node(record.peer)
        tied = {pod.uid for pod in pods if not self._can_run_on(pod, peer)}
        return Situation(self._node(record.primary), peer, pods, tied)

    def _hindrance(self, record: Replication, pods: Sequence[Pod]) -> str:
        """Return why a healthy volume could not fail over although one of its pods may, or an empty string."""
        users, peer = [pod for pod in pods if pod.spec.node_name == record.primary], self._node(record.peer)
        if peer is None or not record.whole or not any(planning.may_fail_over(record, pod) for pod in users):
            return ""
        for pod in sorted(users, key=lambda pod: pod.name):
            if not planning.may_fail_over(record, pod):
                why = "declines a failover" if pod.controller else "has no controller"
                return f"pod {pod.name} uses it too, and {why}"
            if tie := self._placement_obstacle(pod, peer):
                return f"pod {pod.name} {tie}"
        return ""

    def _report_faults(self, key: Key, record: Replication, claim: Item | None) -> None:
        """Record an event on the claim for each new fault of a copy.

        Without the event, a fault that a node repairs by itself would be over before anybody sees its finding.
        """
        told, self._reported_faults[key] = self._reported_faults.get(key, {}), record.faults
        for node, fault in record.faults.items():
            if claim is not None and told.get(node) != fault:
                self.events.record(claim, "ReplicaFault", f"Node {node} says: {fault.message}", type=WARNING)

    async def _store(self, volume: Item, stored: Replication, record: Replication, claim: Item | None) -> None:
        """Write a volume's changed record, labels, finalizer and capacity, and record events for the changes."""
        patch = replication.patch_for(volume, record)
        meta, finalizers = patch["metadata"], [f for f in volume.metadata.finalizers if f != FINALIZER]
        meta["labels"] = replication.label_changes(volume, record.nodes if record.minor >= 0 else ())
        if not record.nodes:
            # A replicated volume keeps its record while it is deleted, or it would be treated as a plain directory.
            meta["annotations"] = {} if replication.of_volume(volume) else {RECORD: None}
        elif FINALIZER in volume.metadata.finalizers or not volume.deleting:
            finalizers.append(FINALIZER)
        if set(finalizers) != set(volume.metadata.finalizers):
            meta["finalizers"] = finalizers
        requested = volume_binding.requested(claim) if claim is not None else 0
        if claim is not None and volume_binding.size(volume.spec.get("capacity")) < requested <= record.grown:
            patch["spec"] = {"capacity": {"storage": claim.spec["resources"]["requests"]["storage"]}}
        changed = record != stored if record.nodes else bool(meta["annotations"])
        if changed or meta["labels"] or "finalizers" in meta or "spec" in patch:
            await self.client.patch(PERSISTENT_VOLUMES, volume.name, patch)
        if claim is not None and record.peer != stored.peer and record.peer:
            self.events.record(claim, "ReplicaPlaced", f"The volume's second copy is made on node {record.peer}")
        if claim is not None and record.move is Move.TAKEOVER and stored.move is not Move.TAKEOVER:
            text = f"Node {record.peer} takes the volume over from node {record.primary}"
            self.events.record(claim, "VolumeFailover", text, type=WARNING)

    async def _delete_if_stranded(self, record: Replication, pod: Pod) -> float | None:
        """Delete a pod that is stranded on the wrong node. If it is too early for that, return the seconds to wait."""
        node = self._node(pod.spec.node_name)
        if not planning.is_stranded(record, pod, node):
            return None
        text = f"Its replicated volume is on node {record.primary}"
        abandoned, due = planning.is_lost(node), pod.metadata.deletion_timestamp
        if due is not None and not abandoned and record.is_broken(pod.spec.node_name):
            # A process that waits for a disk cannot be killed.
            if (wait := (due - self.clock.now()).total_seconds() + _MIN_POD_AGE) > 0:
                return wait
            abandoned = True
        if abandoned and planning.may_fail_over(record, pod):
            # The pod may still run, but it can no longer write to the volume.
            self.events.record(pod, "VolumeFailover", text, type=WARNING)
            await remove_now(self.client, self.clock, pod, "VolumeFailover", text)
        elif not pod.deleting:
            age = (self.clock.now() - (pod.metadata.creation_timestamp or self.clock.now())).total_seconds()
            if 0 <= age < _MIN_POD_AGE:
                return _MIN_POD_AGE - age
            self.events.record(pod, "VolumeFailover", text, type=WARNING)
            await disrupt(self.client, self.clock, pod, "VolumeFailover", text)
        return None
