"""Gives the proxy's connections its own address where a policy admits it only as a pod. Pure.

All other connections keep the node's address. Applications have that address in their lists of trusted proxies. That
also keeps an `ipBlock` working during an upgrade, while the pod's node does not know the proxy's address yet.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address

from kybern.api.records.compose.docker_network import ADMIT_NODES, asks_for
from kybern.key import Key
from node.network.ipam import Address
from node.network.linux.nft import NOTHING, Element, RulesetFragment
from node.network.policies.compiler import MAX_ELEMENTS, MAX_STEPS, PROXIED, Cluster, PolicyPod
from node.network.policies.parser import ALL_PORTS, INGRESS, Interval, ParsedPolicy, Rule, contains, deciding, merged
from node.network.policies.proxy_identity import PolicyNode, selects_proxy


@dataclass(frozen=True)
class Admission:
    """The policies that isolate a pod, and the TCP ports that they open to each of another node's addresses."""

    policies: tuple[Key, ...]
    to_node: Sequence[Interval]
    to_gateway: Sequence[Interval]
    to_proxy: Sequence[Interval]

    def in_the_way(self, port: int, *, as_proxy: bool) -> tuple[Key, ...]:
        """The policies, unless one of them admits the node, or its proxy if that is who connects."""
        is_open = contains(self.to_node, port) or (as_proxy and contains(self.to_proxy, port))
        return () if is_open else self.policies


def admission(policies: Sequence[ParsedPolicy], pod: PolicyPod, node: PolicyNode, cluster: Cluster) -> Admission:
    """What the policies of a pod's namespace allow a node that the pod is not on."""
    isolating = deciding(policy for policy in policies if INGRESS in policy.directions and policy.isolates(pod.labels))
    gateway, proxy = _in_family(node.gateway, cluster), _in_family(node.proxy_address, cluster)
    # Nodes have no IPv6 address of their own for pods.
    own = node.address if cluster.ipv6 is None else gateway
    to_node: list[Interval] = []
    to_gateway: list[Interval] = []
    to_proxy: list[Interval] = []
    for policy, rule in _rules(isolating):
        ports = rule.tcp_ports(pod.port_numbers)
        if rule.any_peer or rule.from_outside or _names(rule, own):
            to_node += ports
        elif _names(rule, gateway):
            to_gateway += ports
        if cluster.nodes and (_names(rule, proxy) or selects_proxy(rule, policy.key.namespace, cluster.namespaces)):
            to_proxy += ports
    if any(each.is_default or (cluster.ipv6 is None and asks_for(each.policy, ADMIT_NODES)) for each in isolating):
        to_node.append(ALL_PORTS)
    return Admission(tuple(sorted(policy.key for policy in isolating)), *map(merged, (to_node, to_gateway, to_proxy)))


def compile_proxy_source(
    namespace: str, policies: Sequence[ParsedPolicy], node: PolicyNode, cluster: Cluster
) -> RulesetFragment:
    """The rules for the connections of this node's proxy to a namespace's pods on other nodes.

    They need `BASE_RULES`. A namespace that exceeds the limits of policies gets none, which opens nothing.
    """
    pods = [pod for pod in cluster.pods.get(namespace, ()) if pod.address not in node.pods]
    if len(pods) * sum(policy.size for policy in policies) > MAX_STEPS:
        return NOTHING
    chains: dict[str, tuple[str, ...]] = {}
    elements = set()
    for pod in pods:
        address, rules = (
            _in_family(pod.address, cluster),
            _chain(admission(policies, pod, node, cluster), node, cluster),
        )
        if rules and address is not None:
            name = f"{PROXIED}-{hashlib.sha256(repr(rules).encode()).hexdigest()[:16]}"
            chains[name] = rules
            elements.add(Element(PROXIED, str(address), f"jump {name}"))
    size = sum(1 + rule.count(",") for rules in chains.values() for rule in rules)
    return RulesetFragment({}, chains, frozenset(elements)) if chains and size <= MAX_ELEMENTS else NOTHING


def _chain(admitted: Admission, node: PolicyNode, cluster: Cluster) -> tuple[str, ...]:
    if merged([*admitted.to_node, *admitted.to_proxy]) == admitted.to_node:
        return ()
    gateway, proxy = _in_family(node.gateway, cluster), _in_family(node.proxy_address, cluster)
    steps = (
        (admitted.to_node, "return"),
        (admitted.to_gateway, f"ip saddr {gateway} return"),
        (admitted.to_proxy, f"snat ip to {proxy} fully-random"),
    )
    return tuple(f"tcp dport {{ {_listed(ports)} }} {rest}" for ports, rest in steps if ports)


def _rules(policies: Sequence[ParsedPolicy]) -> Iterator[tuple[ParsedPolicy, Rule]]:
    for policy in policies:
        # A policy that cannot be read allows nothing.
        with suppress(ValueError):
            _ = policy.selector
            yield from ((policy, rule) for rule in policy.rules[INGRESS])


def _names(rule: Rule, address: Address | None) -> bool:
    return address is not None and contains(rule.ranges[address.version], int(address))


def _in_family(address: IPv4Address, cluster: Cluster) -> Address | None:
    return address if cluster.ipv6 is None else cluster.ipv6.address(address)


def _listed(ports: Sequence[Interval]) -> str:
    return ", ".join(f"{first}-{last}" if last > first else str(first) for first, last in ports)
