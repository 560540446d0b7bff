"""Keeps the packet filter as the cluster's NetworkPolicies want it. Reads informers, writes a table of nftables.

The pods of other nodes are followed only once there is a policy.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import replace
from ipaddress import IPv4Address

from kybern.api.types import Namespace
from kybern.api.types.policies import NetworkPolicy
from kybern.backoff import Backoff
from kybern.client import kinds
from kybern.client.informer import Informer, Informers
from kybern.clock import Clock
from kybern.config.families import SecondFamily
from kybern.key import Key
from node.network.local_pods import LocalPods
from node.network.nft import NOTHING, Share, Table
from node.network.policies.compiler import HOOKS, POLICY_TABLE, Cluster, PolicyPod, compile_policies
from node.network.policies.pods import PEER_PODS, PeerPod, of_local, of_peer
from node.network.tools import RoutingError
from node.network.words import in_ipv6

log = logging.getLogger(__name__)

# Changes that come together are written together; and computing takes at most this part of the time.
BATCH = 0.02
SHARE = 0.2
# How often everything is compared with the packet filter.
RESYNC_INTERVAL = 60.0


class PolicyEnforcer:
    """Run it in a task. Implements `node.network.admission.Enforcer`."""

    def __init__(
        self, informers: Informers, local: LocalPods, table: Table, clock: Clock, second: SecondFamily | None = None
    ) -> None:
        """`second` holds the IPv6 ranges of a dual-stack cluster."""
        self._second = second
        self._table6 = Table("ip6", POLICY_TABLE, HOOKS)
        self._policies: Informer[NetworkPolicy] = informers.of(kinds.NETWORK_POLICIES)
        self._informers = informers
        self._local = local
        self._table = table
        self._clock = clock
        self._follows_pods = False
        self._wake = asyncio.Event()
        self._seen = 0
        self._in_force = 0
        self._progress = asyncio.Condition()
        self._policies.on_change(lambda old, new: self._changed())
        local.on_change(lambda pod: self._changed())

    async def enforced(self, pod: Key) -> None:
        """A pod in a namespace without policies waits only until that is known."""
        if not self._policies.has_synced:
            # Static pods must start without the API, and a master too old to serve policies has none.
            if self._local.get(pod) is None or self._policies.unserved:
                return
            await self._policies.synced()
        if any(policy.metadata.namespace == pod.namespace for policy in self._policies.all()):
            await self.in_force()

    async def in_force(self) -> None:
        """Wait until the rules reflect the informers' current state."""
        seen = self._seen
        async with self._progress:
            await self._progress.wait_for(lambda: self._in_force >= seen)

    async def run(self) -> None:
        """Write rules until cancelled. Leaves them in force."""
        await self._policies.synced()
        await self._local.synced()
        backoff = Backoff(base=0.5, cap=30.0)
        due = self._clock.monotonic()
        while True:
            started = self._clock.monotonic()
            self._wake.clear()
            try:
                await self._write(full=started >= due)
            except RoutingError as error:
                wait = backoff.next()
                log.warning("network policies are not up to date: %s; trying again in %.1f s", error, wait)
                await asyncio.sleep(wait)
                continue
            backoff.reset()
            ended = self._clock.monotonic()
            if started >= due:
                due = ended + RESYNC_INTERVAL
            try:
                async with asyncio.timeout(max(0.0, due - ended)):
                    await self._wake.wait()
            except TimeoutError:
                continue
            await asyncio.sleep(max(BATCH, (ended - started) / SHARE))

    async def _write(self, *, full: bool) -> None:
        seen = self._seen
        if not self._policies.all():
            self._table.put("policies", NOTHING)
            await self._table.remove()
            if self._second is not None:
                self._table6.put("policies", NOTHING)
                await self._table6.remove()
        else:
            pods, namespaces = self._peers()
            await pods.synced()
            await namespaces.synced()
            seen = self._seen
            local = [of_local(placed) for placed in self._local.all()]
            cluster = self._cluster(local)
            self._table.put("policies", compile_policies(self._policies.all(), local, cluster))
            repaired = await (self._table.resync() if full else self._table.sync())
            if self._second is not None:
                share = self._compile_second(self._second, local, cluster)
                self._table6.put("policies", share)
                repaired += await (self._table6.resync() if full else self._table6.sync())
            log.debug("network policies: %d pods of this node, %d changes", len(local), repaired)
        async with self._progress:
            self._in_force = seen
            self._progress.notify_all()

    def _compile_second(self, family: SecondFamily, local: list[PolicyPod], cluster: Cluster) -> Share:
        """The same for the pods' IPv6 addresses."""

        def moved(pods: Iterable[PolicyPod]) -> list[PolicyPod]:
            with_second = ((pod, family.address(pod.address)) for pod in pods if isinstance(pod.address, IPv4Address))
            return [replace(pod, address=address) for pod, address in with_second if address is not None]

        everybody = {namespace: moved(pods) for namespace, pods in cluster.pods.items()}
        own = Cluster(everybody, cluster.namespaces, version=6)
        return in_ipv6(compile_policies(self._policies.all(), moved(local), own))

    def _peers(self) -> tuple[Informer[PeerPod], Informer[Namespace]]:
        pods, namespaces = self._informers.of(PEER_PODS), self._informers.of(kinds.NAMESPACES)
        if not self._follows_pods:
            self._follows_pods = True
            pods.on_change(self._on_peer)
            namespaces.on_change(lambda old, new: self._changed())
        return pods, namespaces

    def _cluster(self, local: list[PolicyPod]) -> Cluster:
        pods, namespaces = self._peers()
        known = {pod.key: pod for pod in map(of_peer, pods.all()) if pod is not None}
        # What the agent knows of its own pods is newer.
        known |= {pod.key: pod for pod in local}
        by_namespace: dict[str, list[PolicyPod]] = defaultdict(list)
        for pod in known.values():
            by_namespace[pod.key.namespace].append(pod)
        return Cluster(by_namespace, {n.name: n.metadata.labels for n in namespaces.all()})

    def _on_peer(self, old: PeerPod | None, new: PeerPod | None) -> None:
        before, after = (None if pod is None else of_peer(pod) for pod in (old, new))
        if before != after:
            self._changed()

    def _changed(self) -> None:
        self._seen += 1
        self._wake.set()
