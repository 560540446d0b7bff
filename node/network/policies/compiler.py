"""The NetworkPolicies of one namespace as rules of nftables. Pure.

A pod of this node that a policy selects is an element of the map `ingress` or `egress`, which sends its packets to a
chain. The chain returns what one of the pod's policies allows, and drops the rest. Pods with the same policies share a
chain; pods that a rule admits are elements of a set, so that a pod that comes or goes changes elements and no rules.

Every packet in a connection's original direction is checked, so a new policy also cuts open connections. Replies pass.
Traffic between a pod and its own node is not forwarded, so it passes, as Kubernetes requires (but see `sandboxes`).
The Ingress proxies of other nodes count as pods (see `proxy_identity`).

A policy that cannot be read, or exceeds its namespace's limits, still isolates its pods and allows nothing.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network, IPv6Address, summarize_address_range
from typing import Generic, TypeVar

from kybern.api.records.compose.docker_network import ADMIT_NODES, asks_for
from kybern.api.selectors import Operator, Selector
from kybern.api.types.policies import NetworkPolicy
from kybern.config.rules.dualstack import Ipv6Ranges
from kybern.key import Key
from node.network.ipam import Address
from node.network.linux.nft import Element, RulesetFragment
from node.network.policies import sandboxes
from node.network.policies.parser import (
    EGRESS,
    INGRESS,
    MAX_PORT,
    PROTOCOLS,
    Interval,
    ParsedPolicy,
    PolicyError,
    Rule,
    contains,
    deciding,
    merged,
    without,
)
from node.network.policies.proxy_identity import PROXY_GROUP, PolicyNode, selects_proxy

T = TypeVar("T")

# Of the family `inet`.
POLICY_TABLE = "kybern-policies"
HOOKS = {
    "forward": "{ type filter hook forward priority filter - 10; policy accept; }",
    "input": "{ type filter hook input priority filter - 10; policy accept; }",
    # Before the perimeter and service routing choose a source address.
    "postrouting": "{ type nat hook postrouting priority 80; policy accept; }",
}
# The map of the other nodes' pods that admit this node's proxy only as a pod.
PROXIED = "proxied"

# Limits of one namespace on one node: rules, addresses and ports in them, and steps to compute them (a step is one
# requirement of a selector compared with one pod). They bound how long a namespace can delay the others.
MAX_RULES = 5_000
MAX_ELEMENTS = 50_000
MAX_STEPS = 2_000_000
# Reading one item of a policy takes as long as this many steps.
_STEPS_PER_ITEM = 10
EVERYWHERE = IPv4Network("0.0.0.0/0")
# Longer lists of ranges go into a set, which rules share.
_MAX_INLINE_RANGES = 4
_ADDRESSES_AND_PORTS = "{ type ipv4_addr . inet_proto . inet_service; }"

BASE_RULES = RulesetFragment(
    {
        INGRESS: "{ type ipv4_addr : verdict; }",
        EGRESS: "{ type ipv4_addr : verdict; }",
        PROXIED: "{ type ipv4_addr : verdict; }",
        "itself": "{ type ipv4_addr . ipv4_addr; }",
        sandboxes.SANDBOXED: "{ type ipv4_addr : verdict; }",
        sandboxes.RESOLVING: "{ type ipv4_addr; }",
    },
    {
        "forward": (
            "ct direction reply accept",
            "ct state related accept",
            # A pod that reaches itself through a Service.
            "ip saddr . ip daddr @itself accept",
            f"ip saddr vmap @{EGRESS}",
            f"ip daddr vmap @{INGRESS}",
        ),
        "postrouting": (f"meta skgid {PROXY_GROUP} ip daddr vmap @{PROXIED}",),
    },
)


@dataclass(frozen=True)
class PolicyPod:
    """What policies see of a pod."""

    key: Key
    labels: Mapping[str, str]
    address: IPv4Address
    # Named ports: name, protocol, number.
    ports: tuple[tuple[str, str, int], ...] = ()

    @cached_property
    def port_numbers(self) -> Mapping[tuple[str, str], int]:
        """By name and protocol; of two ports with one name the first counts, as it does for Services."""
        return {(name, protocol): n for name, protocol, n in reversed(self.ports) if 0 < n <= MAX_PORT}


@dataclass
class Cluster:
    """The pods of the cluster by namespace, and the namespaces' labels."""

    pods: Mapping[str, Collection[PolicyPod]]
    namespaces: Mapping[str, Mapping[str, str]]
    # With it, the rules are for the pods' IPv6 addresses. They always use IPv4 keywords; node.network.linux.nft_ipv6
    # translates.
    ipv6: Ipv6Ranges | None = None
    # Each node's address, and the one that it connects to other nodes' pods from.
    gateways: Mapping[IPv4Address, IPv4Address] = field(default_factory=dict)
    # The nodes whose proxies count as pods. None do under a CNI plugin, which may give a proxy's address to a pod.
    nodes: Collection[PolicyNode] = ()
    # The range of the cluster IPs of IPv4.
    services: IPv4Network = EVERYWHERE


