"""Simulated nodes: pod start and stop times, and heartbeats.

Updates and removes pods as node agents do. A heartbeat every two seconds would dominate the run time, so
`SimulatedHeartbeats` gives the node controller that information directly.
"""

from __future__ import annotations

import asyncio
import math
import zlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from typing_extensions import override

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import conditions
from kybern.api.types import Pod
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.clock import Clock, rfc3339
from kybern.config.models import Cluster
from kybern.key import Key
from master.controllers.nodes.liveness import Liveness, State
from master.controllers.nodes.monitor import NodeMonitor
from master.controllers.util import indices
from master.simulation.scenario import Pods


class SimulatedLiveness(Liveness):
    """Every node is alive unless it was stopped. The masters have no trouble, so the grace period alone decides."""

    def __init__(self, cluster: Cluster, clock: Clock) -> None:
        super().__init__(cluster)
        self._clock = clock
        # By stopped node: when its grace period began.
        self.stopped: dict[str, float] = {}

    @override
    def state(self, name: str) -> State:
        silence = self._clock.monotonic() - self.stopped.get(name, math.inf)
        return State.LOST if silence >= self.timing.grace_period else State.ALIVE

    @override
    def heard(self, name: str, now: float, age: float = 0.0) -> bool:
        return False

    @override
    def tick(self, now: float) -> list[str]:
        silent = bool(self._nodes) and self._nodes.keys() <= self.stopped.keys()
        if self.all_silent and not silent:
            self.stopped = dict.fromkeys(self.stopped, now)
        self.all_silent = silent
        return list(self.stopped)


class SimulatedHeartbeats(NodeMonitor):
    """Implicit heartbeats, which cost nothing while no node is stopped."""

    liveness: SimulatedLiveness

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self.liveness = SimulatedLiveness(context.cluster, context.clock)

    def stop(self, node: str, last: float) -> None:
        """Stop a node, whose last heartbeat was at `last`."""
        self.liveness.stopped[node] = last

    def begin(self, node: str) -> None:
        """The node is back."""
        if self.liveness.stopped.pop(node, None) is not None:
            self._changed([node])

    @override
    async def run(self, synced: Callable[[], Awaitable[object]], changed: Callable[[Sequence[str]], None]) -> None:
        self._changed = changed
        states: dict[str, State] = {}
        while True:
            now, timing = self._clock.monotonic(), self.liveness.timing
            before, states = states, {name: self.liveness.state(name) for name in self.liveness.tick(now)}
            changed([name for name, state in states.items() if state is not before.get(name)])
            deadlines = (last + timing.grace_period - now for last in self.liveness.stopped.values())
            await asyncio.sleep(min([timing.heartbeat_interval, *(left + 0.001 for left in deadlines if left >= 0)]))


class Agents(Controller):
    """The agents of all nodes. Reconciles one pod per key. A node in `down` is cut off: its agent does nothing more."""

    name = "kubelet"
    workers = 32

    def __init__(self, context: ControllerContext, times: Pods, seed: int) -> None:
        super().__init__(context)
        self._times = times
        self._seed = seed
        self.down: set[str] = set()
        # Pods that were not running in the copied cluster, and are assumed not to run here.
        self.broken: set[str] = set()
        self._addresses = iter(range(1, 1 << 24))
        self._since: dict[str, float] = {}
        self._pods = self.watch(kinds.PODS, lambda pod: [pod.key] if pod.spec.node_name else [])
        indices.by_node(self._pods)

    def resume(self, node: str) -> None:
        """A node that was cut off looks at its pods again."""
        self.down.discard(node)
        for pod in indices.on_node(self._pods, node):
            self.queue.add(pod.key)

    async def reconcile(self, key: Key) -> float | None:
        """Advance one pod; returns the seconds until its next step."""
        pod = self._pods.get(key)
        if pod is None or pod.spec.node_name in self.down:
            return None
        if pod.metadata.deletion_timestamp is not None:
            return await self._end(pod)
        if pod.finished or pod.uid in self.broken:
            return None
        if not pod.ready:
            wait = self._left(pod, "start", self._times.start)
            if wait > 0:
                return wait
            await self._write(pod, self._running(pod))
        if pod.spec.restart_policy == "Always":
            return None
        wait = self._left(pod, "run", self._times.run)
        if wait <= 0:
            await self._write(pod, {"phase": "Succeeded"})
        return wait if wait > 0 else None

    def _left(self, pod: Pod, step: str, usual: float) -> float:
        """Seconds until a step completes: the typical time, with deterministic jitter per pod.

        Agents poll their containers once a second, which batches the updates. With a distinct time for each of 10,000
        pods, controllers would repeat most of their work 10,000 times.
        """
        now = self.clock.monotonic()
        since = self._since.setdefault(f"{pod.uid} {step}", now)
        share = zlib.crc32(f"{self._seed} {pod.name} {step}".encode()) / (1 << 32)
        return math.ceil(since + usual * (0.5 + share)) - now

    async def _end(self, pod: Pod) -> float | None:
        grace = pod.metadata.deletion_grace_period_seconds
        wait = self._left(pod, "stop", min(self._times.stop, grace if grace is not None else self._times.stop))
        if wait > 0:
            return wait
        for step in ("start", "run", "stop"):
            self._since.pop(f"{pod.uid} {step}", None)
        try:
            await self.client.delete(resources.PODS, pod.name, pod.namespace, uid=pod.uid, grace_seconds=0)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
        return None

    def _running(self, pod: Pod) -> dict[str, Any]:
        now = rfc3339(self.clock.now())
        others = [conditions.to_document(c) for c in pod.status.conditions if c.type != "Ready"]
        number = next(self._addresses) if not pod.status.pod_ip else 0
        address = pod.status.pod_ip or f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"
        return {
            "phase": "Running",
            "podIP": address,
            "podIPs": [{"ip": address}],
            "startTime": now,
            "conditions": [*others, {"type": "Ready", "status": "True", "lastTransitionTime": now}],
        }

    async def _write(self, pod: Pod, status: dict[str, Any]) -> None:
        patch = {"metadata": {"uid": pod.uid}, "status": status}
        try:
            await self.client.patch(resources.PODS, pod.name, patch, pod.namespace, subresource="status")
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
