"""Plugins that match pods with nodes where their volumes are available.

VolumeBinding writes: the claimRef of a PersistentVolume that it chose, or the annotation with the node at which a new
volume is to be made. The volume controller and provisioners do the rest, which the pod waits for.
"""

from __future__ import annotations

import asyncio
from collections import Counter

import numpy as np
from typing_extensions import override

from kybern.api import resources
from kybern.api.resources import Resource
from kybern.api.types import Node
from master.scheduler.plugins.base import (
    Change,
    FilterPlugin,
    Handle,
    HintPlugin,
    PreBindPlugin,
    PreFilterPlugin,
    ReservePlugin,
    Unfit,
    What,
)
from master.scheduler.pods import PodInfo
from master.scheduler.snapshot import Ints, Mask, Snapshot
from master.scheduler.volumes import NOTHING, SELECTED_NODE, ClaimKey, Document, Need, Needs, assign

# Seconds that a pod waits for its volumes before it is rescheduled.
BIND_TIMEOUT = 600.0
_LOOK = 1.0


class _Known:
    """What a pod's claims require, computed once per decision."""

    def __init__(self) -> None:
        self._asked: tuple[PodInfo, int] | None = None
        self._answer = NOTHING

    def of(self, pod: PodInfo, snapshot: Snapshot) -> Needs:
        if not pod.claims:
            return NOTHING
        asked = pod, snapshot.volumes.version
        if self._asked is None or self._asked[0] is not pod or self._asked[1] != asked[1]:
            self._asked, self._answer = asked, snapshot.volumes.needs(pod)
        return self._answer


class VolumeBinding(PreFilterPlugin, FilterPlugin, HintPlugin, ReservePlugin, PreBindPlugin):
    """Rules out nodes where a volume cannot be used or provisioned, and binds waiting claims."""

    name = "VolumeBinding"
    concerns = frozenset((What.NODE, What.VOLUME))
    final = True

    def __init__(self, handle: Handle) -> None:
        self._client = handle.client
        self._clock = handle.clock
        self._known = _Known()
        # The choices for pods being bound: a volume, or None if one must be provisioned.
        self._chosen: dict[str, dict[ClaimKey, Document | None]] = {}

    @override
    def pre_filter(self, pod: PodInfo, snapshot: Snapshot) -> str:
        return self._known.of(pod, snapshot).trouble

    @override
    def filter(self, pod: PodInfo, snapshot: Snapshot) -> Mask | None:
        needs = self._known.of(pod, snapshot)
        masks = [self._bound(needs, snapshot), self._waiting(needs, snapshot)]
        found = [m for m in masks if m is not None]
        if not found:
            return None
        result: Mask = np.logical_and.reduce(found)
        return result

    def _bound(self, needs: Needs, snapshot: Snapshot) -> Mask | None:
        result: Mask | None = None
        for _, choice in needs.bound:
            if not choice.any:
                mask = snapshot.where(choice, lambda n, c=choice: c.matches(n.metadata.labels, n.name))  # type: ignore[misc]
                result = mask if result is None else result & mask
        return result

    def _waiting(self, needs: Needs, snapshot: Snapshot) -> Mask | None:
        if not needs.waiting or all(n.made_at is not None and n.made_at.any for n in needs.waiting):
            return None
        key = "claims", snapshot.volumes.version, tuple((n.claim.namespace, n.claim.name) for n in needs.waiting)
        return snapshot.where(key, lambda node: assign(needs.waiting, node) is not None)

    @override
    def explain(self, pod: PodInfo, snapshot: Snapshot, rows: Ints) -> Counter[str]:
        bound = self._bound(self._known.of(pod, snapshot), snapshot)
        conflicts = int(np.count_nonzero(~bound[rows])) if bound is not None else 0
        return +Counter(
            {
                "node(s) didn't match PersistentVolume's node affinity": conflicts,
                "node(s) didn't find available persistent volumes to bind": len(rows) - conflicts,
            }
        )

    @override
    def wakes(self, pod: PodInfo, change: Change) -> bool:
        return True

    @override
    def reserve(self, pod: PodInfo, node: Node, snapshot: Snapshot) -> None:
        waiting: tuple[Need, ...] = self._known.of(pod, snapshot).waiting
        if not waiting:
            return
        chosen = assign(waiting, node)
        if chosen is None:
            raise Unfit(f"the volumes of {pod.key} are not to be had on {node.name}")
        self._chosen[pod.uid] = chosen
        for key, volume in chosen.items():
            if volume is not None:
                snapshot.volumes.promised[volume.name] = key
        snapshot.volumes.version += 1

    @override
    def unreserve(self, pod: PodInfo, snapshot: Snapshot) -> None:
        chosen = self._chosen.pop(pod.uid, None)
        if chosen:
            for volume in chosen.values():
                if volume is not None:
                    snapshot.volumes.promised.pop(volume.name, None)
            snapshot.volumes.version += 1

    @override
    async def pre_bind(self, pod: PodInfo, node: str, snapshot: Snapshot) -> None:
        chosen = self._chosen.get(pod.uid)
        if not chosen or self._client is None:
            return
        for (namespace, name), volume in chosen.items():
            claim = snapshot.volumes.claims.get((namespace, name))
            if claim is None:
                raise Unfit(f'persistentvolumeclaim "{name}" is gone')
            if volume is None:
                patch = {"metadata": {"uid": claim.uid, "annotations": {SELECTED_NODE: node}}}
                await self._client.patch(_resource("PersistentVolumeClaim"), name, patch, namespace)
            elif not volume.spec.get("claimRef"):
                reference = {"kind": "PersistentVolumeClaim", "apiVersion": "v1", "namespace": namespace, "name": name}
                version = {"uid": volume.uid, "resourceVersion": volume.metadata.resource_version}
                bound = {"metadata": version, "spec": {"claimRef": {**reference, "uid": claim.uid}}}
                await self._client.patch(_resource("PersistentVolume"), volume.name, bound)
        await self._until_bound(chosen, node, snapshot)
        self.unreserve(pod, snapshot)

    async def _until_bound(self, chosen: dict[ClaimKey, Document | None], node: str, snapshot: Snapshot) -> None:
        began = self._clock.monotonic()
        while True:
            claims = {key: snapshot.volumes.claims.get(key) for key in chosen}
            if all(c is not None and c.status.get("phase") == "Bound" for c in claims.values()):
                return
            for (_, name), claim in claims.items():
                if claim is None:
                    raise Unfit(f'persistentvolumeclaim "{name}" is gone')
            if self._clock.monotonic() - began > BIND_TIMEOUT:
                raise Unfit(f"its volumes were not ready on {node} in {BIND_TIMEOUT:.0f} s")
            await asyncio.sleep(_LOOK)


