"""Where the proxy may connect for a namespace: where a pod of that namespace could. Pure.

The packet filter sees only that a connection is the proxy's, and not for which namespace it is made, so the policies
are applied here. A tenant chooses its pods' labels: it counts as any pod of its namespace.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from ipaddress import IPv4Network, ip_network

from kybern.config.host_ports import reserved_host_ports
from kybern.config.models import Cluster
from kybern.key import Key
from node.network import metadata
from node.network.ipam import Address, Network
from node.network.policies.compiler import PolicyPod
from node.network.policies.parser import EGRESS, INGRESS, Interval, ParsedPolicy, Rule, contains, deciding, merged
from node.proxy.ingress.backends.endpoints import Pool
from node.proxy.model import Target

# Items in a namespace's policies that are read for one endpoint. Policies beyond them allow nothing.
MAX_POLICY_ITEMS = 5000
# What a host keeps to itself, and what its cloud tells it.
_OFF_LIMITS = ("0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", *metadata.NETWORKS)


class Reach:
    """Its owner keeps the attributes current by replacing single entries, so a thread may read them meanwhile."""

    def __init__(self, cluster: Cluster) -> None:
        self.pod_ranges, self._service_ranges = (
            [ip_network(text, strict=False) for text in texts if text]
            for texts in ((cluster.pod_cidr, cluster.pod_cidr_v6), (cluster.service_cidr, cluster.service_cidr_v6))
        )
        self.reserved_ports = {port for protocol, port in reserved_host_ports(cluster) if protocol == "TCP"}
        # The addresses of nodes and masters, with the ports of their Ingress proxies.
        self.hosts: Mapping[Address, frozenset[int]] = {}
        # By namespace.
        self.policies: dict[str, Mapping[Key, ParsedPolicy]] = {}
        self.labels: dict[str, Mapping[str, str]] = {}
        # The namespaces whose labels have mattered to a decision.
        self.labels_in_use: set[str] = set()
        # Known only while there is a policy.
        self.pods: dict[Address, PolicyPod] = {}

    def is_direct(self, target: Target) -> bool:
        """Others are reached only through the cluster address, where service routing decides whether they may be."""
        if self._is_pod(target.address):
            return True
        return target.port not in self.reserved_ports and not any(target.address in n for n in self._service_ranges)

    def restricts(self, client: str, home: str) -> bool:
        """Whether policies may keep one namespace from pods of the other."""
        return client != home and (home in self.policies or self._confined(client))

    def permits(self, pool: Pool, target: Target) -> bool:
        """Whether the pool's client may have requests sent to one of its endpoints."""
        client, home = pool.client, pool.service.namespace
        if target.address in self.hosts:
            # The proxy would pass a request to itself without end.
            return target.port not in self.hosts[target.address]
        if not self._is_pod(target.address):
            return not metadata.is_metadata(target.address) and self._lets_out(client, target, None)
        pod = self.pods.get(target.address)
        if pod is None:
            return not self.restricts(client, home)
        return pod.key.namespace == client or (
            self._lets_out(client, target, pod) and self._lets_in(client, target, pod)
        )

    def outside(self, client: str, port: int) -> list[Interval]:
        """The IPv4 addresses at which its policies let a namespace reach this port."""
        everything = [(0, 2**32 - 1)]
        if not self._confined(client):
            return everything
        rules = (rule for rule in self._rules(client, EGRESS, lambda _: True) if _has_port(rule, port, None))
        return merged(interval for rule in rules for interval in (everything if rule.any_peer else rule.ranges[4]))

    def inside(self) -> Iterator[IPv4Network]:
        """The IPv4 addresses and ranges that are not outside, other than those of Services."""
        networks = map(ip_network, (*_OFF_LIMITS, *self.pod_ranges, *self._service_ranges, *self.hosts))
        return (network for network in networks if isinstance(network, IPv4Network))

    def _labels_of(self, namespace: str) -> Mapping[str, str]:
        self.labels_in_use.add(namespace)
        return self.labels.get(namespace, {})

    def _is_pod(self, address: Address) -> bool:
        return any(address in network for network in self.pod_ranges)

    def _confined(self, namespace: str) -> bool:
        """Whether no choice of labels frees a pod of all egress policies."""
        return any(EGRESS in p.directions and _selects_all(p) for p in self.policies.get(namespace, {}).values())

    def _rules(self, namespace: str, direction: str, applies: Callable[[ParsedPolicy], bool]) -> Iterator[Rule]:
        left = MAX_POLICY_ITEMS
        for _, policy in sorted(self.policies.get(namespace, {}).items()):
            if direction in policy.directions and policy.size <= left and applies(policy):
                left -= policy.size
                # A policy that cannot be read allows nothing.
                with suppress(ValueError):
                    _ = policy.selector
                    yield from policy.rules[direction]

    def _lets_out(self, client: str, target: Target, pod: PolicyPod | None) -> bool:
        def names(rule: Rule) -> bool:
            if rule.any_peer or _within(rule, target.address, target.address):
                return True
            if pod is None:
                return False
            labels = self._labels_of(pod.key.namespace)
            return any(n is not None and n.matches(labels) and pods.matches(pod.labels) for n, pods in rule.selectors)

        rules = self._rules(client, EGRESS, lambda _: True)
        return not self._confined(client) or any(_has_port(rule, target.port, pod) and names(rule) for rule in rules)

    def _lets_in(self, client: str, target: Target, pod: PolicyPod) -> bool:
        def applies(policy: ParsedPolicy) -> bool:
            return INGRESS in policy.directions and policy.isolates(pod.labels)

        def names(rule: Rule) -> bool:
            if rule.any_peer or _within(rule, pods.network_address, pods.broadcast_address):
                return True
            return any(n is not None and n.matches(self._labels_of(client)) for n, _ in rule.selectors)

        home = pod.key.namespace
        pods: Network = next(network for network in self.pod_ranges if target.address in network)
        if not (isolating := set(deciding(filter(applies, self.policies.get(home, {}).values())))):
            return True
        rules = self._rules(home, INGRESS, lambda policy: policy in isolating)
        return any(_has_port(rule, target.port, pod) and names(rule) for rule in rules)


def _selects_all(policy: ParsedPolicy) -> bool:
    """Whether it isolates every pod."""
    try:
        return not policy.selector.requirements
    except ValueError:
        return True


def _within(rule: Rule, first: Address, last: Address) -> bool:
    return any(start <= int(first) and int(last) <= end for start, end in rule.ranges[first.version])


def _has_port(rule: Rule, port: int, pod: PolicyPod | None) -> bool:
    return contains(rule.tcp_ports({} if pod is None else pod.port_numbers), port)
