"""The paths that pod traffic may take to another node, and which of them to use. Pure.

Both nodes of a pair try the paths in rounds. The one whose name comes first chooses, and the other follows, because
replies must return by the same path.
"""

from __future__ import annotations

import enum
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import IPv4Address
from typing import NamedTuple

from node.network.linux.routes import Reachability
from node.network.overlay.peers import Peer, is_private

# Rounds without an answer after which a path has failed.
FAILED_AFTER = 3
# Rounds with an answer after which a path is taken; and the same for one that has failed while it was in use.
PROVEN_AFTER = 2
PROVEN_AGAIN_AFTER = 12
# After so many rounds without an answer, the search goes on at the slow pace.
SEARCH_ROUNDS = 40
# Clear text is tried in WireGuard's place only after so many, because a lost handshake is repeated after 5 s.
_DOWNGRADE_AFTER = 20
# The nodes that may be relays, and how many of them are tried at a time.
MAX_RELAYS = 32
_RELAYS_PER_ROUND = 4
# In bytes. WireGuard pads packets to multiples of the step.
MIN_MTU = 1024
_MTU_STEP = 16
_ETHERNET_MTU = 1500


class Kind(enum.IntEnum):
    """How packets travel. The numbers are in probes."""

    ROUTE = 1
    VXLAN = 2
    WIREGUARD = 3
    # WireGuard to a third node, and from there to the peer.
    RELAY = 4


class Path(NamedTuple):
    """A way to a peer. `via` is the first address of the relay's range."""

    kind: Kind
    via: IPv4Address | None = None

    @property
    def encrypted(self) -> bool:
        """Whether it goes through WireGuard."""
        return self.kind in (Kind.WIREGUARD, Kind.RELAY)


ROUTE = Path(Kind.ROUTE)
VXLAN = Path(Kind.VXLAN)
WIREGUARD = Path(Kind.WIREGUARD)


def sealed(own: Peer, peer: Peer) -> bool:
    """Whether NAT rules out clear text between two nodes, whatever `pod_transport` says.

    Without WireGuard, two private addresses may still reach each other, for example over a VPN.
    """
    if own.nat is None and peer.nat is None:
        return False
    return (own.has_wireguard and peer.has_wireguard) or is_public(own, peer)


def is_public(own: Peer, peer: Peer) -> bool:
    """Whether one of the two has a public address."""
    return not (is_private(own.address) and is_private(peer.address))


def candidates(
    transport: str,
    own: Peer,
    peer: Peer,
    way: int | Reachability,
    relays: Sequence[Peer] = (),
    *,
    relaying: bool = False,
    inherited: bool = False,
    is_bound: bool = False,
) -> tuple[Path, ...]:
    """The paths that are allowed, best first.

    Args:
        transport: `pod_transport` of the configuration.
        own: this node.
        peer: the other one.
        way: the kernel's route to the peer's address (see `RouteTable.reachability`).
        relays: the nodes that could pass packets on, best first.
        relaying: whether one of the two relays for the other, which it does only within WireGuard.
        inherited: whether an earlier agent has left a path in clear text, which WireGuard has not replaced yet.
        is_bound: whether connections are open that would end with a change of the path (`node.proxy.legacy`).
    """
    probed = own.answers and peer.answers
    encrypts = probed and own.has_wireguard and peer.has_wireguard
    if sealed(own, peer):
        others = (relay for relay in relays if relay.name not in (own.name, peer.name))
        return (WIREGUARD, *(Path(Kind.RELAY, r.pods.network_address) for r in others if encrypts))
    # Whoever can drop WireGuard's packets must not get to read the pods'.
    if transport == "wireguard" or (transport == "auto" and is_public(own, peer) and peer.answers and not inherited):
        return (WIREGUARD,)
    clear = [ROUTE] if isinstance(way, int) and transport != "vxlan" else []
    if way is not Reachability.NONE and transport != "direct":
        clear.append(VXLAN)
    if not probed:
        # Without probes, both ends take the same first path.
        return tuple(clear[:1])
    if encrypts and (relaying or (transport == "auto" and (is_public(own, peer) or not is_bound))):
        return (WIREGUARD, *clear)
    return (*clear, WIREGUARD) if encrypts and transport == "auto" else tuple(clear)


def relays_among(peers: Iterable[Peer]) -> list[Peer]:
    """The nodes to try as relays, best first. All nodes rank them alike."""

    def rank(peer: Peer) -> tuple[bool, bool, bool, int, str]:
        hidden = is_private(peer.address) and not peer.endpoints
        return not peer.ready, peer.nat is not None, hidden, zlib.crc32(peer.name.encode()), peer.name

    return sorted((peer for peer in peers if peer.has_wireguard), key=rank)[:MAX_RELAYS]


