"""Probes the paths to the other nodes, and has the pod network use those that work. It writes nothing to the API."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import secrets
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network
from typing import Protocol

from prometheus_client.core import GaugeMetricFamily, Metric

from kybern.clock import until_tick
from node.network.ipam import mac_of
from node.network.linux.routes import Reachability
from node.network.overlay import paths, probes, vxlan, wireguard
from node.network.overlay.paths import UNTRIED, Kind, Mtu, Path, Record
from node.network.overlay.peers import Peer, is_private
from node.network.overlay.probes import Hop, Probe, ProbeSockets
from node.network.overlay.transport import OVERHEAD, Plan, Survey
from node.network.overlay.wireguard_keys import shared_secret
from node.network.settings import NetworkSettings

log = logging.getLogger(__name__)

# Seconds that a round lasts. While something is in doubt, the next one follows at once.
ROUND = 1.0
# Otherwise rounds are so many times that apart, or further if a node would ask more peers than this in that time.
_IDLE_ROUNDS = 5
_PEERS_PER_ROUND = 5
# When very many peers are due, as at the start, the rest waits.
_MAX_PEERS_PER_ROUND = 200
# While WireGuard finds a peer nowhere, it gets the chance to try another address after so many rounds.
_REDIAL_ROUNDS = 4
_INTERNET_MTU = 1500


class Kernel(Protocol):
    """The part of the pod network that this needs (see `LinuxPodNetwork`)."""

    async def survey(self, peers: Sequence[Peer]) -> Survey:
        """How the kernel reaches these nodes."""
        ...

    async def configure(self, pods: IPv4Network, plans: Sequence[Plan]) -> None:
        """Make all links and routes right."""
        ...


class Sockets(Protocol):
    """See `ProbeSockets`."""

    def listen(self, on_payload: Callable[[bytes], None]) -> None:
        """Pass on what arrives."""

    def send(self, hop: Hop, payload: bytes) -> None:
        """Send, or lose, a payload."""

    def close(self) -> None:
        """Stop."""


@dataclass
class _Pair:
    """What this node knows about the paths to one peer."""

    peer: Peer
    way: int | Reachability = Reachability.NONE
    allowed: tuple[Path, ...] = ()
    current: Path | None = None
    # Whether an earlier agent has left it in clear text. That stays until WireGuard works, so an upgrade cuts nothing.
    inherited: bool = False
    # Whether WireGuard has carried its traffic, under this agent or an earlier one.
    was_encrypted: bool = False
    mtu: Mtu = field(default_factory=lambda: Mtu(0, 0))
    # Of the paths that are being tried.
    records: dict[Path, Record] = field(default_factory=dict)
    # Whether the peer uses this node as a relay, and the path that it has last said it has chosen.
    relaying: bool = False
    offered: Path | None = None
    secret: bytes = b""
    # When the next round starts, or the open one ends. That one's nonce, and the largest answered size on each path.
    due: float = 0.0
    nonce: bytes = b""
    answered: dict[Path, int] = field(default_factory=dict)

    @property
    def record(self) -> Record:
        return UNTRIED if self.current is None else self.records.get(self.current, UNTRIED)


class PathFinder:
    """Stands between the reconciler and the pod network, and calls `changed` for other plans. Run it in a task."""

    def __init__(
        self,
        settings: NetworkSettings,
        kernel: Kernel,
        open_sockets: Callable[[IPv4Network], Sockets] = ProbeSockets,
    ) -> None:
        self.changed: Callable[[], None] = lambda: None
        # By the address of a master in its private network: another one at which it may be reached from here.
        self.aliases: Mapping[IPv4Address, IPv4Address] = {}
        # Legacy (0.6.0): the ranges of the peers to which connections are bound to VXLAN's link; None if unknown.
        self.bound: Collection[IPv4Network] | None = ()
        # What the pod network was last given.
        self.plans: Sequence[Plan] = ()
        self.own = Peer(settings.node, settings.pods, settings.address)
        self._settings = settings
        self._kernel = kernel
        self._open_sockets = open_sockets
        self._sockets: Sockets | None = None
        self._pairs: dict[IPv4Address, _Pair] = {}
        # The relays that this node uses.
        self._relays: set[IPv4Address] = set()
        self._uplink_mtu = 0
        self._held, self._displaced = True, False
        self._wake = asyncio.Event()

    def set_claim(self, *, held: bool, displaced: bool) -> None:
        """A clone has the node's key, and WireGuard would follow its packets. So only the claim's holder sends any."""
        if (held, displaced) != (self._held, self._displaced):
            self._held, self._displaced = held, displaced
            self.changed()

    async def configure(self, pods: IPv4Network, nodes: Sequence[Peer]) -> None:
        """Make links and routes right for these nodes, of which this one may be one.

        Raises:
            OSError: when the kernel refuses something.
        """
        settings = self._settings
        own = next((n for n in nodes if n.name == settings.node), Peer(settings.node, pods, settings.address))
        peers = [] if settings.by_cni or self._displaced else [node for node in nodes if node is not own]
        survey = await self._kernel.survey(peers)
        if (own.pods, own.key) != (self.own.pods, self.own.key):
            self._close()
            for pair in self._pairs.values():
                pair.secret = b""
        self.own, self._uplink_mtu = own, survey.uplink_mtu
        self._update(peers, survey)
        self.plans = [self._plan(pair) for pair in self._pairs.values()]
        await self._kernel.configure(pods, self.plans)
        self._wake.set()

    def silent(self) -> set[str]:
        """The names of the peers that answer on no path. Either the network or their agent is down."""
        return {pair.peer.name for pair in self._pairs.values() if pair.record.failed}

    def exposed(self) -> list[str]:
        """The names of the peers that are reached in clear text, over public addresses or in WireGuard's place."""
        return sorted(
            pair.peer.name
            for pair in self._pairs.values()
            if self._settings.transport == "auto"
            and (paths.is_public(self.own, pair.peer) or pair.was_encrypted)
            and pair.current in (paths.ROUTE, paths.VXLAN)
            and pair.record.streak > 0
            and (not self.own.has_wireguard or pair.records.get(paths.WIREGUARD, UNTRIED).failed)
        )

    async def metrics(self) -> list[Metric]:
        """The path to each peer, and its MTU."""
        family = GaugeMetricFamily(
            "kybern_pod_path_mtu_bytes", "The path to another node's pods, and its MTU", labels=("peer", "path", "via")
        )
        for pair in self._pairs.values():
            if pair.current is not None:
                family.add_metric(
                    (pair.peer.name, pair.current.kind.name.lower(), self._relay_of(pair.current)), pair.mtu.size
                )
        return [family]

    def _relay_of(self, path: Path) -> str:
        return self._pairs[path.via].peer.name if path.via is not None and path.via in self._pairs else ""

    async def run(self) -> None:
        """Probe until cancelled.

        Raises:
            OSError: when the sockets cannot be opened.
        """
        loop = asyncio.get_running_loop()
        try:
            while True:
                self._wake.clear()
                due = self._advance(loop.time())
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout_at(None if due == math.inf else due):
                        await self._wake.wait()
        finally:
            self._close()

    def _close(self) -> None:
        if self._sockets is not None:
            self._sockets.close()
            self._sockets = None

    # --- plans

    def _update(self, peers: Sequence[Peer], survey: Survey) -> None:
        known, self._pairs = self._pairs, {}
        for peer in peers:
            pair = self._pairs[peer.pods.network_address] = known.get(peer.pods.network_address) or _Pair(peer)
            if peer.pods.network_address not in known and (left := survey.installed.get(peer.pods)) is not None:
                # An earlier agent has found this out.
                pair.current, pair.mtu, pair.inherited = left.path, Mtu(left.mtu, 0), not left.path.encrypted
                pair.was_encrypted = left.path.encrypted
            if pair.peer != peer:
                # The search starts again, so that a node that returns is not first found through a tunnel.
                pair.records = {path: record for path, record in pair.records.items() if record.streak > 0}
                pair.peer, pair.secret, pair.nonce, pair.due = peer, b"", b"", 0.0
            pair.way = survey.ways[peer.name]
        self._relays = {p.current.via for p in self._pairs.values() if p.current and p.current.via in self._pairs}
        relays = paths.relays_among([self.own, *peers])
        for at, pair in self._pairs.items():
            relaying = pair.relaying or at in self._relays
            is_bound = pair.inherited and (self.bound is None or pair.peer.pods in self.bound)
            allowed = paths.candidates(
                self._settings.transport,
                self.own,
                pair.peer,
                pair.way,
                relays,
                relaying=relaying,
                inherited=pair.inherited,
                is_bound=is_bound,
            )
            if is_bound and pair.current == paths.VXLAN:
                # A change to the plain route would end those connections too.
                allowed = tuple(sorted(allowed, key=lambda path: path == paths.ROUTE))
            if set(allowed) != set(pair.allowed) or allowed[:1] != pair.allowed[:1]:
                pair.due = pair.due if pair.nonce else 0.0
            pair.allowed = allowed
            if pair.current not in allowed:
                self._use(pair, allowed[0] if allowed else None)
            elif (limit := self._limit(pair)) != pair.mtu.limit:
                measured = 0 < pair.mtu.size < (pair.mtu.limit or limit)
                pair.mtu = Mtu(min(pair.mtu.size, limit) if measured else limit, limit)

    def _use(self, pair: _Pair, path: Path | None) -> None:
        pair.current = path
        pair.inherited &= path is not None and not path.encrypted
        pair.mtu = Mtu(self._limit(pair), self._limit(pair))
        # The open round was sent with the sizes of another path.
        pair.nonce, pair.due = b"", 0.0

    def _switch(self, pair: _Pair, path: Path) -> None:
        how = f"{path.kind.name.lower()} {self._relay_of(path)}".strip()
        log.info("the path to the pods of %s: %s", pair.peer.name, how)
        self._use(pair, path)
        self.changed()

    def _limit(self, pair: _Pair) -> int:
        # Larger packets would cross the internet in fragments, which a probe cannot tell.
        outside = pair.current is not None and pair.current.encrypted and not self._is_near(pair.peer)
        link = min(self._uplink_mtu, _INTERNET_MTU) if outside else self._uplink_mtu
        return 0 if pair.current is None else link - OVERHEAD[pair.current.kind]

    def _is_near(self, peer: Peer) -> bool:
        return self.own.nat is None and peer.nat is None and is_private(self.own.address) and is_private(peer.address)

    def _plan(self, pair: _Pair) -> Plan:
        peer = pair.peer
        alias = [self.aliases[peer.address]] if peer.address in self.aliases else []
        return Plan(
            peer,
            pair.current,
            link=pair.way if isinstance(pair.way, int) else 0,
            mtu=pair.mtu.size,
            trying=frozenset(path.kind for path in self._to_try(pair)),
            endpoints=(*alias, *paths.endpoints_of(self.own, peer)),
            keepalive=peer.answers and not self._is_near(peer),
            sealed=paths.sealed(self.own, peer),
        )

    def _to_try(self, pair: _Pair) -> tuple[Path, ...]:
        if pair.current is None or not (self.own.answers and pair.peer.answers):
            return ()
        tried = paths.to_try(
            pair.allowed, pair.current, pair.records, ready=pair.peer.ready, was_encrypted=pair.was_encrypted
        )
        return (*tried, pair.offered) if pair.offered in pair.allowed and pair.offered not in tried else tried

    def _leads(self, pair: _Pair) -> bool:
        return self.own.name < pair.peer.name

    # --- rounds

    def _advance(self, now: float) -> float:
        """End and start the rounds that are due; returns when the next one is."""
        pairs = self._pairs.values() if self._held and self.own.answers else ()
        probed = [pair for pair in pairs if pair.current and pair.peer.answers]
        if probed and self._sockets is None:
            self._sockets = self._open_sockets(self.own.pods)
            self._sockets.listen(self._received)
        idle = now + until_tick(ROUND * max(_IDLE_ROUNDS, len(probed) // _PEERS_PER_ROUND))
        # A timer may fire a little early.
        due = [pair for pair in probed if pair.due <= now + ROUND / 20]
        for number, pair in enumerate(due):
            if pair.nonce and not self._end_round(pair):
                pair.due = idle
            elif number < _MAX_PEERS_PER_ROUND:
                self._start_round(pair)
                pair.due = now + ROUND
            else:
                pair.due = now + ROUND * (number // _MAX_PEERS_PER_ROUND)
        return min((pair.due for pair in probed), default=math.inf)

    def _start_round(self, pair: _Pair) -> None:
        pair.nonce, pair.answered = secrets.token_bytes(8), dict.fromkeys(self._to_try(pair), -1)
        for path in pair.answered:
            for size in pair.mtu.probes(doubtful=pair.record.streak <= 0) if path == pair.current else (0,):
                self._send(pair, path, size, pair.nonce, answer=False)

    def _end_round(self, pair: _Pair) -> bool:
        """Returns whether something is in doubt."""
        before, pair.nonce = self._plan(pair), b""
        pair.records = {
            path: pair.records.get(path, UNTRIED).after(answered=largest >= 0, in_use=path == pair.current)
            for path, largest in pair.answered.items()
        }
        if pair.current is None:
            return False
        if (largest := pair.answered.get(pair.current, -1)) >= 0:
            pair.mtu = pair.mtu.after(largest)
            pair.was_encrypted |= pair.current.encrypted
        if self._leads(pair) and (choice := paths.choose(pair.allowed, pair.current, pair.records)) != pair.current:
            self._switch(pair, choice)
            return True
        if pair.mtu.size != before.mtu:
            log.info("the MTU of the path to the pods of %s: %d", pair.peer.name, pair.mtu.size)
        searching = pair.peer.ready and -paths.SEARCH_ROUNDS < pair.record.streak <= 0
        redial = searching and len(before.endpoints) > 1 and pair.record.streak % _REDIAL_ROUNDS == 0
        if redial or self._plan(pair) != before:
            self.changed()
        # Clear text lasts no longer than WireGuard needs to prove itself again.
        promising = any(
            0 < record.streak < (paths.PROVEN_AGAIN_AFTER if record.relapsed and path.encrypted else paths.PROVEN_AFTER)
            for path, record in pair.records.items()
        )
        return searching or promising or 0 < pair.mtu.short < paths.SEARCH_ROUNDS

    # --- packets

    def _send(self, pair: _Pair, path: Path, size: int, nonce: bytes, *, answer: bool) -> None:
        at = pair.peer.pods.network_address
        hop = self._towards(path.via) if path.via else _hop(pair, path)
        if hop is not None and self._sockets is not None and (secret := self._secret(pair)):
            # After a reboot this node only guesses, and the other may know better.
            choice = pair.current if self._leads(pair) and pair.record.has_worked else None
            probe = Probe(self.own.pods.network_address, at, path, size, nonce, answer, choice, at in self._relays)
            self._sockets.send(hop, probe.encode(secret))

    def _towards(self, node: IPv4Address) -> Hop | None:
        """The path in use to a node, unless that needs a relay itself."""
        pair = self._pairs.get(node)
        return None if pair is None or pair.current is None else _hop(pair, pair.current)

    def _secret(self, pair: _Pair) -> bytes:
        if not pair.secret and pair.peer.key:
            # The publisher of the key says what is wrong with its file.
            with contextlib.suppress(OSError):
                pair.secret = shared_secret(self._settings.wireguard_key, pair.peer.key)
        return pair.secret

    def _received(self, payload: bytes) -> None:
        probe, own = probes.decode(payload), self.own.pods.network_address
        pair = None if probe is None else self._pairs.get(probe.origin)
        if probe is None or pair is None or self._sockets is None:
            return
        if probe.target != own:
            if probe.path.via == own and (hop := self._towards(probe.target)) is not None:
                self._sockets.send(hop, payload)
        elif probe.path in pair.allowed and (secret := self._secret(pair)) and probes.is_signed(payload, secret):
            if probe.answer:
                self._answered(pair, probe)
            else:
                self._asked(pair, probe)

    def _asked(self, pair: _Pair, probe: Probe) -> None:
        """A question may be a replay, so what it says is only a reason to ask back."""
        self._send(pair, probe.path, probe.size, probe.nonce, answer=True)
        news = probe.choice not in (None, pair.current) and not self._leads(pair)
        if news and probe.choice != pair.offered:
            pair.offered = probe.choice
            self.changed()
            pair.nonce = b""
        if not pair.nonce and (news or probe.relaying != pair.relaying):
            pair.due = 0.0
            self._wake.set()

    def _answered(self, pair: _Pair, probe: Probe) -> None:
        if probe.nonce != pair.nonce or probe.path not in pair.answered:
            return
        pair.answered[probe.path] = max(pair.answered[probe.path], probe.size)
        if probe.relaying != pair.relaying:
            pair.relaying = probe.relaying
            self.changed()
        if not self._leads(pair):
            pair.offered = None
            if probe.choice is not None and probe.choice != pair.current and probe.choice in pair.allowed:
                self._switch(pair, probe.choice)
                self._wake.set()


def _hop(pair: _Pair, path: Path) -> Hop | None:
    at = pair.peer.pods.network_address
    if path.kind is Kind.ROUTE and isinstance(pair.way, int):
        return Hop(at, link=pair.way, neighbour=pair.peer.address)
    if path.kind is Kind.VXLAN:
        return Hop(at, vxlan.VXLAN, bytes.fromhex(mac_of(at).replace(":", "")))
    return Hop(at, wireguard.WIREGUARD) if path.kind is Kind.WIREGUARD else None
