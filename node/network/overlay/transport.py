"""How packets get to the pods of other nodes: by a route where nodes share a link, or else through a tunnel.

Chosen for each peer by itself, from what the kernel says about the way to its address. `pod_transport` of the
configuration can rule one of the two out.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Protocol

from node.network.linux.routes import Reachability, Route, RouteTable
from node.network.overlay.peers import Peer
from node.network.overlay.vxlan import Vxlan
from node.network.overlay.wireguard import Wireguard
from node.network.settings import NetworkSettings

log = logging.getLogger(__name__)


# What puts every packet into a tunnel.
ALWAYS_TUNNELLED = ("vxlan", "wireguard")


class Tunnel(Protocol):
    """One link that leads to several nodes."""

    @property
    def overhead(self) -> int:
        """Bytes that it adds to a packet; pods' MTU is smaller by that."""
        ...

    def connect(self, pods: IPv4Network, peers: Collection[Peer], mtu: int) -> list[Route]:
        """Make link and peers right, and return the routes into it.

        Raises:
            OSError: when it cannot be made.
        """
        ...

    def reached(self) -> frozenset[IPv4Address]:
        """The addresses of the nodes behind the tunnel."""
        ...

    def remove(self) -> None:
        """Remove the tunnel, if it exists."""
        ...

    def close(self) -> None:
        """Close sockets; the tunnel stays."""
        ...


@dataclass(frozen=True)
class PeerGroups:
    """The peers, grouped by how they are reached."""

    direct: tuple[Route, ...]
    tunnelled: tuple[Peer, ...]
    # Whose pods get no packets for now.
    lost: tuple[Peer, ...]


def split(transport: str, reachabilities: Mapping[Peer, int | Reachability]) -> PeerGroups:
    """Choose for each peer. Pure.

    Args:
        transport: `pod_transport` of the configuration.
        reachabilities: the kernel's word on each peer's address (see `RouteTable.way_to`).
    """
    direct: list[Route] = []
    tunnelled: list[Peer] = []
    lost: list[Peer] = []
    for peer, reachability in reachabilities.items():
        if reachability is Reachability.NONE:
            lost.append(peer)
        elif transport in ALWAYS_TUNNELLED or (transport == "auto" and reachability is Reachability.ROUTED):
            tunnelled.append(peer)
        elif isinstance(reachability, Reachability):
            lost.append(peer)
        else:
            direct.append(Route(peer.pods, reachability, peer.address))
    return PeerGroups(tuple(direct), tuple(tunnelled), tuple(lost))


class Transport:
    """Routes and tunnel together; for the thread that makes it."""

    def __init__(self, settings: NetworkSettings) -> None:
        self._mode = settings.transport
        self._routes = RouteTable()
        self._all_pods = settings.pods
        vxlan = Vxlan(settings.address, settings.vxlan_port, settings.ipv6)
        wireguard = Wireguard(settings.wireguard_port, settings.wireguard_key, settings.ipv6)
        encrypts = settings.transport == "wireguard"
        self._tunnel: Tunnel = wireguard if encrypts else vxlan
        # What the nodes may have had before.
        self._other: Tunnel = vxlan if encrypts else wireguard
        self._warned: set[Peer] = set()

    def close(self) -> None:
        """Close the sockets; links and routes stay."""
        self._routes.close()
        self._tunnel.close()
        self._other.close()

    def split(self, peers: Iterable[Peer]) -> PeerGroups:
        """Group the peers by how the kernel currently reaches them."""
        groups = split(self._mode, {peer: self._routes.reachability(peer.address) for peer in peers})
        for peer in set(groups.lost) - self._warned:
            log.warning("pods in %s cannot be reached: no link leads to their node %s", peer.pods, peer.address)
        self._warned = set(groups.lost)
        return groups

    def overhead(self, groups: PeerGroups) -> int:
        """By how many bytes pods' packets must be smaller than the host's own."""
        return self._tunnel.overhead if groups.tunnelled or self._mode in ALWAYS_TUNNELLED else 0

    def connect(self, pods: IPv4Network, groups: PeerGroups, mtu: int, others: Iterable[Route]) -> list[Route]:
        """Make tunnel and routes right; returns the routes, those into the tunnel last.

        Args:
            pods: this node's range.
            groups: what `split` found.
            mtu: the largest packet of a pod.
            others: further routes that are ours.

        Raises:
            OSError: when the kernel refuses something.
        """
        inside = self._tunnel.connect(pods, groups.tunnelled, mtu) if groups.tunnelled else []
        if self._mode == "wireguard":
            # What has no way into the tunnel must not go to the default route, in the clear.
            inside.append(Route(self._all_pods, refused=True))
        routes = [*others, *groups.direct, *inside]
        self._routes.sync(routes)
        self._other.remove()
        if not groups.tunnelled:
            # Do not keep a port open for a tunnel that is not needed.
            self._tunnel.remove()
        return routes

    def tunnelled(self) -> frozenset[IPv4Address]:
        """The addresses of the nodes that the tunnel leads to, as an earlier agent may have left it."""
        return self._tunnel.reached()
