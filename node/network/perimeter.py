"""Keeps other machines away from pods, cluster IPs and tunnels. Reads Nodes and settings, writes one table of nftables.

The table drops, and no other table can accept what it has dropped. So it holds beside either backend of service
routing, Docker and a host's firewall, in whatever order they write their rules.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv4Network

from kybern.api.records.nodes import node_network
from kybern.api.types import Node
from kybern.client.informer import Informer
from kybern.clock import Clock
from kybern.config import validation
from kybern.config.live import LiveSettings
from node.network.ipam import Address, Network, collapsed, gateway_of, parse_address
from node.network.linux.commands import RoutingError
from node.network.linux.host_addresses import links_in_network_of, read_addresses
from node.network.linux.links import BRIDGE
from node.network.linux.nft import Element, RulesetFragment, Table
from node.network.overlay import probes, wireguard_keys
from node.network.overlay.paths import sealed
from node.network.overlay.peers import peers_of
from node.network.overlay.transport import ALWAYS_TUNNELLED
from node.network.overlay.vxlan import VNI, VXLAN
from node.network.overlay.wireguard import WIREGUARD
from node.network.rule_sync import RuleSyncLoop
from node.network.settings import OUTSIDE_MARK, NetworkSettings
from node.network.source_guard import SOURCE_TABLE

_HOOKS = {
    # After connection tracking, and before Services translate the destination.
    "prerouting": "{ type filter hook prerouting priority -150; policy accept; }",
    "input": "{ type filter hook input priority -20; policy accept; }",
    # After service routing, which refuses clients of a Service without endpoints.
    "forward": "{ type filter hook forward priority 10; policy accept; }",
    # Before service routing masquerades.
    "postrouting": "{ type nat hook postrouting priority 90; policy accept; }",
    # And after that.
    "leaving": "{ type filter hook postrouting priority 110; policy accept; }",
}
_SETS = {
    "nodes": "{ type ipv4_addr; }",
    "ip-pods": "{ type ipv4_addr; flags interval; }",
    "ip6-pods": "{ type ipv6_addr; flags interval; }",
    "ip-own-pods": "{ type ipv4_addr; flags interval; }",
    "ip6-own-pods": "{ type ipv6_addr; flags interval; }",
    "ip-sealed": "{ type ipv4_addr; flags interval; }",
    "ip6-sealed": "{ type ipv6_addr; flags interval; }",
}
_TUNNELS = f"{VXLAN}, {WIREGUARD}"
# The bridges of a host's own containers and virtual machines: Docker, Podman, libvirt, LXC, LXD and Incus.
_GUEST_BRIDGES = ("docker*", "br-*", "podman*", "cni-podman*", "virbr*", "lxcbr*", "lxdbr*", "incusbr*")
_RESYNC_INTERVAL = 60.0
_RESYNC_DUTY_CYCLE = 0.02


@dataclass(frozen=True)
class Members:
    """The addresses of the cluster's nodes, the ranges of their pods, and this node's range.

    `sealed` are the ranges that NAT lies in front of. The addresses of those nodes mean nothing here, and are left out.
    """

    addresses: frozenset[IPv4Address] = frozenset()
    pods: frozenset[IPv4Network] = frozenset()
    own: IPv4Network | None = None
    sealed: frozenset[IPv4Network] = frozenset()


@dataclass(frozen=True)
class Host:
    """Whether an interface has the node's address, and the indexes of those that are in its network."""

    has_address: bool = True
    links: tuple[int, ...] = ()


@dataclass(frozen=True)
class _Family:
    """IPv4 or IPv6. `ip` is nft's word for it, and `source` is what other nodes know this one by."""

    ip: str
    pods: Network
    services: Network
    trusted: Sequence[Network]
    source: Address | None
    # The same within a tunnel.
    gateway: Address | None

    @property
    def is_open(self) -> bool:
        return any(network.prefixlen == 0 for network in self.trusted)

    def from_trusted(self, rest: str) -> list[str]:
        return [f"{self.ip} saddr {_listed(self.trusted)} {rest}"] if self.trusted else []


