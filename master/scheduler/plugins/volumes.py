"""Plugins that match pods with nodes where their volumes are available.

VolumeBinding writes: the claimRef of a PersistentVolume that it chose, or the annotation with the node at which a new
volume is to be made. The volume controller and provisioners do the rest, which the pod waits for.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

import numpy as np
from typing_extensions import override

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import volume_binding
from kybern.api.helpers.volume_binding import BOUND_BY_CONTROLLER
from kybern.api.kinds.core.volumes import SELECTED_NODE
from kybern.api.resources import Resource
from kybern.api.types import Node
from kybern.client.interface import Client
from master.scheduler.plugins.base import (
    Change,
    FilterPlugin,
    Handle,
    HintPlugin,
    PreBindPlugin,
    PreFilterPlugin,
    ReservePlugin,
    UnfitError,
    What,
)
from master.scheduler.pods import NodeChoice, PodInfo
from master.scheduler.snapshot import Ints, Mask, Snapshot
from master.scheduler.volumes import NOTHING, ClaimKey, JsonObject, Need, Needs, assign, reachable

# Seconds that a pod waits for its volumes before it is rescheduled.
BIND_TIMEOUT = 600.0
_POLL_INTERVAL = 1.0


class _NeedsCache:
    """What a pod's claims require, computed once per decision."""

    def __init__(self) -> None:
        self._asked: tuple[PodInfo, int] | None = None
        self._answer = NOTHING

    def of(self, pod: PodInfo, snapshot: Snapshot) -> Needs:
        if not pod.claims:
            return NOTHING
        cache_key = pod, snapshot.volumes.version
        if self._asked is None or self._asked[0] is not pod or self._asked[1] != cache_key[1]:
            self._asked, self._answer = cache_key, snapshot.volumes.needs(pod)
        return self._answer


class VolumeBinding(PreFilterPlugin, FilterPlugin, HintPlugin, ReservePlugin, PreBindPlugin):
    """Rules out nodes where a volume cannot be used or provisioned, and binds waiting claims."""

    name = "VolumeBinding"
    concerns = frozenset((What.NODE, What.GONE, What.VOLUME))
    final = True

    def __init__(self, handle: Handle) -> None:
        self._client = handle.client
        self._clock = handle.clock
        self._known = _NeedsCache()

    @override
    def pre_filter(self, pod: PodInfo, snapshot: Snapshot) -> str:
        return self._known.of(pod, snapshot).trouble

    @override
    def filter(self, pod: PodInfo, snapshot: Snapshot) -> Mask | None:
        needs = self._known.of(pod, snapshot)
        masks = [self._bound(needs, snapshot), self._waiting(needs, snapshot)]
        present_masks = [m for m in masks if m is not None]
        if not present_masks:
            return None
        result: Mask = np.logical_and.reduce(present_masks)
        return result

    def _bound(self, needs: Needs, snapshot: Snapshot) -> Mask | None:
        result: Mask | None = None
        for _, choice in needs.bound:
            if not choice.any:
                mask = _where(choice, snapshot)
                result = mask if result is None else result & mask
        for key in needs.together:
            if result is not None and (rows := [row for row, used in snapshot.claims.items() if key in used]):
                # A pod on a node that has lost the volume holds nobody up.
                held = result & np.isin(np.arange(len(result)), rows)
                result = held if held.any() else result
        return result

    def _waiting(self, needs: Needs, snapshot: Snapshot) -> Mask | None:
        if all(n.made_at and n.made_at.any and n.room.any and not (n.selected or n.feature) for n in needs.waiting):
            return None
        # Only the last answer is kept, until the nodes change.
        last: list[tuple[Needs, Mask]] = snapshot.static("waiting claims", list)
        if not last or last[0][0] is not needs:
            local_volumes = _near(needs.waiting, snapshot)
            fits = [
                node is not None and assign(needs.waiting, node, local_volumes.get(row, ())) is not None
                for row, node in enumerate(snapshot.nodes)
            ]
            last[:] = [(needs, np.array(fits, np.bool_))]
        return last[0][1]

    @override
    def explain(self, pod: PodInfo, snapshot: Snapshot, rows: Ints) -> Counter[str]:
        needs = self._known.of(pod, snapshot)
        bound = self._bound(needs, snapshot)
        others = rows if bound is None else rows[bound[rows]]
        conflicts, full = len(rows) - len(others), _count_full(needs.waiting, snapshot, others)
        return +Counter(
            {
                "node(s) didn't match PersistentVolume's node affinity": conflicts,
                "node(s) didn't find available persistent volumes to bind": len(others) - full,
                "node(s) did not have enough free storage": full,
            }
        )

    @override
    def wakes(self, pod: PodInfo, change: Change) -> bool:
        # A pod that goes before it is bound gives up the choices for its claims.
        return change.what is not What.GONE or change.pod is None or bool(change.pod.claims)

    @override
    def reserve(self, pod: PodInfo, node: Node, snapshot: Snapshot) -> None:
        waiting: tuple[Need, ...] = self._known.of(pod, snapshot).waiting
        if not waiting:
            return
        chosen = assign(waiting, node, _near(waiting, snapshot).get(snapshot.rows[node.name], ()))
        if chosen is None:
            raise UnfitError(f"the volumes of {pod.key} are not to be had on {node.name}")
        snapshot.volumes.assume(pod.uid, node.name, chosen)

    @override
    def unreserve(self, pod: PodInfo, snapshot: Snapshot) -> None:
        snapshot.volumes.forget(pod.uid)

    @override
    async def pre_bind(self, pod: PodInfo, node: str, snapshot: Snapshot) -> None:
        chosen = snapshot.volumes.chosen.get(pod.uid)
        if not chosen or self._client is None:
            return
        bindings = [_Binding(self._client, snapshot, key, volume, node) for key, volume in chosen.items()]
        began = self._clock.monotonic()
        while bindings := [binding for binding in bindings if not await binding.advance()]:
            if self._clock.monotonic() - began > BIND_TIMEOUT:
                raise UnfitError(f"its volumes were not ready on {node} in {BIND_TIMEOUT:.0f} s")
            await asyncio.sleep(_POLL_INTERVAL)
            if snapshot.node_of(pod.uid) != node:
                raise UnfitError("the pod is gone")
        self.unreserve(pod, snapshot)