@dataclass(frozen=True)
class CompiledPolicies(RulesetFragment):
    """A namespace's rules, and why some of its policies allow nothing."""

    problems: Mapping[Key, str] = field(default_factory=dict)
    # Whether the rules depend on other namespaces and their pods.
    reads_cluster: bool = False


def compile_policies(
    policies: Iterable[NetworkPolicy | ParsedPolicy],
    local: Iterable[PolicyPod],
    cluster: Cluster,
    refused: Mapping[Key, str] | None = None,
) -> CompiledPolicies:
    """The rules for one namespace's pods on this node; they need `BASE_RULES`.

    Args:
        policies: those of the namespace.
        local: its pods on this node that have an address of their own.
        cluster: whom the rules may admit.
        refused: policies that must allow nothing, with the reason.
    """
    parsed = [policy if isinstance(policy, ParsedPolicy) else ParsedPolicy(policy) for policy in policies]
    # Small policies first, so that the large ones are those that meet a limit.
    return _Compiler(cluster, refused or {}).compile(sorted(parsed, key=lambda p: (p.size, p.key)), list(local))


class _Budget:
    """What is left of `MAX_STEPS`."""

    def __init__(self) -> None:
        self._left = MAX_STEPS

    def spend(self, steps: int) -> None:
        if steps > self._left:
            raise PolicyError(f"the policies of its namespace take more than {MAX_STEPS:,} steps to compute")
        self._left -= steps


class _LabelIndex(Generic[T]):
    """Finds things by their labels without looking at all of them for every selector."""

    def __init__(self, items: Iterable[tuple[T, Mapping[str, str]]], budget: _Budget) -> None:
        self._items = list(items)
        self._budget = budget
        self._by_key: dict[str, dict[str | None, list[tuple[T, Mapping[str, str]]]]] = {}

    def select(self, selector: Selector) -> list[T]:
        candidates = self._items
        narrowing = next((r for r in selector.requirements if r.operator is Operator.IN), None)
        if narrowing is not None:
            by_value = self._values_of(narrowing.key)
            self._budget.spend(min(len(by_value), len(narrowing.values)))
            values = narrowing.values if len(narrowing.values) < len(by_value) else by_value.keys()
            candidates = [item for value in values if value in narrowing.values for item in by_value.get(value, ())]
        self._budget.spend(1 + len(candidates) * (1 + len(selector.requirements)))
        return [item for item, labels in candidates if selector.matches(labels)]

    def _values_of(self, key: str) -> Mapping[str | None, list[tuple[T, Mapping[str, str]]]]:
        if key not in self._by_key:
            self._budget.spend(len(self._items))
            self._by_key[key] = defaultdict(list)
            for item in self._items:
                self._by_key[key][item[1].get(key)].append(item)
        return self._by_key[key]


@dataclass
class _Output:
    """Chains and sets; `size` counts the sets' members and what rules list in braces."""

    rules: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    sets: dict[str, tuple[str, Collection[str]]] = field(default_factory=dict)
    rule_count: int = 0
    size: int = 0