def members_of(nodes: Iterable[Node], settings: NetworkSettings) -> Members:
    """The nodes that the pod network would route to, and this one. Pure."""
    peers = peers_of(nodes, "", settings.pods)
    own = next((peer for peer in peers if peer.name == settings.node), None)
    others = () if own is None or settings.by_cni else (peer for peer in peers if peer is not own and sealed(own, peer))
    behind_nat = frozenset(peer.pods for peer in others)
    addresses = frozenset(peer.address for peer in peers if peer.pods not in behind_nat)
    return Members(addresses, frozenset(peer.pods for peer in peers), own.pods if own else None, behind_nat)


def compile_perimeter(
    settings: NetworkSettings, trusted: Sequence[Network], members: Members, host: Host
) -> RulesetFragment:
    """The whole table. Nodes are elements of sets, so a packet passes the same rules in a cluster of any size. Pure."""
    families = _families(settings, collapsed(trusted), members, host)
    chains: dict[str, list[str]] = {name: [] for name in _HOOKS}
    # Returns for a packet that came by the way back to its source. A host with two interfaces in one network answers
    # ARP on both, so its packets arrive on either.
    either_link = [f"iif {_listed(host.links)} return"] if len(host.links) > 1 else []
    chains["reverse-path"] = ["fib saddr . iif oif exists return", *either_link, "drop"]
    parts = [] if settings.by_cni else [_probe_rules(members), _tunnel_rules(settings, families[0])]
    for family in families:
        parts += [] if settings.by_cni else [_path_rules(family, has_sealed=bool(members.sealed))]
        if settings.transport == "wireguard":
            parts.append({"prerouting": [f"{family.ip} saddr {family.pods} iifname != {_inside(WIREGUARD)} drop"]})
        if not family.is_open:
            parts += [_arrival_rules(settings, family), _forward_rules(settings, family)]
        parts += [] if settings.by_cni else [_source_rules(family)]
    for part in parts:
        for name, rules in part.items():
            chains.setdefault(name, []).extend(rules)
    return RulesetFragment(_SETS, {name: tuple(rules) for name, rules in chains.items()}, _elements(settings, members))


def _families(settings: NetworkSettings, trusted: Sequence[Network], members: Members, host: Host) -> list[_Family]:
    trusted4, trusted6 = ([network for network in trusted if network.version == version] for version in (4, 6))
    address = settings.address if host.has_address else None
    own = None if members.own is None else gateway_of(members.own).ip
    families = [_Family("ip", settings.pods, settings.services, trusted4, address, own)]
    # Without dual stack, IPv6 forwarding is not ours.
    if (ipv6 := settings.ipv6) is not None:
        # Nodes do not publish IPv6 addresses.
        gateway = None if own is None else ipv6.address(own)
        families.append(_Family("ip6", ipv6.pods, ipv6.services, trusted6, gateway, gateway))
    return families


def _probe_rules(members: Members) -> dict[str, list[str]]:
    """The agent has read a probe by the time it is routed. On a bridged uplink, prerouting comes before that."""
    if members.own is None:
        return {}
    probe = f"ip daddr {members.own.network_address} udp dport {probes.PORT}"
    return {"prerouting": [f"{probe} accept"], "input": [f"{probe} drop"], "forward": [f"{probe} drop"]}


def _path_rules(family: _Family, *, has_sealed: bool) -> dict[str, list[str]]:
    """TCP keeps to the MTU of a path without ICMP, and pods behind NAT are reached only within WireGuard."""
    ip, pods, inside = family.ip, family.pods, _inside(WIREGUARD)
    rules = {"forward": [f"tcp flags & syn != 0 {ip} daddr {pods} tcp option maxseg size set rt mtu"]}
    if has_sealed:
        rules["prerouting"] = [f"{ip} saddr @{ip}-sealed iifname != {inside} drop"]
        rules["leaving"] = [
            f"{ip} daddr @{ip}-sealed oifname != {inside} drop",
            # What this node relays.
            f"{ip} saddr @{ip}-sealed {ip} daddr {pods} oifname != {inside} drop",
        ]
    return rules