def _resource(kind: str) -> Resource:
    found = resources.built_in().by_kind("v1", kind)
    if found is None:
        raise Unfit(f"the API serves no {kind}")
    return found


class VolumeRestrictions(FilterPlugin, HintPlugin):
    """Enforces the ReadWriteOncePod access mode."""

    name = "VolumeRestrictions"
    concerns = frozenset((What.GONE, What.VOLUME))

    def __init__(self, handle: Handle) -> None:
        self._known = _Known()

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
        self._known = _Known()

    @override
    def filter(self, pod: PodInfo, snapshot: Snapshot) -> Mask | None:
        drivers = self._known.of(pod, snapshot).drivers
        if not drivers or not snapshot.volumes.limits:
            return None
        result: Mask = np.ones(len(snapshot.valid), np.bool_)
        for node in snapshot.volumes.limits:
            row = snapshot.rows.get(node)
            if row is not None:
                result[row] = all(self._room(pod, snapshot, node, row, d, names) for d, names in drivers.items())
        return result

    def _room(self, pod: PodInfo, snapshot: Snapshot, node: str, row: int, driver: str, names: frozenset[str]) -> bool:
        most = snapshot.volumes.attachable(node, driver)
        if most is None:
            return True
        there = {key for key in snapshot.claims.get(row, ()) if snapshot.volumes.driver(key) == driver}
        return len(there | {(pod.namespace, name) for name in names}) <= most

    @override
    def explain(self, pod: PodInfo, snapshot: Snapshot, rows: Ints) -> Counter[str]:
        return Counter({"node(s) exceed max volume count": len(rows)})

    @override
    def wakes(self, pod: PodInfo, change: Change) -> bool:
        if change.what is What.GONE:
            return change.pod is None or bool(change.pod.claims)
        return True
