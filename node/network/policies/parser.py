"""A NetworkPolicy as checked values: selectors, and sorted intervals of addresses and ports. Pure.

Stored policies may be older than today's validation, so nothing reaches a rule that was not parsed here.
"""

from __future__ import annotations

import hashlib
import json
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from kybern.api import selectors
from kybern.api.records.compose.docker_network import DEFAULT_POLICY, FROM_OUTSIDE, asks_for, is_default_policy
from kybern.api.selectors import Selector
from kybern.api.syntax import ip
from kybern.api.types.policies import EgressRule, IngressRule, IPBlock, NetworkPolicy, PolicyPort

INGRESS = "ingress"
EGRESS = "egress"
PROTOCOLS = ("TCP", "UDP", "SCTP")
MAX_PORT = 65535

# The first and the last number.
Interval = tuple[int, int]
ALL_PORTS = (1, MAX_PORT)


class PolicyError(ValueError):
    """A policy cannot be compiled; the message says why."""


@dataclass(frozen=True)
class Rule:
    """One item of `ingress` or `egress`."""

    # Whether it names no peers, or no ports, and so allows all.
    any_peer: bool
    any_port: bool
    # By IP version.
    ranges: Mapping[int, Sequence[Interval]]
    # Namespace selector (None: the policy's own namespace) and pod selector; and a digest of them.
    selectors: tuple[tuple[Selector | None, Selector], ...]
    digest: str
    # By protocol; None for all of its ports.
    ports: Mapping[str, Sequence[Interval] | None]
    # Name and protocol.
    named_ports: frozenset[tuple[str, str]]
    # Whether it admits the peers that `FROM_OUTSIDE` describes.
    from_outside: bool = False

    def tcp_ports(self, numbers: Mapping[tuple[str, str], int]) -> list[Interval]:
        """The TCP ports that it allows at a pod whose named ports have these numbers."""
        listed = self.ports.get("TCP", ())
        if self.any_port or listed is None:
            return [ALL_PORTS]
        named = (numbers[port] for port in self.named_ports if port[1] == "TCP" and port in numbers)
        return merged([*listed, *((number, number) for number in named)])


class ParsedPolicy:
    """One version of a policy. Each part is parsed when it is first needed, and once."""

    def __init__(self, policy: NetworkPolicy) -> None:
        self.policy = policy
        self.key = policy.key
        self.is_default = is_default_policy(policy.spec.pod_selector)

    @cached_property
    def directions(self) -> Collection[str]:
        """The directions in which it isolates its pods. Without types: ingress, and egress if it has such rules."""
        spec = self.policy.spec
        if spec.policy_types:
            return {INGRESS, EGRESS}.intersection(kind.lower() for kind in spec.policy_types)
        return {INGRESS, EGRESS} if spec.egress else {INGRESS}

    @cached_property
    def size(self) -> int:
        """The number of its rules, ports, peers, ranges and selector requirements."""
        spec = self.policy.spec
        rules: list[IngressRule | EgressRule] = [*spec.ingress, *spec.egress]
        peers = [peer for rule in rules for peer in rule.peers]
        label_selectors = [spec.pod_selector, *(s for p in peers for s in (p.pod_selector, p.namespace_selector) if s)]
        return (
            1
            + sum(1 + len(rule.ports) for rule in rules)
            + sum(1 + (len(peer.ip_block.excluded) if peer.ip_block else 0) for peer in peers)
            + sum(len(part or ()) for selector in label_selectors for part in selector.values())
        )

    @cached_property
    def selector(self) -> Selector:
        """Which pods it isolates.

        Raises:
            ValueError: when the selector cannot be read.
        """
        written = self.policy.spec.pod_selector
        if self.is_default:
            labels = {key: value for key, value in written["matchLabels"].items() if key != DEFAULT_POLICY}
            written = written | {"matchLabels": labels}
        return selectors.from_label_selector(written) or selectors.EVERYTHING

    def isolates(self, labels: Mapping[str, str]) -> bool:
        """Whether it selects a pod with these labels. A selector that cannot be read selects all."""
        try:
            return self.selector.matches(labels)
        except ValueError:
            return True

    @cached_property
    def rules(self) -> Mapping[str, Sequence[Rule]]:
        """What it allows, by direction.

        Raises:
            ValueError: when a value cannot be read.
        """
        spec = self.policy.spec
        written: dict[str, Sequence[IngressRule | EgressRule]] = {INGRESS: spec.ingress, EGRESS: spec.egress}
        rules = {direction: [_rule(rule) for rule in written[direction]] for direction in self.directions}
        if INGRESS in rules and asks_for(self.policy, FROM_OUTSIDE):
            rules[INGRESS] = [replace(rule, any_peer=False, from_outside=rule.any_peer) for rule in rules[INGRESS]]
        return rules