def _near(waiting: Sequence[Need], snapshot: Snapshot) -> dict[int, set[str]]:
    """By row, the names of the claims' candidate volumes that the node can use."""
    by_choice: dict[NodeChoice, set[str]] = {}
    for name, volume in {volume.name: volume for need in waiting for volume in need.volumes}.items():
        by_choice.setdefault(reachable(volume), set()).add(name)
    local_volumes: dict[int, set[str]] = {}
    for choice, names in by_choice.items():
        for row in np.flatnonzero(_where(choice, snapshot)).tolist():
            local_volumes.setdefault(row, set()).update(names)
    return local_volumes


def _count_full(waiting: Sequence[Need], snapshot: Snapshot, rows: Ints) -> int:
    """How many of these unfit nodes would do if their drivers had room."""
    if all(need.room.any for need in waiting):
        return 0
    roomy, local_volumes = [replace(need, room=NodeChoice()) for need in waiting], _near(waiting, snapshot)
    nodes = ((row, snapshot.nodes[row]) for row in rows.tolist())
    return sum(node is not None and assign(roomy, node, local_volumes.get(row, ())) is not None for row, node in nodes)


def _where(choice: NodeChoice, snapshot: Snapshot) -> Mask:
    return snapshot.where(choice, lambda node: choice.matches(node.metadata.labels, node.name))


