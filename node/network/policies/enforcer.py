"""Keeps the packet filter as the cluster's NetworkPolicies want it. Reads informers, writes a table of nftables.

Each namespace is compiled by itself, and only when something changes that it depends on. The pods of other nodes are
followed only once there is a policy.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from typing import TypeVar

from kybern.api.records.ingress.proxy_labels import PROXY_NAMESPACE
from kybern.api.syntax import ip
from kybern.api.types import Namespace, Node
from kybern.api.types.ingresses import SERVING
from kybern.api.types.policies import NetworkPolicy
from kybern.client import kinds
from kybern.client.informer import Informer, Informers
from kybern.clock import Clock
from kybern.config.rules.dualstack import Ipv6Ranges
from kybern.key import Key
from node.network.ipam import Address, parse_address
from node.network.linux.commands import RoutingError, offload
from node.network.linux.nft import NOTHING, RulesetFragment, Table
from node.network.linux.nft_ipv6 import in_ipv6
from node.network.local_pods import LocalPods
from node.network.policies import sandboxes
from node.network.policies.compiler import (
    BASE_RULES,
    EVERYWHERE,
    HOOKS,
    POLICY_TABLE,
    Cluster,
    PolicyPod,
    compile_policies,
)
from node.network.policies.parser import ParsedPolicy
from node.network.policies.pods import PEER_PODS, PeerPod, of_local, of_peer
from node.network.policies.proxy_identity import PolicyNode, listeners_of
from node.network.policies.proxy_source import admission, compile_proxy_source
from node.network.problems import ObjectProblems
from node.network.rule_sync import BATCH, Quarantine, RuleSyncLoop

log = logging.getLogger(__name__)

T = TypeVar("T")

# Following other nodes' pods takes at most this part of the time, but is never put off for longer than the delay.
MAX_DUTY_CYCLE = 0.2
MAX_PEER_DELAY = 10.0
# How often everything is compared with the packet filter.
RESYNC_INTERVAL = 60.0
_ITEMS_PER_POLICY = 200


@dataclass
class _Compiled:
    """What is known of a namespace from when it was last compiled."""

    reads_cluster: bool = False
    # When changes of peers are followed next.
    not_before: float = 0.0


class PolicyEnforcer:
    """Writes the rules of NetworkPolicies for the pods here. Implements `node.network.pods.policy_gate.Enforcer`."""

    def __init__(
        self,
        informers: Informers,
        local: LocalPods,
        table: Table,
        clock: Clock,
        ipv6: Ipv6Ranges | None = None,
        problems: ObjectProblems | None = None,
        *,
        node: str = "",
        by_cni: bool = False,
        dns: IPv4Address | None = None,
        services: IPv4Network = EVERYWHERE,
    ) -> None:
        """`ipv6` holds the IPv6 ranges of a dual-stack cluster, `node` is this node's name, `dns` the cluster DNS."""
        self._name = node
        self._by_cni = by_cni
        self._dns = dns
        self._services = services
        self._ipv6 = ipv6
        self.loop = RuleSyncLoop("network policies", clock)
        self._tables: dict[Ipv6Ranges | None, Table] = {None: table}
        if ipv6 is not None:
            self._tables[ipv6] = Table("ip6", POLICY_TABLE, HOOKS)
        self._policies: Informer[NetworkPolicy] = informers.of(kinds.NETWORK_POLICIES)
        self._informers = informers
        self._local = local
        self._clock = clock
        self._problems = problems or ObjectProblems()
        self._quarantine = Quarantine(clock)
        self._subscriptions: list[Callable[[], None]] = []
        # All by namespace.
        self._parsed: dict[str, dict[Key, ParsedPolicy]] = {}
        self._local_pods: dict[str, dict[Key, PolicyPod]] = {}
        self._peer_pods: dict[str, dict[Key, PolicyPod]] = {}
        self._compiled: dict[str, _Compiled] = {}
        self._nodes: dict[str, PolicyNode] = {}
        # Namespaces whose own policies or pods changed, whose peers changed, and that are compiled but not written.
        self._changed: set[str] = set()
        self._stale: set[str] = set()
        self._unwritten: set[str] = set()
        self._policies.on_change(self._on_policy)
        local.on_change(self._on_local)

    async def enforced(self, pod: Key) -> None:
        """A pod in a namespace without policies waits only until that is known."""
        if not self._policies.has_synced:
            # Static pods must start without the API.
            if self._local.get(pod) is None:
                return
            await self._policies.synced()
        if pod.namespace in self._parsed:
            await self.loop.synced()

    def restricts(self, namespace: str) -> bool:
        """Whether the namespace has a policy that can come between its pods and the nodes, or may have one."""
        policies = self._parsed.get(namespace, {}).values()
        return not all(policy.is_default for policy in policies) or not self._policies.has_synced

    async def in_the_way(self, namespace: str, address: Address, port: int, *, as_proxy: bool) -> Sequence[Key]:
        """The policies that keep this node, or its proxy, from a TCP port of the namespace's pod at that address."""
        node, ipv6 = self._nodes.get(self._name), self._ipv6 if address.version == 6 else None
        pods = self._peer_pods.get(namespace, {}).values()
        pod = next((p for p in pods if address == (p.address if ipv6 is None else ipv6.address(p.address))), None)
        if node is None or pod is None or pod.address in node.pods:
            return ()
        policies, cluster = list(self._parsed.get(namespace, {}).values()), replace(self._surroundings(), ipv6=ipv6)
        admitted = await offload(len(policies) * _ITEMS_PER_POLICY, admission, policies, pod, node, cluster)
        return admitted.in_the_way(port, as_proxy=as_proxy)

    async def in_force(self) -> None:
        """Wait until the rules reflect the informers' current state."""
        for namespace in self._stale:
            self._mark_changed(namespace)
        await self.loop.synced()

    async def run(self) -> None:
        """Write rules until cancelled. Leaves them in force."""
        await self._policies.synced()
        await self._local.synced()
        for placed in self._local.all():
            self._on_local(placed.pod.key)
        self._changed.update(self._parsed, self._compiled)
        await self.loop.keep_written(self._write, RESYNC_INTERVAL, MAX_DUTY_CYCLE)

    # --- writing

    async def _write(self, full: bool) -> None:
        await self._follow_peers()
        if full:
            self._changed.update(key.namespace for key in self._quarantine.release_expired())
        await self._compile_due()
        if not self._parsed:
            for table in self._tables.values():
                await table.remove()
            return
        try:
            await self._sync(full=full)
        except RoutingError:
            suspects = [key for namespace in self._unwritten for key in self._parsed.get(namespace, ())]
            refused = await self._quarantine.find(suspects, self._check)
            if not refused:
                raise
            self._changed.update(key.namespace for key in refused)
            await self._compile_due()
            await self._sync(full=full)
        self._unwritten.clear()

    async def _sync(self, *, full: bool) -> None:
        for ipv6, table in self._tables.items():
            # No namespace has this name.
            table.put("(frame)", _in_family(BASE_RULES, ipv6))
            table.put("(input)", _in_family(sandboxes.input_rules(self._dns if ipv6 is None else None), ipv6))
            await table.apply(full=full)

    async def _compile_due(self) -> None:
        now = self._clock.monotonic()
        due = self._changed | {name for name in self._stale if self._compiled[name].not_before <= now}
        self._changed, self._stale = set(), self._stale - due
        for name in self._stale:
            self.loop.sync_at(self._compiled[name].not_before)
        cluster = self._cluster() if any(name in self._parsed for name in due) else Cluster({}, {})
        self._unwritten |= due
        for name in sorted(due):
            await self._compile(name, cluster)

    async def _compile(self, namespace: str, cluster: Cluster) -> None:
        policies = list(self._parsed.get(namespace, {}).values())
        local = list(self._local_pods.get(namespace, {}).values())
        proxy = self._own_proxy()
        is_needed = bool(policies and (local or proxy))
        if not is_needed and namespace not in self._compiled:
            return
        refused = {policy.key: reason for policy in policies if (reason := self._quarantine.reason(policy.key))}
        # A peer that changes while this is compiled must bring the namespace back.
        state = self._compiled.setdefault(namespace, _Compiled())
        state.reads_cluster = True
        started, problems, reads_cluster = self._clock.monotonic(), dict[Key, str](), False
        size = await _work_of(policies, cluster)
        for ipv6, table in self._tables.items():
            compiled = await offload(size, compile_policies, policies, local, replace(cluster, ipv6=ipv6), refused)
            fragment = await offload(compiled.size, _in_family, compiled, ipv6) if compiled.chains else NOTHING
            await offload(fragment.size + table.size_of(namespace), table.put, namespace, fragment)
            sources = NOTHING
            if proxy is not None:
                of_family = replace(cluster, ipv6=ipv6)
                sources = await offload(size, compile_proxy_source, namespace, policies, proxy, of_family)
            table.put(f"{namespace} (proxy)", _in_family(sources, ipv6) if sources.chains else NOTHING)
            problems |= compiled.problems
            reads_cluster |= compiled.reads_cluster
        ended = self._clock.monotonic()
        for policy in policies:
            if self._policies.get(policy.key) is policy.policy:
                problem = problems.get(policy.key)
                text = f"it allows nothing: {problem}" if problem else ""
                self._problems.report("policies", policy.policy, text, of_node=policy.key in refused)
        state.reads_cluster = reads_cluster
        state.not_before = ended + min(MAX_PEER_DELAY, (ended - started) / MAX_DUTY_CYCLE * len(self._compiled))
        if not is_needed:
            del self._compiled[namespace]
            self._stale.discard(namespace)

    async def _check(self, keys: Sequence[Key]) -> None:
        """Try the rules of these policies without putting them in force."""
        policies: dict[str, list[ParsedPolicy]] = defaultdict(list)
        for key in keys:
            if (policy := self._parsed.get(key.namespace, {}).get(key)) is not None:
                policies[key.namespace].append(policy)
        cluster = self._cluster()
        for ipv6, table in self._tables.items():
            fragments: list[RulesetFragment] = [BASE_RULES]
            for namespace, own in policies.items():
                local = list(self._local_pods.get(namespace, {}).values())
                size = await _work_of(own, cluster)
                fragments.append(await offload(size, compile_policies, own, local, replace(cluster, ipv6=ipv6)))
            await table.check(map(partial(_in_family, ipv6=ipv6), fragments))

    def _cluster(self) -> Cluster:
        """A snapshot, which a thread may read."""
        pods: dict[str, Collection[PolicyPod]] = {
            # What the agent knows of its own pods is newer.
            name: list((self._peer_pods.get(name, {}) | self._local_pods.get(name, {})).values())
            for name in self._peer_pods.keys() | self._local_pods.keys()
        }
        return replace(self._surroundings(), pods=pods)

    def _surroundings(self) -> Cluster:
        """The same without the pods."""
        labels = {namespace.name: namespace.metadata.labels for namespace in self._informers.of(kinds.NAMESPACES).all()}
        nodes = list(self._nodes.values())
        gateways = {node.address: node.gateway for node in nodes}
        return Cluster({}, labels, gateways=gateways, nodes=() if self._by_cni else nodes, services=self._services)

    def _own_proxy(self) -> PolicyNode | None:
        """This node, if it has a proxy that counts as a pod."""
        node = self._nodes.get(self._name)
        return node if node is not None and node.has_proxy and not self._by_cni else None

    # --- following changes

    async def _follow_peers(self) -> None:
        """Wait until the pods of other nodes are known, or stop following them when no policy needs them."""
        while self._parsed:
            of = self._informers.of
            pods, namespaces, nodes = of(PEER_PODS), of(kinds.NAMESPACES), of(kinds.NODES)
            if not self._subscriptions:
                handlers = (pods.on_change(self._on_peer), namespaces.on_change(self._on_namespace))
                self._subscriptions = [*handlers, nodes.on_change(self._on_node)]
            # The API server lets nodes list pods only while there is a policy, and the last one may go meanwhile.
            with suppress(TimeoutError):
                async with asyncio.timeout(1.0):
                    await pods.synced()
                    await namespaces.synced()
                    await nodes.synced()
                    return
        if self._subscriptions:
            # The watch would be refused from now on, and the next policy would admit pods by a stale cache.
            for unsubscribe in self._subscriptions:
                unsubscribe()
            self._informers.drop(PEER_PODS)
            self._subscriptions, self._peer_pods, self._nodes = [], {}, {}

    def _on_policy(self, old: NetworkPolicy | None, new: NetworkPolicy | None) -> None:
        policy = new or old
        if policy is None:
            return
        _store(self._parsed, policy.key, None if new is None else ParsedPolicy(new))
        self._quarantine.release(policy.key)
        if new is None:
            self._problems.forget(policy.kind, policy.key)
        self._mark_changed(policy.namespace)

    def _on_local(self, key: Key) -> None:
        placed = self._local.get(key)
        if _store(self._local_pods, key, None if placed is None else of_local(placed)):
            if key.namespace in self._parsed:
                self._mark_changed(key.namespace)
            # Written before the pod starts, unless a namespace has used up its share of the time.
            for name, state in self._compiled.items():
                if state.reads_cluster and state.not_before <= self._clock.monotonic() + BATCH:
                    self._mark_changed(name)
            self._peers_changed(key.namespace)

    def _on_peer(self, old: PeerPod | None, new: PeerPod | None) -> None:
        pod = new or old
        if pod is not None and _store(self._peer_pods, pod.key, None if new is None else of_peer(new)):
            self._peers_changed(pod.namespace)

    def _on_namespace(self, old: Namespace | None, new: Namespace | None) -> None:
        if old is None or new is None or old.metadata.labels != new.metadata.labels:
            self._peers_changed("", everywhere=new is not None and new.name == PROXY_NAMESPACE)

    def _on_node(self, old: Node | None, new: Node | None) -> None:
        node = new or old
        view = None if new is None else _view_of(new)
        if node is None or self._nodes.get(node.name) == view:
            return
        if view is None:
            del self._nodes[node.name]
        else:
            self._nodes[node.name] = view
        if node.name == self._name:
            for name in self._parsed:
                self._mark_changed(name)
        self._peers_changed("", everywhere=True)

    def _mark_changed(self, namespace: str) -> None:
        self._changed.add(namespace)
        self.loop.changed()

    def _peers_changed(self, namespace: str, *, everywhere: bool = False) -> None:
        soon = self._clock.monotonic() + BATCH
        for name, state in self._compiled.items():
            if (everywhere or state.reads_cluster or name == namespace) and name not in self._stale:
                self._stale.add(name)
                self.loop.sync_at(max(soon, state.not_before))