def deciding(isolating: Iterable[ParsedPolicy]) -> list[ParsedPolicy]:
    """Of the policies that isolate one pod in one direction, those that apply. Default policies give way to others."""
    isolating = list(isolating)
    return [policy for policy in isolating if not policy.is_default] or isolating


def merged(intervals: Iterable[Interval]) -> list[Interval]:
    """The same numbers in sorted intervals that neither overlap nor touch; nftables refuses overlaps."""
    result: list[Interval] = []
    for first, last in sorted(intervals):
        if result and first <= result[-1][1] + 1:
            result[-1] = (result[-1][0], max(result[-1][1], last))
        else:
            result.append((first, last))
    return result


def contains(intervals: Sequence[Interval], number: int) -> bool:
    """Whether a number is in one of these merged intervals."""
    after = bisect_right(intervals, number, key=lambda interval: interval[0])
    return after > 0 and number <= intervals[after - 1][1]


def _rule(rule: IngressRule | EgressRule) -> Rule:
    ranges: dict[int, list[Interval]] = {4: [], 6: []}
    label_selectors: dict[str, tuple[Selector | None, Selector]] = {}
    for peer in rule.peers:
        if peer.ip_block is not None:
            version, intervals = _block(peer.ip_block)
            ranges[version] += intervals
        else:
            label_selectors[json.dumps([peer.namespace_selector, peer.pod_selector], sort_keys=True)] = (
                selectors.from_label_selector(peer.namespace_selector),
                selectors.from_label_selector(peer.pod_selector) or selectors.EVERYTHING,
            )
    return Rule(
        any_peer=not rule.peers,
        any_port=not rule.ports,
        ranges={version: merged(intervals) for version, intervals in ranges.items()},
        selectors=tuple(label_selectors.values()),
        digest=hashlib.sha256("".join(sorted(label_selectors)).encode()).hexdigest(),
        ports=_ports(rule.ports),
        named_ports=frozenset((port.port, port.protocol) for port in rule.ports if isinstance(port.port, str)),
    )


def _ports(ports: Sequence[PolicyPort]) -> dict[str, Sequence[Interval] | None]:
    numbers: dict[str, list[Interval]] = defaultdict(list)
    for port in ports:
        if port.protocol not in PROTOCOLS:
            raise PolicyError(f"{port.protocol[:64]!r} is not a protocol")
        if isinstance(port.port, int):
            last = port.port if port.end_port is None else port.end_port
            if not 0 < port.port <= last <= MAX_PORT:
                raise PolicyError(f"{port.port}-{last} is not a range of ports")
            numbers[port.protocol].append((port.port, last))
    result: dict[str, Sequence[Interval] | None] = {protocol: merged(listed) for protocol, listed in numbers.items()}
    return result | {port.protocol: None for port in ports if port.port is None}


def _block(block: IPBlock) -> tuple[int, list[Interval]]:
    """The IP version, and the range without its exceptions."""
    version, whole = _cidr(block.cidr)
    return version, without(whole, (hole for its_version, hole in map(_cidr, block.excluded) if its_version == version))


def without(whole: Interval, holes: Iterable[Interval]) -> list[Interval]:
    """The numbers of an interval that are in none of the holes."""
    (first, last), left = whole, []
    for start, end in merged(holes):
        if first < start and first <= last:
            left.append((first, min(start - 1, last)))
        first = max(first, end + 1)
    if first <= last:
        left.append((first, last))
    return left


def _cidr(text: str) -> tuple[int, Interval]:
    network = ip.parse_cidr(text)
    if network is None:
        raise PolicyError(f"ipBlock: {text[:64]!r} is not a CIDR range")
    first = int(network.network_address)
    return network.version, (first, first + (1 << network.max_prefixlen - network.prefixlen) - 1)