def _tunnel_rules(settings: NetworkSettings, ipv4: _Family) -> dict[str, list[str]]:
    """VXLAN unpacks whatever arrives at its port. WireGuard knows the nodes by their keys, whatever their address.

    Pods lose the whole port, not only our VNI: with UDP_SEGMENT, the filter sees just the first of several packets.
    """
    pods, vxlan = settings.pods, f"udp dport {settings.vxlan_port}"
    ports = _listed({settings.vxlan_port, *([settings.wireguard_port] if settings.transport == "wireguard" else [])})
    to_tunnel = f"ip daddr @nodes udp dport {ports} ct direction original"
    return {
        "input": [
            f"udp dport {ports} iifname {BRIDGE} drop",
            f"udp dport {ports} ip saddr {pods} drop",
            f"meta nfproto ipv4 {vxlan} goto to-vxlan",
        ],
        "to-vxlan": [
            # Another program's VXLAN.
            *ipv4.from_trusted(f"@th,96,24 != {VNI} accept"),
            "ip saddr != @nodes drop",
            # A Service could lead to another address of this host, and its clients arrive masqueraded as a node.
            f"ip daddr != {settings.address} drop",
            *ipv4.from_trusted("accept"),
            "fib daddr . iif type local accept",
            "jump reverse-path",
        ],
        # These would be masqueraded to this node's address.
        "forward": [
            f"{to_tunnel} iifname {BRIDGE} drop",
            f"{to_tunnel} ip saddr != @nodes drop",
            f"{to_tunnel} ct status dnat drop",
            # A node that has not written these rules yet unpacks VXLAN at all of its addresses.
            f"ip saddr {pods} ip daddr != {pods} {vxlan} @th,96,24 {VNI} drop",
        ],
    }


def _arrival_rules(settings: NetworkSettings, family: _Family) -> dict[str, list[str]]:
    """Who may use a pod's address as the source, and who may send to one or to a cluster IP.

    Node ports, host ports and load balancers still have their outside address here. Every packet is checked, so a
    network that loses its trust loses its connections.
    """
    ip, pods = family.ip, family.pods
    on_link = settings.transport not in ALWAYS_TUNNELLED
    # A CNI plugin has its own interfaces, and need not keep to the nodes' ranges.
    assigned = [] if settings.by_cni else [f"{ip} saddr != @{ip}-pods drop", f"{ip} saddr @{ip}-own-pods drop"]
    return {
        "prerouting": [
            # Another program may have set route_localnet.
            *(["ip daddr 127.0.0.0/8 iifname != lo drop"] if ip == "ip" else []),
            f"{ip} saddr {pods} iifname != {_inside(_TUNNELS)} goto {ip}-from-pod",
            f"{ip} daddr {{ {pods}, {family.services} }} iifname != {_inside(_TUNNELS)} goto {ip}-to-cluster",
        ],
        f"{ip}-from-pod": [
            *family.from_trusted("accept"),
            *([*assigned, "jump reverse-path"] if on_link else ["drop"]),
        ],
        f"{ip}-to-cluster": [
            "ct direction reply accept",
            "ct state related accept",
            *family.from_trusted("accept"),
            *(["ip saddr @nodes goto reverse-path"] if on_link and ip == "ip" else []),
            "drop",
        ],
    }


def _forward_rules(settings: NetworkSettings, family: _Family) -> dict[str, list[str]]:
    """Pods need forwarding, which would make the node a router for all of its neighbours."""
    ip = family.ip
    return {
        "forward": [f"{ip} daddr != {family.pods} goto {ip}-transit"],
        f"{ip}-transit": [
            f"{ip} saddr {family.pods} accept" if settings.by_cni else f"iifname {_inside(_TUNNELS)} accept",
            "ct direction reply accept",
            "ct state related accept",
            "ct status dnat accept",
            *family.from_trusted("accept"),
            *(f'iifname "{name}" accept' for name in _GUEST_BRIDGES),
            "drop",
        ],
    }


def _source_rules(family: _Family) -> dict[str, list[str]]:
    """Other nodes admit this one by one address, and the kernel may choose any that the host has."""
    ip, source, gateway = family.ip, family.source, family.gateway
    to_pod = f"{ip} daddr {family.pods} oifname != {{ lo, {BRIDGE} }}"
    return {
        "postrouting": [
            f"{to_pod} meta mark & {OUTSIDE_MARK:#x} != 0 goto {ip}-as-node",
            f"{to_pod} {ip} saddr != {family.pods} fib saddr type local goto {ip}-as-node",
            # The other end would drop a trusted network's address, or one of a pod's further ranges.
            f"oifname {WIREGUARD} {ip} saddr != {family.pods} goto {ip}-as-node",
        ],
        f"{ip}-as-node": [
            # A masqueraded connection would end when its path changes to the other tunnel.
            f"oifname {{ {_TUNNELS} }} {f'snat {ip} to {gateway}' if gateway else 'masquerade'} fully-random",
            *([] if source is None else [f"{ip} saddr != {source} snat {ip} to {source} fully-random"]),
        ],
    }


