"""NetworkPolicies as rules of nftables. Pure.

A pod of this node that a policy selects is an element of the map `ingress` or `egress`, which sends its packets to a
chain. The chain returns what one of the pod's policies allows, and drops the rest. Pods with the same policies share a
chain; pods that a rule admits are elements of a set, so that a pod that comes or goes changes elements and no rules.

Every packet in a connection's original direction is checked, so a new policy also cuts open connections. Replies pass.
Traffic between a pod and its own node is not forwarded, so it always passes, as Kubernetes requires.
"""

from __future__ import annotations

import hashlib
import json
import logging
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Any

from kybern.api import selectors
from kybern.api.selectors import Selector
from kybern.api.types.policies import IPBlock, NetworkPolicy, PolicyPeer, PolicyPort
from kybern.key import Key
from node.network.addresses import Address, Network, collapsed
from node.network.nft import Element, Share

log = logging.getLogger(__name__)

INGRESS, EGRESS = "ingress", "egress"

# Of the family `inet`.
POLICY_TABLE = "kybern-policies"
HOOKS = {"forward": "{ type filter hook forward priority filter - 10; policy accept; }"}

_FRAME_SETS = {
    INGRESS: "{ type ipv4_addr : verdict; }",
    EGRESS: "{ type ipv4_addr : verdict; }",
    "itself": "{ type ipv4_addr . ipv4_addr; }",
}
_FRAME = (
    "ct direction reply accept",
    "ct state related accept",
    # A pod that reaches itself through a Service.
    "ip saddr . ip daddr @itself accept",
    f"ip saddr vmap @{EGRESS}",
    f"ip daddr vmap @{INGRESS}",
)
_PROTOCOLS = ("TCP", "UDP", "SCTP")


@dataclass(frozen=True)
class PolicyPod:
    """What policies see of a pod."""

    key: Key
    labels: Mapping[str, str]
    address: Address
    # Named ports: name, protocol, number.
    ports: tuple[tuple[str, str, int], ...] = ()


@dataclass
class Cluster:
    """The pods of the cluster by namespace, and the namespaces' labels."""

    pods: Mapping[str, Collection[PolicyPod]]
    namespaces: Mapping[str, Mapping[str, str]]
    # The IP version, 4 or 6. Rules always use IPv4 keywords; node.network.words translates them.
    version: int = 4


@dataclass
class _Output:
    sets: dict[str, str] = field(default_factory=dict)
    chains: dict[str, tuple[str, ...]] = field(default_factory=dict)
    elements: set[Element] = field(default_factory=set)


def directions(policy: NetworkPolicy) -> Collection[str]:
    """The directions in which a policy isolates its pods. Without types: ingress, and egress if it has such rules."""
    types = policy.spec.policy_types
    if types:
        return {t.lower() for t in types}
    return {INGRESS, EGRESS} if policy.spec.egress else {INGRESS}


def compile_policies(policies: Iterable[NetworkPolicy], local: Iterable[PolicyPod], cluster: Cluster) -> Share:
    """The rules for the pods of this node.

    Args:
        policies: all of the cluster.
        local: this node's pods that have an address of their own.
        cluster: whom the rules may admit.
    """
    by_namespace: dict[str, list[tuple[NetworkPolicy, Selector]]] = defaultdict(list)
    for policy in sorted(policies, key=lambda p: p.key):
        selector = selectors.from_label_selector(policy.spec.pod_selector) or selectors.EVERYTHING
        by_namespace[policy.metadata.namespace].append((policy, selector))
    output = _Output(dict(_FRAME_SETS), {"forward": _FRAME})
    for pod in local:
        chosen = [policy for policy, selector in by_namespace[pod.key.namespace] if selector.matches(pod.labels)]
        for direction in (INGRESS, EGRESS):
            isolating = [policy for policy in chosen if direction in directions(policy)]
            if isolating:
                chain = _isolate(direction, pod, isolating, cluster, output)
                output.elements.add(Element(direction, str(pod.address), f"jump {chain}"))
                output.elements.add(Element("itself", f"{pod.address} . {pod.address}"))
    return Share(output.sets, output.chains, frozenset(output.elements))


