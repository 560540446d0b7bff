"""Puts the chosen paths in force: a route for each peer, and the tunnels that are in use or being tried."""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from node.network.ipam import gateway_of
from node.network.linux.routes import Reachability, Route, RouteTable
from node.network.overlay import paths, vxlan, wireguard
from node.network.overlay.paths import Kind, Path
from node.network.overlay.peers import Peer
from node.network.overlay.vxlan import Vxlan
from node.network.overlay.wireguard import Remote, Wireguard
from node.network.settings import NetworkSettings

log = logging.getLogger(__name__)

# The values of `pod_transport` that put every packet into a tunnel.
ALWAYS_TUNNELLED = {"vxlan": Kind.VXLAN, "wireguard": Kind.WIREGUARD}
# The bytes that a path adds to a packet.
OVERHEAD = {
    Kind.ROUTE: 0,
    Kind.VXLAN: vxlan.OVERHEAD,
    Kind.WIREGUARD: wireguard.OVERHEAD,
    Kind.RELAY: wireguard.OVERHEAD,
}


@dataclass(frozen=True)
class Plan:
    """How packets are to get to a peer's pods."""

    peer: Peer
    # None while there is no way.
    path: Path | None
    # The index of the interface on whose link the peer is, if any.
    link: int = 0
    mtu: int = 0
    # What is being probed; those tunnels lead to the peer too.
    trying: frozenset[Kind] = frozenset()
    # Where WireGuard looks for the peer, and whether there may be a NAT to keep open.
    endpoints: tuple[IPv4Address, ...] = ()
    keepalive: bool = False
    # Whether NAT rules out clear text.
    sealed: bool = False

    @property
    def tunnelled(self) -> bool:
        """Whether the peer's network knows nothing of this node's pods."""
        return self.path is not None and self.path.kind is not Kind.ROUTE

    @property
    def replaces_route(self) -> bool:
        """Whether WireGuard to the peer stands where a plain route could have been (see `handover.py`)."""
        return bool(self.link) and not self.keepalive and not self.sealed

    def needs(self, kind: Kind) -> bool:
        """Whether such a path is in use or being tried."""
        return kind in self.trying or (self.path is not None and self.path.kind is kind)


class Installed(NamedTuple):
    """A path that the kernel has. `mtu` is 0 if it is that of its link."""

    path: Path
    mtu: int


@dataclass(frozen=True)
class Survey:
    """What the kernel says: the way to each peer's address by its name, and the paths that an earlier agent left."""

    ways: Mapping[str, int | Reachability]
    uplink_mtu: int
    installed: Mapping[IPv4Network, Installed] = field(default_factory=dict)


def remotes_of(plans: Sequence[Plan]) -> list[Remote]:
    """WireGuard's peers. Each may send from its own range, and from those of the nodes that it relays. Pure."""
    relayed: dict[IPv4Address, list[IPv4Network]] = {}
    for plan in plans:
        if plan.path is not None and plan.path.via is not None:
            relayed.setdefault(plan.path.via, []).append(plan.peer.pods)
    remotes = []
    for plan in plans:
        pods = plan.peer.pods
        if plan.peer.key and (plan.needs(Kind.WIREGUARD) or pods.network_address in relayed):
            # Probes still try the direct way to a peer that is behind a relay.
            own = IPv4Network(pods.network_address) if plan.path is not None and plan.path.via else pods
            address = [IPv4Network(plan.peer.address)] if plan.replaces_route else []
            ranges = frozenset((own, *address, *relayed.get(pods.network_address, ())))
            remotes.append(Remote(plan.peer.key, ranges, plan.endpoints, plan.keepalive))
    return remotes


