"""Derives node conditions, taints and pod readiness from Leases and node status.

Writes Nodes (status.conditions of a silent node; spec.taints of the keys that are its own) and, for a lost node, the
Ready condition of its pods. The taints trigger eviction; see eviction.py.
"""

from __future__ import annotations

from typing import Any

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Condition, Lease, Node, Pod
from kybern.client import kinds
from kybern.client.acting import LeadershipLost
from kybern.client.controller import Controller, ControllerContext
from kybern.key import Key
from master.controllers import batches, conditions, indices
from master.controllers.nodes import taints
from master.controllers.nodes.health import Bucket, Vitals, eviction_rate

REGION, ZONE = "topology.kubernetes.io/region", "topology.kubernetes.io/zone"
# Node indices. Zone names contain a slash, so none collides with `_ANY_ZONE`.
_IN_ZONE, _READY_IN_ZONE, _ANY_ZONE = "zone", "ready-in-zone", "*"

LEASE_NAMESPACE = "kube-node-lease"

# Conditions set to Unknown on a silent node. NetworkUnavailable is not the agent's, so it is kept.
_JUDGED = ("Ready", "MemoryPressure", "DiskPressure", "PIDPressure")
_SILENT = ("NodeStatusUnknown", "Kubelet stopped posting node status.")
_NEVER = ("NodeStatusNeverUpdated", "Kubelet never posted node status.")