async def _work_of(policies: Sequence[ParsedPolicy], cluster: Cluster) -> int:
    """An upper bound of the items that compiling looks at. Measuring many large policies is work itself."""
    items = await offload(len(policies) * _ITEMS_PER_POLICY, lambda: sum(policy.size for policy in policies))
    return items * (1 + len(cluster.namespaces) + sum(map(len, cluster.pods.values())))


def _store(by_namespace: dict[str, dict[Key, T]], key: Key, value: T | None) -> bool:
    """Set or remove an entry; returns whether that changed anything."""
    entries = by_namespace.setdefault(key.namespace, {})
    before = entries.pop(key, None)
    if value is not None:
        entries[key] = value
    elif not entries:
        del by_namespace[key.namespace]
    return before != value


def _view_of(node: Node) -> PolicyNode | None:
    """None for a node that lacks its address or its range."""
    address, pods = parse_address(node.internal_ip), ip.parse_cidr(node.spec.pod_cidr)
    if address is None or not isinstance(pods, IPv4Network) or pods.num_addresses < 2:
        return None
    return PolicyNode(address, pods, SERVING in node.metadata.labels, listeners_of(node))


def _in_family(fragment: RulesetFragment, ipv6: Ipv6Ranges | None) -> RulesetFragment:
    return fragment if ipv6 is None else in_ipv6(fragment)