class Transport:
    """Routes and tunnels together; not thread-safe."""

    def __init__(self, settings: NetworkSettings) -> None:
        # Why a tunnel that is in use cannot be made; empty when all can.
        self.problem = ""
        self._mode = settings.transport
        self._routes = RouteTable()
        self._all_pods = settings.pods
        self._vxlan = Vxlan(settings.address, settings.vxlan_port, settings.ipv6)
        self._wireguard = Wireguard(settings.wireguard_port, settings.wireguard_key, settings.ipv6)
        self._warnings: set[str] = set()
        self._connected = False

    def close(self) -> None:
        """Close the sockets; links and routes stay."""
        self._routes.close()
        self._vxlan.close()
        self._wireguard.close()

    def survey(self, peers: Sequence[Peer], uplink_mtu: int) -> Survey:
        """Ask the kernel.

        Raises:
            OSError: when it does not say.
        """
        ways = {peer.name: self._routes.reachability(peer.address) for peer in peers}
        return Survey(ways, uplink_mtu, {} if self._connected else self._installed(peers))

    def _installed(self, peers: Sequence[Peer]) -> dict[IPv4Network, Installed]:
        names, routes = dict(socket.if_nameindex()), self._routes.ours()
        by_key = {peer.key: peer for peer in peers}
        holders: dict[IPv4Network, Peer] = {}
        with suppress(OSError):
            holders = {pods: by_key[key] for pods, key in self._wireguard.holders().items() if key in by_key}
        found = {}
        for peer in peers:
            if (route := routes.get(peer.pods)) is None or route.refused:
                continue
            tunnels = {vxlan.VXLAN: paths.VXLAN, wireguard.WIREGUARD: paths.WIREGUARD}
            path = tunnels.get(names.get(route.interface, ""), paths.ROUTE)
            if path.encrypted and (holder := holders.get(peer.pods, peer)) != peer:
                path = Path(Kind.RELAY, holder.pods.network_address)
            found[peer.pods] = Installed(path, route.mtu)
        return found

    def overhead(self, plans: Iterable[Plan]) -> int:
        """By how many bytes pods' packets must be smaller than the host's own."""
        kinds = {ALWAYS_TUNNELLED.get(self._mode, Kind.ROUTE), *(plan.path.kind for plan in plans if plan.path)}
        return max(OVERHEAD[kind] for kind in kinds)

    def connect(
        self, pods: IPv4Network, plans: Sequence[Plan], uplink_mtu: int, others: Iterable[Route]
    ) -> tuple[list[Route], list[int]]:
        """Make tunnels and routes right; returns the routes, and the indexes of the tunnels' links.

        Args:
            pods: this node's range.
            plans: one for each peer.
            uplink_mtu: the largest packet of the host.
            others: further routes that are ours.

        Raises:
            OSError: when the kernel refuses a route, or the tunnel that `pod_transport` demands.
        """
        warnings = {
            f"pods in {plan.peer.pods} cannot be reached: no link leads to their node {plan.peer.address}"
            for plan in plans
            if plan.path is None
        }
        warnings |= {
            f"node {plan.peer.name} has no WireGuard key: nothing is sent to its pods until it has one"
            for plan in plans
            if plan.path == paths.WIREGUARD and not plan.peer.key
        }
        links, failures = self._open_tunnels(pods, plans, uplink_mtu)
        routes = [*others, *filter(None, (_route(plan, pods, links, uplink_mtu) for plan in plans))]
        if self._mode == "wireguard" or (self._mode != "direct" and any(p.path and p.path.encrypted for p in plans)):
            # What has no way into the tunnel must not go to the default route, in the clear.
            routes.append(Route(self._all_pods, refused=True))
        self._routes.sync(routes)
        self._connected = True
        # Do not keep a port open for a tunnel that is not needed.
        for kind, tunnel in ((Kind.VXLAN, self._vxlan), (Kind.WIREGUARD, self._wireguard)):
            if kind not in links and kind not in failures:
                tunnel.remove()
        demanded = ALWAYS_TUNNELLED.get(self._mode)
        used = {demanded, *(_tunnel_of(plan.path) for plan in plans if plan.path is not None)}
        self.problem = "; ".join(error.strerror or str(error) for kind, error in failures.items() if kind in used)
        if demanded in failures:
            raise failures[demanded]
        warnings.update([f"a tunnel cannot be made: {self.problem}"] if self.problem else [])
        for warning in sorted(warnings - self._warnings):
            log.warning("%s", warning)
        self._warnings = warnings
        return routes, list(links.values())

    def _open_tunnels(
        self, pods: IPv4Network, plans: Sequence[Plan], uplink_mtu: int
    ) -> tuple[dict[Kind, int], dict[Kind, OSError]]:
        """The index of each link that is needed, or why there is none. One that fails leaves the other paths alone."""
        wanted: dict[Kind, Callable[[int], int]] = {}
        if behind := [plan.peer for plan in plans if plan.needs(Kind.VXLAN)]:
            wanted[Kind.VXLAN] = lambda mtu: self._vxlan.connect(pods, behind, mtu)
        # A VPN of the host that has had the port must find it free when it restarts, unless nothing else works.
        is_needed = any(plan.path is not None and plan.path.encrypted for plan in plans)
        is_tried = any(plan.needs(Kind.WIREGUARD) or plan.needs(Kind.RELAY) for plan in plans)
        if is_needed or (is_tried and not self._wireguard.port_was_taken):
            wanted[Kind.WIREGUARD] = lambda mtu: self._wireguard.connect(pods, remotes_of(plans), mtu)
        links, failures = {}, {}
        for kind, connect in wanted.items():
            try:
                links[kind] = connect(uplink_mtu - OVERHEAD[kind])
            except OSError as error:
                failures[kind] = error
        return links, failures

    def tunnelled(self) -> frozenset[IPv4Address]:
        """The addresses of the nodes that a tunnel leads to, as an earlier agent may have left it.

        Beside VXLAN, only WireGuard's neighbours count: other addresses may be those of a NAT, which strangers share.
        """
        if self._mode == "wireguard":
            return self._wireguard.reached()
        return self._vxlan.reached() | self._wireguard.neighbours()


def _tunnel_of(path: Path) -> Kind:
    return Kind.WIREGUARD if path.encrypted else path.kind


def _route(plan: Plan, own: IPv4Network, tunnels: Mapping[Kind, int], uplink_mtu: int) -> Route | None:
    if plan.path is None:
        return None
    pods, kind, source = plan.peer.pods, _tunnel_of(plan.path), gateway_of(own).ip
    if kind is Kind.ROUTE:
        route = Route(pods, plan.link, plan.peer.address)
    elif kind not in tunnels:
        return Route(pods, refused=True)
    elif kind is Kind.VXLAN:
        route = Route(pods, tunnels[kind], gateway_of(pods).ip, source, onlink=True)
    else:
        route = Route(pods, tunnels[kind], source=source)
    return replace(route, mtu=plan.mtu) if plan.mtu < uplink_mtu - OVERHEAD[kind] else route