def endpoints_of(own: Peer, peer: Peer) -> tuple[IPv4Address, ...]:
    """The addresses at which WireGuard may reach the peer, the likeliest first."""
    outer = [*filter(None, [peer.nat]), *peer.endpoints]
    nearby = own.nat == peer.nat and is_private(own.address)
    ordered = [peer.address, *outer] if nearby or not is_private(peer.address) else [*outer, peer.address]
    return tuple(address for address in dict.fromkeys(ordered) if address != own.address)


@dataclass(frozen=True)
class Record:
    """How a path has fared."""

    # The rounds in a row with an answer; negative for those without.
    streak: int = 0
    # Whether it has stopped working while it was in use.
    relapsed: bool = False
    has_worked: bool = False

    def after(self, *, answered: bool, in_use: bool) -> Record:
        """The record after one more round."""
        if answered:
            streak = max(self.streak, 0) + 1
            return Record(streak, self.relapsed and streak < PROVEN_AGAIN_AFTER, has_worked=True)
        streak = min(self.streak, 0) - 1
        relapsed = self.relapsed or (in_use and self.has_worked and streak <= -FAILED_AFTER)
        return replace(self, streak=streak, relapsed=relapsed)

    @property
    def failed(self) -> bool:
        """Whether it counts as broken."""
        return self.streak <= -FAILED_AFTER


UNTRIED = Record()


def to_try(
    allowed: Sequence[Path], current: Path, records: Mapping[Path, Record], *, ready: bool, was_encrypted: bool
) -> tuple[Path, ...]:
    """The paths to probe: the one in use and better ones; if it has failed, one kind more every few rounds.

    Trying a tunnel opens its port, so no more are opened for a peer that is down anyway. `was_encrypted` says that
    WireGuard has carried the pair's traffic. Otherwise it is only a first guess, which is given up as fast as any.
    """
    kinds = list(dict.fromkeys(path.kind for path in allowed))
    record = records.get(current, UNTRIED)
    if not (record.failed and ready):
        # One relay is as good as another.
        return (*(path for path in allowed if kinds.index(path.kind) < kinds.index(current.kind)), current)
    stage = -record.streak // FAILED_AFTER
    reach = kinds[: kinds.index(current.kind) + 1 + stage]
    if was_encrypted and current.encrypted and -record.streak < _DOWNGRADE_AFTER:
        reach = [kind for kind in reach if Path(kind).encrypted]
    relays = [path for path in allowed if path.via]
    first = (stage - 1) * _RELAYS_PER_ROUND
    in_turn = {current, *(relays[n % len(relays)] for n in range(first, first + _RELAYS_PER_ROUND) if relays)}
    in_turn.update(path for path in relays if records.get(path, UNTRIED).streak > 0)
    return tuple(path for path in allowed if path.kind in reach and (path.via is None or path in in_turn))


def choose(allowed: Sequence[Path], current: Path, records: Mapping[Path, Record]) -> Path:
    """The path to use. Silence on all paths changes nothing: the peer's agent may only be restarting."""
    failed = records.get(current, UNTRIED).failed
    for path in allowed:
        record = records.get(path, UNTRIED)
        if path.kind is current.kind and not failed:
            break
        if record.streak >= PROVEN_AFTER and (failed or not record.relapsed):
            return path
    return current


@dataclass(frozen=True)
class Mtu:
    """The largest packet that gets to a peer by the path in use. `limit` is the largest that its link takes."""

    size: int
    limit: int
    # The rounds in a row in which only smaller packets got through, and the largest of those.
    short: int = 0
    best: int = 0

    def probes(self, *, doubtful: bool) -> list[int]:
        """The sizes to send in a round. 0 stands for a small packet."""
        sizes = {self.size, min(self.size + _MTU_STEP, self.limit), self.limit}
        if doubtful or self.short:
            sizes.add(0)
        if self.short:
            top = min(self.size, _ETHERNET_MTU)
            # The limits of tunnels over common links are no multiples of the step.
            sizes.update(range(MIN_MTU, top, _MTU_STEP), (s for s in (1440, 1450, 1500, 4000, 8000) if s < self.size))
        # Packets that are lost by chance must not lower it.
        return [*sizes, *[self.size] * (3 if self.short else 0)]

    def after(self, largest: int) -> Mtu:
        """After a round in which this was the largest size that was answered."""
        if largest >= self.size:
            return Mtu(min(largest, self.limit), self.limit)
        best = max(self.best, largest)
        if self.short + 1 >= FAILED_AFTER and best >= MIN_MTU:
            return Mtu(best, self.limit)
        return replace(self, short=self.short + 1, best=best)