class NodeLifecycleController(Controller):
    """Reconciles one Node per key. All keys share what was seen of all nodes."""

    name = "node-controller"

    def __init__(self, context: ControllerContext, vitals: Vitals | None = None) -> None:
        super().__init__(context)
        self._vitals = vitals or Vitals(context.cluster.node_grace_period, context.cluster.node_lease_interval)
        self._vitals.attend(lambda name: self.queue.add(Key("", name)))
        self._buckets: dict[str, Bucket] = {}
        self._disrupted = False
        # Nodes cleared for eviction, until they are ready again.
        self._given_up: set[str] = set()
        self._nodes = self.watch(kinds.NODES)
        self._leases = self.read(kinds.LEASES)
        self._pods = self.read(kinds.PODS)
        indices.by_node(self._pods)
        self._nodes.index(_IN_ZONE, lambda n: (zone_of(n),))
        self._nodes.index(_READY_IN_ZONE, lambda n: () if taints.problem(n) else (zone_of(n), _ANY_ZONE))
        self._endings.append(self._nodes.on_change(lambda _, new: self._note(new.name) if new is not None else None))
        self._endings.append(self._leases.on_change(lambda _, new: self._renewed(new) if new is not None else None))

    def _renewed(self, lease: Lease) -> None:
        # Thousands of renewals per second are normal, so only queue those that change a node's state.
        if lease.namespace == LEASE_NAMESPACE and self._nodes.get(Key("", lease.name)) is not None:
            self._note(lease.name)

    def _note(self, name: str) -> None:
        node = self._nodes.get(Key("", name))
        if node is None:
            return
        now = self.clock.monotonic()
        was_lost = self._vitals.lost(name, now)
        lease = self._leases.get(Key(LEASE_NAMESPACE, name))
        seconds = float(lease.spec.lease_duration_seconds or 0) if lease is not None else 0.0
        if self._vitals.sign(name, self._sign(node, lease), now, seconds) and (was_lost or self._disrupted):
            self.queue.add(node.key)

    async def reconcile(self, key: Key) -> float | None:
        """Assess one node, and requeue it for the end of its grace period."""
        node = self._nodes.get(key)
        if node is None:
            self._vitals.forget(key.name)
            self._given_up.discard(key.name)
            return None
        now = self.clock.monotonic()
        self._notice_disruption(now)
        lost = self._vitals.lost(node.name, now)
        if lost and await self._say_unknown(node):
            return 0.0  # the rest from the cache that has seen it
        if lost and not self._disrupted:
            await self._unready_pods(node)
        wait = await self._taint(node, lost=lost)
        left = self._vitals.left(node.name, now)
        if left is None and not taints.problem(node):
            return None
        if lost:
            return wait  # a sign of life wakes it earlier
        return min(wait, self._vitals.interval if left is None else left)

    def _sign(self, node: Node, lease: Lease | None) -> tuple[object, ...]:
        ready = conditions.find(node.status.conditions, "Ready")
        renewed = lease.spec.renew_time if lease is not None else None
        return node.uid, renewed, ready.last_heartbeat_time if ready is not None else None

    def _notice_disruption(self, now: float) -> None:
        """Suspend eviction while all nodes are silent, and restart all grace periods afterwards."""
        silent = self._vitals.all_silent(now)
        if silent == self._disrupted:
            return
        self._disrupted = silent
        self._given_up.clear()
        if not silent:
            self._vitals.restart(now)
        for node in self._nodes.all():
            self.queue.add(node.key)

    async def _say_unknown(self, node: Node) -> bool:
        """Set a silent node's conditions to Unknown; returns whether anything changed."""
        now = self.clock.now()
        result = node.status.conditions
        for kind in _JUDGED:
            old = conditions.find(result, kind)
            if old is not None and old.status == "Unknown":
                continue
            reason, message = _SILENT if old is not None else _NEVER
            heartbeat = old.last_heartbeat_time if old is not None else None
            new = Condition(kind, "Unknown", reason, message, last_heartbeat_time=heartbeat)
            result = conditions.with_condition(result, new, now)
        if result == node.status.conditions:
            return False
        patch = {
            "metadata": {"uid": node.uid, "resourceVersion": node.metadata.resource_version},
            "status": {"conditions": [conditions.document(c) for c in result]},
        }
        await self.client.patch(resources.NODES, node.name, patch, subresource="status")
        self.events.record(node, "NodeNotReady", f"Node {node.name} status is now: NodeNotReady")
        return True

    async def _unready_pods(self, node: Node) -> None:
        """Mark a lost node's pods not ready, so that they get no traffic."""
        ready = [p for p in indices.on_node(self._pods, node.name) if p.ready]
        refused = await batches.together(self._unready(pod) for pod in ready)
        if refused:
            raise refused[0]

    async def _unready(self, pod: Pod) -> None:
        old = pod.condition("Ready")
        new = Condition("Ready", "False", "NodeNotReady", "", old.observed_generation if old is not None else 0)
        stated = conditions.with_condition(pod.status.conditions, new, self.clock.now())
        patch = {
            "metadata": {"uid": pod.uid, "resourceVersion": pod.metadata.resource_version},
            "status": {"conditions": [conditions.document(c) for c in stated]},
        }
        try:
            await self.client.patch(resources.PODS, pod.name, patch, pod.namespace, subresource="status")
        except StatusError as error:
            if isinstance(error, LeadershipLost) or error.reason != Reason.NOT_FOUND:
                raise
        else:
            self.events.record(pod, "NodeNotReady", "Node is not ready", type="Warning")

    async def _taint(self, node: Node, *, lost: bool) -> float:
        """Sync the node's taints with its state; returns the maximum delay until the next check."""
        wait = float(self.context.cluster.node_grace_period)
        evict = False
        trouble = taints.problem(node)
        if not trouble:
            self._given_up.discard(node.name)
        elif not self._disrupted:
            # Already marked unreachable, though our own grace period has not passed: leave it.
            settled = trouble == taints.NOT_READY or lost
            evict, wait = self._may_evict(node, wait) if settled else (_evicts(node), wait)
        new = taints.merged(node, taints.wanted(node, evict=evict), self.clock.now())
        if new is not None:
            meta = {"uid": node.uid, "resourceVersion": node.metadata.resource_version}
            patch: dict[str, Any] = {"spec": {"taints": [taints.document(t) for t in new] or None}, "metadata": meta}
            await self.client.patch(resources.NODES, node.name, patch)
        return wait

    def _may_evict(self, node: Node, otherwise: float) -> tuple[bool, float]:
        if _evicts(node):
            self._given_up.add(node.name)
        if node.name in self._given_up:
            return True, otherwise
        zone = zone_of(node)
        total, ready = len(self._nodes.indexed(_IN_ZONE, zone)), len(self._nodes.indexed(_READY_IN_ZONE, zone))
        elsewhere = len(self._nodes.indexed(_READY_IN_ZONE, _ANY_ZONE)) > ready
        rate = eviction_rate(total, total - ready, elsewhere=elsewhere)
        wait = self._buckets.setdefault(zone, Bucket()).take(rate, self.clock.monotonic())
        if wait > 0:
            return False, wait
        self._given_up.add(node.name)
        return True, otherwise


def zone_of(node: Node) -> str:
    """A node's region and zone. Nodes with neither form one zone."""
    return f"{node.metadata.labels.get(REGION, '')}/{node.metadata.labels.get(ZONE, '')}"


def _evicts(node: Node) -> bool:
    """Whether the node already has the taint for its problem."""
    return any(t.effect == taints.NO_EXECUTE and t.key == taints.problem(node) for t in node.spec.taints)
