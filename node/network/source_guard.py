"""Keeps pods from forging their source address. Reads the bridge's ports and Namespaces, writes a table of nftables.

The check is on the bridge, where the port tells who sent a frame. It follows the kernel's list of ports, so it also
covers pods that an earlier agent has wired.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

from typing_extensions import override

from kybern.api.syntax import ip
from kybern.api.types import Namespace
from kybern.client.informer import Informer
from kybern.clock import Clock
from kybern.key import Key
from node.network.ipam import Network, collapsed, mac_of
from node.network.linux.commands import RoutingError
from node.network.linux.links import PORT_PREFIX, port_name
from node.network.linux.nft import NOTHING, Element, Nft, NftCommand, RulesetFragment, Table
from node.network.local_pods import LocalPods
from node.network.pods.policy_gate import Enforcer
from node.network.problems import ObjectProblems
from node.network.rule_sync import RuleSyncLoop
from node.network.settings import NetworkSettings

log = logging.getLogger(__name__)

# On a Namespace, which its own users cannot change: further ranges that its pods may send from, with commas between.
ALLOWED_SOURCES = "kybern.io/allowed-source-ranges"
MAX_ALLOWED_SOURCES = 100

# Of the family `bridge`. The one of `inet` is node.network.perimeter's.
SOURCE_TABLE = "kybern-sources"
_BRIDGE_HOOKS = {
    # Before bridge-nf-call-iptables translates anything.
    "prerouting": "{ type filter hook prerouting priority -300; policy accept; }",
    "input": "{ type filter hook input priority -300; policy accept; }",
}
_RESYNC_INTERVAL = 60.0
# Seconds for which the rules of a port outlive it. They match nothing, and many removals then share one run of nft.
_REMOVAL_DELAY = 2.0
_RESYNC_DUTY_CYCLE = 0.02

_BASE_RULES = RulesetFragment(
    {"ports": "{ type ifname : verdict; }"},
    {
        "prerouting": (
            # The hook sees every bridge of the host. Those of Docker, virtual machines and Multus are not ours.
            f'iifname != "{PORT_PREFIX}*" accept',
            # Pods reach each other through the gateway. A frame straight to a neighbour would pass no NetworkPolicy,
            # and neither would a packet for one address inside a frame for all.
            "meta pkttype other drop",
            "meta pkttype != host ip daddr != { 224.0.0.0/4, 255.255.255.255 } drop",
            "meta pkttype != host ip6 daddr != ff00::/8 drop",
            # Only the node is a router.
            "icmpv6 type { nd-router-advert, nd-redirect } drop",
            "iifname vmap @ports",
        ),
        # These frames skip prerouting, yet the bridge would learn their sender.
        "input": (f'iifname "{PORT_PREFIX}*" @ll,0,40 0x0180c20000 drop',),
    },
)


def compile_port(
    sandbox: str, address: IPv4Address, ipv6: IPv6Address | None, allowed: Sequence[Network]
) -> RulesetFragment:
    """The rules for what one pod sends: its own hardware address, and its own or an allowed IP address. Pure."""
    port, mac = port_name(sandbox), mac_of(address)
    addresses6 = [_link_local(mac), *([ipv6] if ipv6 else [])]
    ranges = collapsed([*allowed, IPv4Network(address), *map(IPv6Network, addresses6)])
    own, own6 = (_listed([r for r in ranges if r.version == version]) for version in (4, 6))
    # nft before 1.0.8 has no word for the address that an advertisement is about.
    foreign_target = " ".join(f"@th,64,128 != {int(own_address):#x}" for own_address in addresses6)
    rules = (
        f"ether saddr != {mac} drop",
        f"ip saddr {own} accept",
        f"arp saddr ether {mac} arp saddr ip {own} accept",
        f"icmpv6 type nd-neighbor-advert {foreign_target} drop",
        f"ip6 saddr {own6} accept",
        "drop",
    )
    return RulesetFragment({}, {port: rules}, frozenset({Element("ports", port, f"jump {port}")}))


def allowed_sources(namespace: Namespace) -> list[Network]:
    """The further ranges that a namespace's pods may send from. Pure.

    Raises:
        ValueError: when the annotation is not a list of ranges.
    """
    texts = namespace.metadata.annotations.get(ALLOWED_SOURCES, "").replace(",", " ").split()
    if len(texts) > MAX_ALLOWED_SOURCES:
        raise ValueError(f"it has more than {MAX_ALLOWED_SOURCES} ranges")
    networks = []
    for text in texts:
        if (network := ip.parse_cidr(text)) is None:
            raise ValueError(f"{text[:64]!r} is not a CIDR range")
        networks.append(network)
    return networks


def _listed(networks: Sequence[Network]) -> str:
    return f"{{ {', '.join(map(str, networks))} }}"


def _link_local(mac: str) -> IPv6Address:
    """The address that the kernel derives from a hardware address (RFC 4291, appendix A)."""
    octets = bytes.fromhex(mac.replace(":", ""))
    return IPv6Address(b"\xfe\x80" + bytes(6) + bytes([octets[0] ^ 2]) + octets[1:3] + b"\xff\xfe" + octets[3:])


class SourceGuard(Enforcer):
    """Keeps one chain of rules for each pod's port on the bridge. `run` writes them."""

    def __init__(
        self,
        settings: NetworkSettings,
        wired: Callable[[bool], Awaitable[Mapping[str, str]]],
        pods: LocalPods,
        namespaces: Informer[Namespace],
        clock: Clock,
        problems: ObjectProblems,
    ) -> None:
        """`wired` returns the address of each sandbox on the bridge, and reads the kernel anew if it is given True."""
        self.loop = RuleSyncLoop("the rules against forged source addresses", clock)
        # Why this host cannot check source addresses at all; empty when it can.
        self.unsupported = ""
        self._settings = settings
        self._wired = wired
        self._pods = pods
        self._namespaces = namespaces
        self._clock = clock
        self._problems = problems
        self._command: Nft = NftCommand()
        self._bridge = Table("bridge", SOURCE_TABLE, _BRIDGE_HOOKS, self._command)
        self._bridge.put("(frame)", _BASE_RULES)
        self._supported = False
        self._allowed: dict[str, list[Network]] = {}
        # What each sandbox's rules were made from.
        self._ports: dict[str, tuple[str, Sequence[Network]]] = {}
        namespaces.on_change(self._on_namespace)
        pods.on_change(self._on_pod)

    def ports_changed(self, attached: bool) -> None:
        """A sandbox was attached, which is written at once because its pod waits for that, or it was detached."""
        if attached:
            self.loop.changed()
        self.loop.sync_at(self._clock.monotonic() + (0.0 if attached else _REMOVAL_DELAY))

    @override
    async def enforced(self, pod: Key) -> None:
        await self.loop.synced()

    async def run(self) -> None:
        """Write rules until cancelled. Leaves them in force."""
        # Until it is known who is exempt, the rules of the last agent stay.
        await self._pods.synced()
        await self._namespaces.synced()
        await self.loop.keep_written(self._write, _RESYNC_INTERVAL, _RESYNC_DUTY_CYCLE)

    async def _write(self, full: bool) -> None:
        if full and not self._supported:
            await self._probe()
        if not self._supported:
            return
        try:
            wired = await self._wired(full)
        except OSError as error:
            raise RoutingError(str(error)) from error
        exempt = self._exempt()
        ports = {sandbox: (address, exempt.get(address, [])) for sandbox, address in wired.items()}
        for sandbox in self._ports.keys() - ports.keys():
            self._bridge.put(sandbox, NOTHING)
        for sandbox, (text, allowed) in ports.items():
            if self._ports.get(sandbox) != (text, allowed):
                address, family = IPv4Address(text), self._settings.ipv6
                ipv6 = None if family is None else family.address(address)
                self._bridge.put(sandbox, compile_port(sandbox, address, ipv6, allowed))
        self._ports = dict(ports)
        await self._bridge.apply(full=full)

    async def _probe(self) -> None:
        """A host without nft or its bridge family runs pods unchecked, and says so; no user can bring that about."""
        try:
            await self._bridge.check([_BASE_RULES])
        except RoutingError as error:
            if not self.unsupported:
                log.warning("pods can forge their source address: %s", error)
            self.unsupported = f"pods can forge their source address, because nft cannot filter on bridges: {error}"
        else:
            self._supported, self.unsupported = True, ""

    def _exempt(self) -> dict[str, list[Network]]:
        """The allowed ranges by pod address. A dead pod's status may still name an address that another pod has."""
        exempt: dict[str, list[Network]] = {}
        for placed in self._pods.all() if self._allowed else ():
            address, allowed = str(placed.address), self._allowed.get(placed.pod.namespace, [])
            exempt[address] = allowed if exempt.get(address, allowed) == allowed else []
        return exempt

    def _on_pod(self, pod: Key) -> None:
        if pod.namespace in self._allowed:
            self.loop.changed()

    def _on_namespace(self, old: Namespace | None, new: Namespace | None) -> None:
        namespace = new or old
        if namespace is None:
            return
        allowed: list[Network] = []
        problem = ""
        try:
            allowed = [] if new is None else allowed_sources(new)
        except ValueError as error:
            problem = f"the annotation {ALLOWED_SOURCES} allows nothing: {error}"
        if new is None:
            self._problems.forget(namespace.kind, namespace.key)
        else:
            self._problems.report("sources", new, problem)
        if allowed != self._allowed.pop(namespace.name, []):
            self.loop.changed()
        if allowed:
            self._allowed[namespace.name] = allowed
