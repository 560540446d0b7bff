"""Three masters with the real `Heartbeats` and `NodeMonitor`, and modelled nodes, on virtual time."""

from __future__ import annotations

import asyncio
import heapq
import math
from collections.abc import AsyncGenerator, Iterable, Mapping
from dataclasses import dataclass
from random import Random
from types import SimpleNamespace
from typing import Any, cast

from kybern.clock import LoopClock
from kybern.config.models import Cluster
from kybern.timing import leader_lease_extension, timing
from master.controllers.nodes.liveness import State
from master.controllers.nodes.monitor import NodeMonitor
from master.heartbeats import Heartbeats

STEP, MAX_WRITE_TIME = 0.1, 0.5
KUBELET_INTERVAL, KUBELET_GRACE = 10.0, 40.0


@dataclass
class Master:
    heartbeats: Heartbeats
    up: bool = True
    # Whether the leader reaches it.
    linked: bool = True


@dataclass
class Node:
    name: str
    kubelet: bool
    master: Master | None = None
    # It has a place in the queue for a connection.
    queued: bool = False
    dead: bool = False


class World:
    """`violations` gets each wrong judgement. The faults are in `faults.py`."""

    def __init__(self, size: int, seed: int) -> None:
        self.rng, self.clock, self.settings = Random(seed), LoopClock(), Cluster()
        self.timing, self.extension = timing(self.settings, size), leader_lease_extension(size, 0)
        self.masters = [Master(self.new_heartbeats()) for _ in range(3)]
        # With an odd seed, every third node is a kubelet's.
        self.nodes = {f"n{n}": Node(f"n{n}", kubelet=seed % 2 == 1 and n % 3 == 2) for n in range(size)}
        self.store_up = self.network_up = True
        # Connections that the masters take in a second, and when they are free for the next.
        self.admission_rate, self._admit_at = math.inf, 0.0
        self.leader: Master | None = None
        self.monitor: NodeMonitor | None = None
        self.stalled = False
        self.lease_writes = 0
        self.violations: list[str] = []
        self._judging: asyncio.Task[None] | None = None
        self._renewed_at = -math.inf
        # By node: when the leader sees the last write of its Lease.
        self._unseen_leases: dict[str, float] = {}

    def new_heartbeats(self) -> Heartbeats:
        return Heartbeats(self.clock, lambda: self.timing, lambda: self.extension)

    def grace(self, node: Node) -> float:
        return max(KUBELET_GRACE if node.kubelet else 0, self.timing.grace_period)

    def lost(self, node: Node) -> bool:
        return self.monitor is not None and self.monitor.liveness.state(node.name) is State.LOST

    async def run(self) -> None:
        start = self.clock.monotonic()
        due = sorted((start + self.rng.uniform(0, self.timing.heartbeat_interval), name) for name in self.nodes)
        try:
            while True:
                now = self.clock.monotonic()
                self._elect(now)
                while due[0][0] <= now:
                    at, name = due[0]
                    heapq.heapreplace(due, (at + self._act(self.nodes[name], at), name))
                if self._judging is not None and self.monitor is not None:
                    for name in [name for name, at in self._unseen_leases.items() if at <= now]:
                        del self._unseen_leases[name]
                        self.monitor.liveness.renewed(name, now, self.grace(self.nodes[name]))
                await asyncio.sleep(STEP)
        finally:
            self._suspend()

    # --- nodes

    def _act(self, node: Node, now: float) -> float:
        """Give a sign of life if possible; returns the seconds until the next attempt."""
        interval = self.timing.heartbeat_interval
        if node.dead:
            return interval
        if node.kubelet:
            return KUBELET_INTERVAL if self._renew(node) else 2.0
        if node.master is None:
            if not node.queued and self.network_up:
                node.queued, self._admit_at = True, max(self._admit_at, now) + 1 / self.admission_rate
                return self._admit_at - now
            node.queued, node.master = False, self.rng.choice([m for m in self.masters if m.up])
        if not (self.network_up and node.master.up):
            node.master = None
            return interval / 2 + self.rng.uniform(0, self.timing.reconnect_window)
        if not node.master.heartbeats.receive(node.name):
            self.lease_writes += 1
            self._renew(node)
        return interval

    def _renew(self, node: Node) -> bool:
        if written := self.network_up and self.store_up:
            self._unseen_leases.setdefault(node.name, self.clock.monotonic() + self.rng.uniform(0, MAX_WRITE_TIME))
        return written

    # --- the leader

    def _remaining(self) -> float:
        return self._renewed_at + 0.8 * self.settings.leader_lease + self.extension - self.clock.monotonic()

    def _elect(self, now: float) -> None:
        if self._remaining() <= 0:
            self.resign()
        if self.leader is None and self.store_up and self._remaining() < -0.2 * self.settings.leader_lease:
            self._lead(self.rng.choice([m for m in self.masters if m.up]), now)
        if self.leader is None or not self.leader.up or self.stalled:
            self._suspend()
            return
        if self.store_up and now - self._renewed_at >= self.settings.leader_lease / 5:
            self._renewed_at = now
        if self._judging is not None and self._judging.done():
            self.violations.append(f"the monitor ended: {self._judging.exception()!r}")
        if self._judging is None and self.monitor is not None:
            self._judging = asyncio.create_task(self.monitor.run(lambda: asyncio.sleep(0), self._changed))

    def _lead(self, master: Master, now: float) -> None:
        informers = SimpleNamespace(of=lambda _: {})
        context: Any = SimpleNamespace(cluster=self.settings, clock=self.clock, rng=self.rng, informers=informers)
        self.leader, self._renewed_at, self.stalled = master, now, False
        self.monitor = NodeMonitor(context, master.heartbeats, cast("Any", self), self._remaining)
        self._unseen_leases = dict.fromkeys(self.nodes, now)

    def resign(self) -> None:
        self._suspend()
        self.leader = self.monitor = None

    def _suspend(self) -> None:
        if self._judging is not None:
            self._judging.cancel()
        self._judging = None

    def _changed(self, names: Iterable[str]) -> None:
        # A report may still arrive in the instant in which the term ends.
        if self.monitor is None:
            return
        for name in (name for name in names if self.lost(self.nodes[name])):
            if not self.nodes[name].dead:
                self.violations.append(f"the healthy node {name} was lost")
            if self.monitor.liveness.all_silent:
                self.violations.append(f"{name} was lost while all nodes were silent")

    # --- in place of `Relay`

    def addresses(self, _: Iterable[str]) -> set[str]:
        return {str(number) for number, master in enumerate(self.masters) if master is not self.leader}

    async def reports(self, address: str) -> AsyncGenerator[Mapping[str, float]]:
        master = self.masters[int(address)]
        reports = master.heartbeats.reports()
        while master.up:
            # Its answers are lost, but not the requests.
            report = next(reports)
            if not master.linked:
                break
            yield report
        await asyncio.Event().wait()