class _Compiler:
    def __init__(self, cluster: Cluster, refused: Mapping[Key, str]) -> None:
        self._cluster = cluster
        self._version = 4 if cluster.ipv6 is None else 6
        self._problems = dict(refused)
        self._budget = _Budget()
        self._namespaces = _LabelIndex(cluster.namespaces.items(), self._budget)
        self._pods: dict[str, _LabelIndex[PolicyPod]] = {}
        self._reads_cluster = False
        # What is accepted, and what the current policy adds to it.
        self._output = _Output()
        self._draft = _Output()

    def compile(self, policies: Sequence[ParsedPolicy], local: Sequence[PolicyPod]) -> CompiledPolicies:
        elements: set[Element] = set()
        # For each policy, the chains that it is part of: their direction, and one of their pods.
        members: dict[Key, dict[str, tuple[str, PolicyPod]]] = defaultdict(dict)
        sandboxing = {policy.key for policy in policies if sandboxes.makes_sandbox(policy.policy)}
        for (direction, _), (pod, isolating) in self._isolated(policies, local).items():
            # Names of ports mean the pod's own ports when it is asked, so pods that differ in them get two chains.
            names = pod.ports if direction == INGRESS else ()
            chain = _name(direction, [str(key) for key in isolating], names)
            self._output.rules.setdefault(chain, [])
            for key in isolating:
                members[key][chain] = (direction, pod)
            address = self._address(pod)
            elements |= {Element(direction, str(address), f"jump {chain}"), Element("itself", f"{address} . {address}")}
            if direction == EGRESS and not sandboxing.isdisjoint(isolating):
                elements.add(Element(sandboxes.SANDBOXED, str(address), f"jump {chain}"))
                elements.update(
                    [Element(sandboxes.RESOLVING, str(address))] if sandboxes.has_network(pod.labels) else ()
                )
        for policy in policies:
            if policy.key in members and policy.key not in self._problems:
                try:
                    self._add(policy, members[policy.key])
                except ValueError as error:
                    self._problems[policy.key] = str(error)
        sets = self._output.sets
        elements.update(Element(name, member) for name, (_, listed) in sets.items() for member in listed)
        return CompiledPolicies(
            {name: declaration for name, (declaration, _) in sets.items()},
            {chain: (*dict.fromkeys(rules), "drop") for chain, rules in self._output.rules.items()},
            frozenset(elements),
            self._problems,
            self._reads_cluster,
        )

    def _isolated(
        self, policies: Sequence[ParsedPolicy], local: Sequence[PolicyPod]
    ) -> dict[tuple[str, IPv4Address], tuple[PolicyPod, list[Key]]]:
        """By direction and address: the pod, and the policies that select it."""
        pods = [pod for pod in local if self._address(pod) is not None]
        index = _LabelIndex(((pod, pod.labels) for pod in pods), self._budget)
        isolated: dict[tuple[str, IPv4Address], tuple[PolicyPod, list[ParsedPolicy]]] = {}
        for policy in policies if pods else ():
            try:
                selected = index.select(policy.selector)
            except ValueError as error:
                self._problems[policy.key] = f"podSelector is taken to select all pods: {error}"
                selected = pods
            for direction in policy.directions:
                for pod in selected:
                    isolated.setdefault((direction, pod.address), (pod, []))[1].append(policy)
        return {where: (pod, [each.key for each in deciding(own)]) for where, (pod, own) in isolated.items()}

    def _add(self, policy: ParsedPolicy, chains: Mapping[str, tuple[str, PolicyPod]]) -> None:
        """Add all that a policy allows, or nothing of it."""
        self._budget.spend(policy.size * _STEPS_PER_ITEM)
        self._draft = _Output(rule_count=self._output.rule_count, size=self._output.size)
        namespace = policy.key.namespace
        for direction, rules in policy.rules.items():
            own = {chain: pod for chain, (its_direction, pod) in chains.items() if its_direction == direction}
            for rule in (*rules, *self._implied_rules(policy)) if direction == INGRESS else rules:
                peers = self._peer_matches(namespace, direction, rule)
                named = [self._named_egress(namespace, rule)] if direction != INGRESS and rule.named_ports else []
                if direction == EGRESS and self._selects_proxy(namespace, rule):
                    named.append(self._to_proxies(rule))
                for chain, pod in own.items():
                    ports = self._port_matches(rule, pod.port_numbers if direction == INGRESS else {})
                    texts = [" ".join(filter(None, (peer, port, "return"))) for peer in peers for port in ports]
                    self._draft.rules[chain] += [*texts, *named]
                    self._count(len(texts) + len(named), sum(text.count(",") for text in texts))
        for chain, texts in self._draft.rules.items():
            self._output.rules[chain] += texts
        self._output.sets |= self._draft.sets
        self._output.rule_count, self._output.size = self._draft.rule_count, self._draft.size

    def _count(self, rules: int, elements: int) -> None:
        self._budget.spend(1 + rules * _STEPS_PER_ITEM + elements)
        self._draft.rule_count += rules
        self._draft.size += elements
        if self._draft.rule_count > MAX_RULES:
            raise PolicyError(f"the policies of its namespace need more than {MAX_RULES:,} rules on this node")
        if self._draft.size > MAX_ELEMENTS:
            raise PolicyError(f"the policies of its namespace list more than {MAX_ELEMENTS:,} addresses and ports")

    def _set(self, name: str, declaration: str, members: Iterable[str]) -> str:
        """Make a set unless it exists; `members` is read only then."""
        if name not in self._output.sets and name not in self._draft.sets:
            listed = set(members)
            # A set costs the kernel as much as a rule.
            self._count(1, len(listed))
            self._draft.sets[name] = (declaration, listed)
        return f"@{name}"

    # --- peers

    def _peer_matches(self, namespace: str, direction: str, rule: Rule) -> list[str]:
        """Alternatives that match the rule's peers; an empty text matches everybody."""
        if rule.from_outside:
            # A pod of another node that has connected to such an address arrives masqueraded as its node.
            translated = f"ct status dnat ct original ip daddr != {(self._cluster.ipv6 or self._cluster).services}"
            return [*self._peer_matches(namespace, direction, self._no_pods_rule), translated]
        ranges = rule.ranges[self._version]
        if rule.any_peer or (ranges and ranges[0] == (0, (1 << (32 if self._version == 4 else 128)) - 1)):
            return [""]
        if ranges and direction == INGRESS and self._version == 4:
            ranges = self._with_gateways(ranges)
        match = "ip saddr" if direction == INGRESS else "ip daddr"
        kind = IPv4Address if self._version == 4 else IPv6Address
        matches = []
        if len(ranges) > _MAX_INLINE_RANGES:
            members = (_range_text(kind(first), kind(last)) for first, last in ranges)
            name = _name("ranges", namespace, ranges)
            matches.append(f"{match} {self._set(name, '{ type ipv4_addr; flags interval; }', members)}")
        elif ranges:
            prefixes = (str(n) for first, last in ranges for n in summarize_address_range(kind(first), kind(last)))
            matches.append(f"{match} {{ {', '.join(prefixes)} }}")
        if rule.selectors:
            with_proxies = direction == INGRESS and self._selects_proxy(namespace, rule)
            name = _name("pods-and-proxies" if with_proxies else "pods", namespace, rule.digest)
            addresses = self._peer_addresses(namespace, rule, with_proxies=with_proxies)
            matches.append(f"{match} {self._set(name, '{ type ipv4_addr; }', addresses)}")
        return matches

    def _peer_addresses(self, namespace: str, rule: Rule, *, with_proxies: bool) -> Iterator[str]:
        addresses = [pod.address for pod in self._selected(namespace, rule)]
        addresses += (node.proxy_address for node in self._cluster.nodes if with_proxies)
        ipv6 = self._cluster.ipv6
        yield from map(str, addresses if ipv6 is None else filter(None, map(ipv6.address, addresses)))

    def _selects_proxy(self, namespace: str, rule: Rule) -> bool:
        return bool(self._cluster.nodes) and selects_proxy(rule, namespace, self._cluster.namespaces)

    def _to_proxies(self, rule: Rule) -> str:
        """A pod reaches a proxy at its node's address. Only the proxy's ports are opened there."""
        listeners = (listener for node in self._cluster.nodes for listener in node.listeners)
        members = (
            f"{listener.address} . tcp . {listener.port}"
            for listener in listeners
            if listener.address.version == self._version and listener.is_among_ports_of(rule)
        )
        name = _name("proxies", rule.any_port, rule.ports, sorted(rule.named_ports))
        return f"ip daddr . meta l4proto . th dport {self._set(name, _ADDRESSES_AND_PORTS, members)} return"

    def _implied_rules(self, policy: ParsedPolicy) -> list[Rule]:
        """The rules for ingress that a policy has without listing them."""
        if policy.is_default:
            return [self._no_pods_rule]
        return [self._nodes_rule] if asks_for(policy.policy, ADMIT_NODES) else []

    @cached_property
    def _nodes_rule(self) -> Rule:
        """The rule that admits all nodes, by IPv4."""
        return _rule_for({4: merged((int(node), int(node)) for node in self._cluster.gateways), 6: []})

    @cached_property
    def _no_pods_rule(self) -> Rule:
        """The rule that admits all but pods. What else may reach a pod is up to Services and `trusted_networks`."""
        ends = [(node.gateway + 1, node.proxy_address - 1) for node in self._cluster.nodes]
        if not ends:
            # A CNI plugin may give any address to a pod or to a node, so only the known pods can be kept out.
            self._reads_cluster = True
            ends = [(pod.address, pod.address) for pods in self._cluster.pods.values() for pod in pods]
        if (ipv6 := self._cluster.ipv6) is None:
            return _rule_for({4: without((0, 2**32 - 1), ((int(first), int(last)) for first, last in ends))})
        holes = ((int(ipv6.address(first) or 0), int(ipv6.address(last) or 0)) for first, last in ends)
        return _rule_for({6: without((0, 2**128 - 1), holes)})

    def _with_gateways(self, ranges: Sequence[Interval]) -> Sequence[Interval]:
        """A range that admits a node admits the address that the node has in the pod network."""
        gateways = self._cluster.gateways
        self._budget.spend(len(gateways))
        admitted = [int(gateway) for node, gateway in gateways.items() if contains(ranges, int(node))]
        return merged([*ranges, *((gateway, gateway) for gateway in admitted)]) if admitted else ranges

    def _selected(self, namespace: str, rule: Rule) -> Iterator[PolicyPod]:
        """The pods that the rule's selectors choose; some may come twice."""
        for namespaces, pods in rule.selectors:
            self._reads_cluster |= namespaces is not None
            for name in [namespace] if namespaces is None else self._namespaces.select(namespaces):
                if name not in self._pods:
                    labelled = ((pod, pod.labels) for pod in self._cluster.pods.get(name, ()))
                    self._pods[name] = _LabelIndex(labelled, self._budget)
                yield from self._pods[name].select(pods)

    def _address(self, pod: PolicyPod) -> Address | None:
        ipv6 = self._cluster.ipv6
        return pod.address if ipv6 is None else ipv6.address(pod.address)

    # --- ports

    def _port_matches(self, rule: Rule, numbers: Mapping[tuple[str, str], int]) -> list[str]:
        """One match per protocol; `numbers` are the ports that names mean. An empty text matches every port."""
        if rule.any_port:
            return [""]
        self._budget.spend(len(rule.named_ports) + sum(len(listed or ()) for listed in rule.ports.values()))
        named = [(port[1], numbers[port]) for port in rule.named_ports if port in numbers]
        matches = []
        for protocol in PROTOCOLS:
            listed = rule.ports.get(protocol, ())
            if listed is None:
                matches.append(f"meta l4proto {protocol.lower()}")
            elif ranges := merged([*listed, *((n, n) for its_protocol, n in named if its_protocol == protocol)]):
                texts = (f"{first}-{last}" if last > first else str(first) for first, last in ranges)
                matches.append(f"meta l4proto {protocol.lower()} th dport {{ {', '.join(texts)} }}")
        return matches

    def _named_egress(self, namespace: str, rule: Rule) -> str:
        """Ports by name on the way out are those of the pods that are asked: each has its own number."""
        name = _name("named", namespace, rule.any_peer, rule.digest, rule.ranges, sorted(rule.named_ports))
        set_name = self._set(name, _ADDRESSES_AND_PORTS, self._named_ports(namespace, rule))
        return f"ip daddr . meta l4proto . th dport {set_name} return"

    def _named_ports(self, namespace: str, rule: Rule) -> Iterator[str]:
        ranges = rule.ranges[self._version]
        pods = list(self._selected(namespace, rule))
        if rule.any_peer or ranges:
            self._reads_cluster = True
            for others in self._cluster.pods.values():
                self._budget.spend(1 + len(others))
                pods += (pod for pod in others if rule.any_peer or contains(ranges, int(self._address(pod) or 0)))
        self._budget.spend(len(pods) * len(rule.named_ports))
        for pod in pods:
            for port in rule.named_ports:
                if port in pod.port_numbers and (address := self._address(pod)) is not None:
                    yield f"{address} . {port[1].lower()} . {pod.port_numbers[port]}"


def _rule_for(ranges: Mapping[int, Sequence[Interval]]) -> Rule:
    return Rule(
        any_peer=False, any_port=True, ranges=ranges, selectors=(), digest="", ports={}, named_ports=frozenset()
    )


def _range_text(first: Address, last: Address) -> str:
    """As nft prints it, so that it can be compared."""
    size = int(last) - int(first) + 1
    if size == 1:
        return str(first)
    if size.bit_count() == 1 and int(first) % size == 0:
        return f"{first}/{first.max_prefixlen - size.bit_length() + 1}"
    return f"{first}-{last}"


def _name(kind: str, *identity: object) -> str:
    return f"{kind}-{hashlib.sha256(repr(identity).encode()).hexdigest()[:16]}"