def _isolate(
    direction: str, pod: PolicyPod, policies: Sequence[NetworkPolicy], cluster: Cluster, output: _Output
) -> str:
    """The chain that says what these policies allow, made when no other pod has it."""
    # Names of ports mean the pod's own ports when it is asked, so pods that differ in them have chains of their own.
    names = pod.ports if direction == INGRESS else ()
    chain = _name(direction, [str(policy.key) for policy in policies], names)
    if chain not in output.chains:
        rules: list[str] = []
        for policy in policies:
            try:
                rules += list(_allowed(direction, pod, policy, cluster, output))
            except ValueError as error:
                log.warning("network policy %s allows nothing, for it cannot be read: %s", policy.key, error)
        output.chains[chain] = (*dict.fromkeys(rules), "drop")
    return chain


def _allowed(direction: str, pod: PolicyPod, policy: NetworkPolicy, cluster: Cluster, output: _Output) -> Iterator[str]:
    """The rules for what one policy lets pass."""
    namespace = policy.metadata.namespace
    if direction == INGRESS:
        for coming in policy.spec.ingress:
            peers = _Peers("saddr", namespace, coming.peers)
            yield from _allow(peers, _ports(coming.ports, pod.ports), bool(coming.ports), cluster, output)
        return
    for leaving in policy.spec.egress:
        peers = _Peers("daddr", namespace, leaving.peers)
        yield from _allow(peers, _ports(leaving.ports, ()), bool(leaving.ports), cluster, output)
        yield from _allow_named(peers, leaving.ports, cluster, output)


@dataclass(frozen=True)
class _Peers:
    """The other side of one rule. `field` is where a packet has its address."""

    field: str
    namespace: str
    peers: tuple[PolicyPeer, ...]

    def blocks(self, version: int) -> list[Network]:
        """The ranges of addresses of that version."""
        return collapsed(n for peer in self.peers if peer.ip_block for n in _ranges(peer.ip_block, version))

    def has_selectors(self) -> bool:
        """Whether pods are selected."""
        return any(peer.ip_block is None for peer in self.peers)

    def pods(self, cluster: Cluster) -> Iterator[PolicyPod]:
        """The pods that selectors choose; some may come twice."""
        for peer in self.peers:
            if peer.ip_block is not None:
                continue
            spaces: Iterable[str] = [self.namespace]
            if peer.namespace_selector is not None:
                wanted = selectors.from_label_selector(peer.namespace_selector)
                spaces = [name for name, labels in cluster.namespaces.items() if wanted and wanted.matches(labels)]
            pods = selectors.from_label_selector(peer.pod_selector)
            for space in spaces:
                for pod in cluster.pods.get(space, ()):
                    if pods is None or pods.matches(pod.labels):
                        yield pod


def _allow(peers: _Peers, ports: list[str], restricted: bool, cluster: Cluster, output: _Output) -> Iterator[str]:
    """The rules that let pass what is between the peers and those ports."""
    if restricted and not ports:
        # Its ports have names that mean nothing here.
        return
    for source in _matches(peers, cluster, output):
        for port in ports if restricted else [""]:
            yield " ".join(part for part in (source, port, "return") if part)


def _matches(peers: _Peers, cluster: Cluster, output: _Output) -> Iterator[str]:
    blocks = peers.blocks(cluster.version)
    if not peers.peers or any(block.prefixlen == 0 for block in blocks):
        yield ""
        return
    if blocks:
        yield f"ip {peers.field} {{ {', '.join(map(str, blocks))} }}"
    if peers.has_selectors():
        name = _name("pods", peers.namespace, _text(peers.peers))
        if name not in output.sets:
            output.sets[name] = "{ type ipv4_addr; }"
            output.elements.update(Element(name, str(pod.address)) for pod in peers.pods(cluster))
        yield f"ip {peers.field} @{name}"


