"""Moves pods to better nodes by evicting them, so that their owners replace them.

Two sorts of pods are moved: those that could not be placed where they are any more (labels, taints and the spread of
others have changed since), and those on nodes much fuller than the emptiest. The eviction API has the last word, so a
disruption budget holds. Off by default. `plan` is pure.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import numpy as np

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.events import EventRecorder
from kybern.client.fenced import FencedClient, LeadershipLostError
from master.scheduler.pods import PodInfo
from master.scheduler.profile import Profile
from master.scheduler.snapshot import Floats, Snapshot
from master.scheduler.whatif import Question, what_if

log = logging.getLogger(__name__)

# Pods that are moved in one round; the next one sees what became of them.
MAX_MOVES = 5
# How much fuller a node has to be than the other one will be with the pod, as a share of the node.
MIN_GAIN = 0.25
# Pods that are looked at in one round.
_MAX_CANDIDATES = 200
# The annotation that forbids moving a pod; cluster autoscalers use it too.
_SAFE = "cluster-autoscaler.kubernetes.io/safe-to-evict"
_MOVABLE = frozenset({"ReplicaSet", "ReplicationController", "StatefulSet"})
_CRITICAL = 2_000_000_000


@dataclass(frozen=True, slots=True)
class Move:
    """A pod that would do better elsewhere."""

    info: PodInfo
    node: str
    to: str
    reason: str


def plan(snapshot: Snapshot, profiles: Callable[[PodInfo], Profile | None], max_moves: int = MAX_MOVES) -> list[Move]:
    """The moves that are worth it now; each is planned as if those before it had been made."""
    moves: list[Move] = []
    gone: list[str] = []
    come: list[PodInfo] = []
    requested = snapshot.requested[:, :2].astype(np.float64) * snapshot.share
    for info, node, misplaced in _candidates(snapshot, profiles):
        profile = profiles(info)
        if profile is None:
            continue
        outcome = what_if(Question(pods=(*come, info), ended=(*gone, info.uid)), snapshot, profile)
        to = outcome.placed.get(info.key)
        if to is None or to == node:
            continue
        away, target_row = snapshot.rows[node], snapshot.rows[to]
        requests = np.array([info.requests.get(name, 0) for name in ("cpu", "memory")], np.float64)
        # With the pod in its new place: otherwise two nodes would pass their last pod to and fro.
        after = requested[target_row] + requests * snapshot.share[target_row]
        if not misplaced and requested[away].max() - after.max() < MIN_GAIN:
            continue
        requested[away] -= requests * snapshot.share[away]
        requested[target_row] = after
        moves.append(Move(info, node, to, "it would not be placed there any more" if misplaced else "the node is full"))
        gone.append(info.uid)
        come.append(info)
        if len(moves) >= max_moves:
            break
    return moves


def _candidates(
    snapshot: Snapshot, profiles: Callable[[PodInfo], Profile | None]
) -> Iterator[tuple[PodInfo, str, bool]]:
    """Movable pods of the fullest nodes, each with whether it violates its constraints there."""
    fullness = _fullness(snapshot)
    examined = 0
    for name in sorted(snapshot.rows, key=lambda n: -fullness[snapshot.rows[n]]):
        node = snapshot.nodes[snapshot.rows[name]]
        # A cordon is not a drain, and the pods of a node that is not ready have their tolerations.
        if node is None or node.spec.unschedulable or not node.ready:
            continue
        for info in sorted(snapshot.on(name), key=lambda i: i.priority):
            profile = profiles(info)
            if profile is None or not movable(info) or _held_by_volumes(info, snapshot):
                continue
            examined += 1
            if examined > _MAX_CANDIDATES:
                return
            snapshot.remove(info.uid)
            misplaced = not profile.feasible(info, snapshot)[snapshot.rows[name]]
            snapshot.place(info, name)
            yield info, name, misplaced


def movable(info: PodInfo) -> bool:
    """Whether a controller will replace the pod, and nothing is lost in the meantime."""
    owner, spec = info.pod.controller, info.pod.spec
    return (
        owner is not None
        and owner.kind in _MOVABLE
        and not info.leaving
        and not info.group
        and info.priority < _CRITICAL
        and info.pod.metadata.annotations.get(_SAFE) != "false"
        and not any(v.host_path is not None for v in spec.volumes)
    )


def _held_by_volumes(info: PodInfo, snapshot: Snapshot) -> bool:
    """Whether its claims are still being bound, or one is a path of its node, with or without a node affinity."""
    volumes = snapshot.volumes
    return info.uid in volumes.chosen or any(volumes.on_host((info.namespace, name)) for name in info.claims)


def _fullness(snapshot: Snapshot) -> Floats:
    """The larger of the shares of CPU and memory that are asked for."""
    result: Floats = np.max(snapshot.requested[:, :2] * snapshot.share, axis=1)
    return result


class Rebalancer:
    """Plans every `interval` seconds, and asks for the evictions."""

    def __init__(
        self,
        client: FencedClient,
        events: EventRecorder,
        snapshot: Snapshot,
        profiles: Callable[[PodInfo], Profile | None],
        interval: float,
    ) -> None:
        self._client = client
        self._events = events
        self._snapshot = snapshot
        self._profiles = profiles
        self._interval = interval

    async def run(self) -> None:
        """Rebalance until cancelled."""
        while True:
            await asyncio.sleep(self._interval)
            for move in plan(self._snapshot, self._profiles):
                await self._evict(move)

    async def _evict(self, move: Move) -> None:
        key = move.info.key
        eviction = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": key.name, "namespace": key.namespace},
            "deleteOptions": {"preconditions": {"uid": move.info.uid}},
        }
        try:
            await self._client.create(resources.PODS, eviction, key.namespace, name=key.name, subresource="eviction")
        except LeadershipLostError:
            raise
        except StatusError as error:
            # A budget forbids it, or the pod is gone; the next round tries again.
            log.info("%s stays on %s: %s", key, move.node, error)
        else:
            text = f"Moved from {move.node}: {move.reason}; {move.to} would take it"
            self._events.record(move.info.pod, "Rebalanced", text)