def _elements(settings: NetworkSettings, members: Members) -> frozenset[Element]:
    elements = {Element("nodes", str(address)) for address in members.addresses}
    own = [] if members.own is None else [members.own]
    for name, ranges in (("pods", members.pods), ("own-pods", own), ("sealed", members.sealed)):
        elements.update(Element(f"ip-{name}", str(network)) for network in collapsed(ranges))
        if settings.ipv6 is not None:
            ranges6 = collapsed(map(settings.ipv6.network, ranges))
            elements.update(Element(f"ip6-{name}", str(network)) for network in ranges6)
    return frozenset(elements)


def _members_in(sets: Mapping[str, Collection[str]], cluster: IPv4Network) -> Members:
    """The inverse of `_elements`. Another program may have added anything."""

    def ranges(name: str) -> frozenset[IPv4Network]:
        networks = (IPv4Network(text, strict=False) for text in sets.get(name, ()) if "/" in text)
        return frozenset(network for network in networks if network.subnet_of(cluster))

    addresses = frozenset(filter(None, map(parse_address, sets.get("nodes", ()))))
    return Members(addresses, ranges("ip-pods"), min(ranges("ip-own-pods"), default=None), ranges("ip-sealed"))


def _inside(tunnels: str) -> str:
    return f"{{ lo, {BRIDGE}, {tunnels} }}"


def _listed(items: Iterable[object]) -> str:
    return f"{{ {', '.join(sorted(map(str, items)))} }}"


class Perimeter:
    """Keeps the firewall rules that block other machines up to date. `run` writes them."""

    def __init__(self, settings: NetworkSettings, live: LiveSettings, nodes: Informer[Node], clock: Clock) -> None:
        self.loop = RuleSyncLoop("the rules that keep other machines out", clock)
        # Set once forwarding may be switched on and a tunnel opened.
        self.ready = asyncio.Event()
        # The nodes that an earlier agent's tunnel leads to. They stay admitted until the Nodes are listed.
        self.tunnelled: frozenset[IPv4Address] = frozenset()
        self._settings = settings
        self._live = live
        self._nodes = nodes
        self._table = Table("inet", SOURCE_TABLE, _HOOKS)
        self._members: Members | None = None
        nodes.on_change(self._on_node)

    async def run(self) -> None:
        """Write rules until cancelled, without waiting for the API. Leaves them in force."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.loop.keep_written(self._write, _RESYNC_INTERVAL, _RESYNC_DUTY_CYCLE), name="rules")
            tasks.create_task(self._follow_settings(), name="trusted networks")
            await self._nodes.synced()
            self.loop.changed()

    async def _follow_settings(self) -> None:
        current = self._live.current
        while True:
            self.loop.changed()
            current = await self._live.changed(current)

    async def _write(self, full: bool) -> None:
        trusted = validation.trusted_networks(self._live.current)
        try:
            address = self._settings.address
            host = Host(address in read_addresses(), links_in_network_of(address))
            self._table.put("(frame)", compile_perimeter(self._settings, trusted, await self._known_members(), host))
            await self._table.apply(full=full)
        except (OSError, RoutingError) as error:
            # A cluster that trusts everybody runs on hosts without nft too.
            if all(family.is_open for family in _families(self._settings, collapsed(trusted), Members(), Host())):
                self.ready.set()
            raise RoutingError(str(error)) from error
        self.ready.set()

    async def _known_members(self) -> Members:
        if self._nodes.has_synced:
            return members_of(self._nodes.all(), self._settings)
        if self._members is None:
            # Running pods keep their peers while an agent starts without its masters.
            earlier = _members_in(await self._table.read_sets(), self._settings.pods)
            self._members = replace(earlier, addresses=earlier.addresses | self.tunnelled)
        return self._members

    def _on_node(self, old: Node | None, new: Node | None) -> None:
        if old is None or new is None or _place_of(old) != _place_of(new):
            self.loop.changed()


def _place_of(node: Node) -> tuple[str | None, ...]:
    annotations = node.metadata.annotations
    return (
        node.internal_ip,
        node.spec.pod_cidr,
        *map(annotations.get, (node_network.ANNOTATION, wireguard_keys.ANNOTATION)),
    )