def _allow_named(peers: _Peers, ports: Sequence[PolicyPort], cluster: Cluster, output: _Output) -> Iterator[str]:
    """Ports by name on the way out are those of the pods that are asked: each has its own number."""
    named = {(port.port, port.protocol) for port in ports if isinstance(port.port, str)}
    if not named:
        return
    blocks = peers.blocks(cluster.version)
    everybody = (pod for pods in cluster.pods.values() for pod in pods)
    if not peers.peers:
        pods: Iterable[PolicyPod] = everybody
    else:
        inside = [pod for pod in everybody if any(pod.address in block for block in blocks)] if blocks else []
        pods = [*inside, *peers.pods(cluster)]
    name = _name("named", peers.namespace, _text(peers.peers), sorted(map(str, named)))
    output.sets[name] = "{ type ipv4_addr . inet_proto . inet_service; }"
    for pod in pods:
        for port, protocol, number in pod.ports:
            if (port, protocol) in named:
                output.elements.add(Element(name, f"{pod.address} . {protocol.lower()} . {number}"))
    yield f"ip daddr . meta l4proto . th dport @{name} return"


def _ports(ports: Sequence[PolicyPort], names: Sequence[tuple[str, str, int]]) -> list[str]:
    """One match per protocol. `names` are the ports that names mean."""
    found: dict[str, list[str]] = defaultdict(list)
    open_to_all = {port.protocol for port in ports if port.port is None}
    for port in ports:
        if isinstance(port.port, int):
            found[port.protocol].append(f"{port.port}-{port.end_port}" if _is_range(port) else str(port.port))
        elif port.port is not None:
            found[port.protocol] += [
                str(n) for name, protocol, n in names if (name, protocol) == (port.port, port.protocol)
            ]
    matches = [f"meta l4proto {protocol.lower()}" for protocol in _PROTOCOLS if protocol in open_to_all]
    for protocol in _PROTOCOLS:
        if found[protocol] and protocol not in open_to_all:
            matches.append(f"meta l4proto {protocol.lower()} th dport {{ {', '.join(_merged(found[protocol]))} }}")
    return matches


def _is_range(port: PolicyPort) -> bool:
    return port.end_port is not None and isinstance(port.port, int) and port.end_port > port.port


def _merged(ports: Iterable[str]) -> list[str]:
    """The ranges without overlaps, which nftables refuses."""
    ranges: list[list[int]] = []
    for first, last in sorted((int(a), int(b or a)) for a, _, b in (text.partition("-") for text in ports)):
        if ranges and first <= ranges[-1][1] + 1:
            ranges[-1][1] = max(ranges[-1][1], last)
        else:
            ranges.append([first, last])
    return [f"{first}-{last}" if last > first else str(first) for first, last in ranges]


def _ranges(block: IPBlock, version: int) -> list[Network]:
    """The range without its exceptions; nothing when it is one of the other version."""
    whole = ip_network(block.cidr, strict=False)
    left = [whole] if whole.version == version else []
    for text in block.excluded:
        hole = ip_network(text, strict=False)
        left = [part for each in left for part in _without(each, hole)]
    return left


def _without(whole: Network, hole: Network) -> Iterable[Network]:
    if isinstance(whole, IPv4Network) and isinstance(hole, IPv4Network):
        return [] if whole.subnet_of(hole) else whole.address_exclude(hole) if hole.subnet_of(whole) else [whole]
    if isinstance(whole, IPv6Network) and isinstance(hole, IPv6Network):
        return [] if whole.subnet_of(hole) else whole.address_exclude(hole) if hole.subnet_of(whole) else [whole]
    return [whole]


def _text(peers: Sequence[PolicyPeer]) -> str:
    chosen: list[Any] = [[peer.namespace_selector, peer.pod_selector] for peer in peers if peer.ip_block is None]
    blocks = [[peer.ip_block.cidr, *peer.ip_block.excluded] for peer in peers if peer.ip_block is not None]
    return json.dumps([chosen, blocks], sort_keys=True)


def _name(kind: str, *identity: object) -> str:
    return f"{kind}-{hashlib.sha256(repr(identity).encode()).hexdigest()[:16]}"