class _Binding:
    """Gets one claim bound for a pod on a node.

    Another scheduler or an earlier leader may have chosen otherwise. So every write is conditional on the version that
    was read, and what counts in the end is where the claim's volume is.
    """

    def __init__(self, client: Client, snapshot: Snapshot, key: ClaimKey, volume: JsonObject | None, node: str) -> None:
        self._client = client
        self._snapshot = snapshot
        self._key = key
        self._volume = volume
        self._node = node
        # The resourceVersion that the choice was written over, once it is known to have been written.
        self._written_over: str | None = None

    async def advance(self) -> bool:
        """Write the choice if that is still to do; returns whether the claim is bound.

        Raises:
            UnfitError: when the pod cannot get the claim on this node.
        """
        name, row = self._key[1], self._snapshot.rows.get(self._node)
        claim = self._snapshot.volumes.claims.get(self._key)
        node = self._snapshot.nodes[row] if row is not None else None
        if claim is None or claim.deleting:
            raise UnfitError(f'persistentvolumeclaim "{name}" is gone')
        if node is None:
            raise UnfitError("the node is gone")
        if named := claim.spec.get("volumeName"):
            volume = self._snapshot.volumes.volumes.get(named)
            if volume is not None and not reachable(volume).matches(node.metadata.labels, node.name):
                raise UnfitError(f'the volume of persistentvolumeclaim "{name}" is on another node')
            return volume is not None and volume_binding.is_bound(claim)
        try:
            await (self._select(claim) if self._volume is None else self._reserve(claim, self._volume))
        except StatusError as error:
            # The cache is about to show who was first.
            if error.reason != Reason.CONFLICT:
                raise
        return False

    async def _select(self, claim: JsonObject) -> None:
        selected, version = claim.metadata.annotations.get(SELECTED_NODE), claim.metadata.resource_version
        if selected == self._node:
            self._written_over = ""
        elif selected:
            raise UnfitError(f'the volume of persistentvolumeclaim "{claim.name}" is being provisioned on {selected}')
        elif self._written_over is None:
            metadata = {"uid": claim.uid, "resourceVersion": version, "annotations": {SELECTED_NODE: self._node}}
            resource = _resource("PersistentVolumeClaim")
            await self._client.patch(resource, claim.name, {"metadata": metadata}, claim.namespace)
            self._written_over = version
        elif self._written_over != version:
            # A provisioner removes the annotation to ask for another node.
            raise UnfitError(f'provisioning failed for persistentvolumeclaim "{claim.name}"')

    async def _reserve(self, claim: JsonObject, chosen: JsonObject) -> None:
        volume = self._snapshot.volumes.volumes.get(chosen.name)
        if volume is None or volume.uid != chosen.uid or not volume_binding.candidates(claim, [volume]):
            raise UnfitError(f'persistentvolume "{chosen.name}" is not available any more')
        version = volume.metadata.resource_version
        if not volume.spec.get("claimRef") and self._written_over != version:
            metadata = {"uid": volume.uid, "resourceVersion": version, "annotations": {BOUND_BY_CONTROLLER: "yes"}}
            patch = {"metadata": metadata, "spec": {"claimRef": volume_binding.reference(claim)}}
            await self._client.patch(_resource("PersistentVolume"), volume.name, patch)
            self._written_over = version


def _resource(kind: str) -> Resource:
    resource = resources.built_in().by_kind("v1", kind)
    if resource is None:
        raise UnfitError(f"the API serves no {kind}")
    return resource


class VolumeRestrictions(FilterPlugin, HintPlugin):
    """Enforces the ReadWriteOncePod access mode."""

    name = "VolumeRestrictions"
    concerns = frozenset((What.GONE, What.VOLUME))

    def __init__(self, handle: Handle) -> None:
        self._known = _NeedsCache()

    @override
    def filter(self, pod: PodInfo, snapshot: Snapshot) -> Mask | None:
        alone = self._known.of(pod, snapshot).alone
        if not any(key in used for key in alone for used in snapshot.claims.values()):
            return None
        return np.zeros(len(snapshot.valid), np.bool_)

    @override
    def explain(self, pod: PodInfo, snapshot: Snapshot, rows: Ints) -> Counter[str]:
        text = "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode"
        return Counter({text: len(rows)})

    @override
    def wakes(self, pod: PodInfo, change: Change) -> bool:
        if change.what is What.GONE:
            return change.pod is None or bool(set(change.pod.claims) & set(pod.claims))
        return True


class NodeVolumeLimits(FilterPlugin, HintPlugin):
    """Rules out nodes that have reached a driver's volume limit in their CSINode."""

    name = "NodeVolumeLimits"
    concerns = frozenset((What.NODE, What.GONE, What.VOLUME))

    def __init__(self, handle: Handle) -> None:
        self._known = _NeedsCache()

    @override
    def filter(self, pod: PodInfo, snapshot: Snapshot) -> Mask | None:
        drivers = self._known.of(pod, snapshot).drivers
        if not drivers or not snapshot.volumes.limits:
            return None
        result: Mask = np.ones(len(snapshot.valid), np.bool_)
        for node in snapshot.volumes.limits:
            row = snapshot.rows.get(node)
            if row is not None:
                result[row] = all(self._room(snapshot, node, row, d, names) for d, names in drivers.items())
        return result

    def _room(self, snapshot: Snapshot, node: str, row: int, driver: str, names: frozenset[str]) -> bool:
        limit = snapshot.volumes.attachable(node, driver)
        if limit is None:
            return True
        # A volume keeps its place until it is detached, which may be long after its pod has gone.
        volumes = snapshot.volumes
        disks = (*map(volumes.disk, snapshot.claims.get(row, ())), *volumes.attachments.get(node, {}).values())
        attached = {name for of, name in disks if of == driver}
        return names <= attached or len(attached | names) <= limit

    @override
    def explain(self, pod: PodInfo, snapshot: Snapshot, rows: Ints) -> Counter[str]:
        return Counter({"node(s) exceed max volume count": len(rows)})

    @override
    def wakes(self, pod: PodInfo, change: Change) -> bool:
        if change.what is What.GONE:
            return change.pod is None or bool(change.pod.claims)
        return True
