"""Pods, packets between them, and whether a node's rules let a packet pass."""

from __future__ import annotations

import re
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from kybern.key import Key
from node.network.linux.nft import RulesetFragment
from node.network.policies.compiler import Cluster, PolicyPod


def pod(name: str, address: str, namespace: str = "shop", *ports: tuple[str, str, int], **labels: str) -> PolicyPod:
    return PolicyPod(Key(namespace, name), labels, IPv4Address(address), ports)


DB = pod("db", "10.244.1.2", "shop", ("sql", "TCP", 5432), app="db")
WEB = pod("web", "10.244.1.3", "shop", ("sql", "TCP", 99), ("dns", "UDP", 53), app="web")
FAR = pod("far", "10.244.2.3", "other", ("sql", "TCP", 7777), app="web")
CLUSTER = Cluster({"shop": [DB, WEB], "other": [FAR]}, {"shop": {"team": "a"}, "other": {"team": "b"}})


class Packet(NamedTuple):
    source: str
    destination: str
    port: int = 5432
    protocol: str = "tcp"
    # The address that the client has connected to, if that was translated.
    original: str = ""


def passes(share: RulesetFragment, packet: Packet) -> bool:
    """Whether the packet gets through, both ways into the rules taken."""
    if packet.source == packet.destination:
        return True
    for direction, address in (("egress", packet.source), ("ingress", packet.destination)):
        jump = next((e.value for e in share.elements if (e.set, e.key) == (direction, address)), "")
        if jump and not any(_returns(rule, packet, share) for rule in share.chains[jump.removeprefix("jump ")]):
            return False
    return True


def _returns(rule: str, packet: Packet, share: RulesetFragment) -> bool:
    members = {(e.set, e.key) for e in share.elements}
    if rule == "drop":
        return False
    rest = rule.removesuffix("return").strip()
    if port_match := re.fullmatch(r"ip daddr \. meta l4proto \. th dport @(\S+)", rest):
        return (port_match[1], f"{packet.destination} . {packet.protocol} . {packet.port}") in members
    if port_match := re.match(r"ct status dnat ct original ip daddr != (\S+) ", rest):
        if not packet.original or IPv4Address(packet.original) in IPv4Network(port_match[1]):
            return False
        rest = rest[port_match.end() :]
    if port_match := re.match(r"ip ([sd])addr (@\S+|\{[^}]*\}) ?", rest):
        address = packet.source if port_match[1] == "s" else packet.destination
        if port_match[2][0] == "@" and (port_match[2][1:], address) not in members:
            return False
        if port_match[2][0] == "{" and not any(
            IPv4Address(address) in IPv4Network(n) for n in port_match[2].strip("{ }").split(", ")
        ):
            return False
        rest = rest[port_match.end() :]
    if port_match := re.match(r"meta l4proto (\S+) ?", rest):
        if packet.protocol != port_match[1]:
            return False
        rest = rest[port_match.end() :]
    if port_match := re.match(r"th dport \{ ([^}]*) \}", rest):
        ranges = [part.partition("-") for part in port_match[1].split(", ")]
        if not any(int(first) <= packet.port <= int(last or first) for first, _, last in ranges):
            return False
        rest = rest[port_match.end() :]
    assert not rest, f"what is {rest}?"
    return True


TO_DB = {"podSelector": {"matchLabels": {"app": "db"}}}
db, web, far, outside = (str(p.address) for p in (DB, WEB, FAR, pod("x", "203.0.113.9")))
