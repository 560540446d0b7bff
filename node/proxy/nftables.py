"""The nftables backend: Services are elements of maps, so that neither a packet nor a change pays for their number.

A packet's way: its address, protocol and port are looked up in `services` (or `node-ports`), which leads to a chain for
the number of endpoints. That draws a number and looks address, port and number up in `endpoints`. A Service with two
endpoints is three elements, and no chain. Only Services with an affinity, with source ranges or on all ports have
chains of their own.

Everything is in the table `ip kybern`. It cannot accept what another table drops, so a few iptables rules let pod
traffic past Docker's default drop.
"""

from __future__ import annotations

import hashlib
import itertools
import shutil
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from typing_extensions import override

from kybern.key import Key
from node.network.ipam import Address, Network, collapsed
from node.network.linux.links import BRIDGE
from node.network.linux.nft import NOTHING, Element, Rules, RulesetFragment, Table
from node.network.linux.nft_ipv6 import in_ipv6
from node.network.settings import DNS_PORT, HOST_MARK, OUTSIDE_MARK, NetworkSettings
from node.proxy.base_rules import ADMITTING_HOOKS, compile_admission
from node.proxy.interface import RoutingBackend, RoutingError
from node.proxy.iptables import IptablesCommands, IptablesRouting
from node.proxy.model import ALL_PROTOCOLS, PortRoute, Target

SERVICE_TABLE = "kybern"

# Ahead of iptables, so that the order of installation does not matter.
HOOKS = {
    "prerouting": "{ type nat hook prerouting priority -105; policy accept; }",
    "output": "{ type nat hook output priority -105; policy accept; }",
    "postrouting": "{ type nat hook postrouting priority 95; policy accept; }",
    "filter-input": "{ type filter hook input priority -5; policy accept; }",
    "filter-forward": "{ type filter hook forward priority -5; policy accept; }",
    "filter-output": "{ type filter hook output priority -5; policy accept; }",
}

_BY_ADDRESS = "ip daddr . meta l4proto . th dport"
_BY_PORT = "meta l4proto . th dport"
_RANDOM = "numgen random mod"
_SETS = {
    "services": "{ type ipv4_addr . inet_proto . inet_service : verdict; }",
    "all-ports": "{ type ipv4_addr : verdict; }",
    "node-ports": "{ type inet_proto . inet_service : verdict; }",
    # (The type of a drawn number has no name; any modulus stands for it.)
    "endpoints": f"{{ typeof {_BY_ADDRESS} . {_RANDOM} 2 : ip daddr . th dport; }}",
    "local-endpoints": f"{{ typeof {_BY_ADDRESS} . {_RANDOM} 2 : ip daddr . th dport; }}",
    "port-endpoints": f"{{ typeof {_BY_PORT} . {_RANDOM} 2 : ip daddr . th dport; }}",
    "port-local-endpoints": f"{{ typeof {_BY_PORT} . {_RANDOM} 2 : ip daddr . th dport; }}",
    "refused": "{ type ipv4_addr . inet_proto . inet_service : verdict; }",
    "refused-ports": "{ type inet_proto . inet_service : verdict; }",
    "hairpin": "{ type ipv4_addr . ipv4_addr; }",
    "nodes": "{ type ipv4_addr; }",
}
_MARK = f"meta mark set meta mark | {OUTSIDE_MARK:#x}"
_FOR_THE_HOST = f"meta mark & {HOST_MARK:#x} != 0 accept"
_MASQUERADE = "masquerade fully-random"
_REFUSE = "goto refuse"


def base_rules(settings: NetworkSettings, nodes: Iterable[Address]) -> RulesetFragment:
    """What holds without any Service; see node.proxy.base_rules for the reasons."""
    pods, services, dns = settings.pods, settings.services, settings.dns
    dns_protocols = ("udp", "tcp") if settings.dns_port != DNS_PORT else ()
    pool = ", ".join(map(str, settings.balancers))
    refused = (
        _FOR_THE_HOST,
        f"ct state new {_BY_ADDRESS} vmap @refused",
        f"ct state new ip daddr != 127.0.0.0/8 fib daddr type local {_BY_PORT} vmap @refused-ports",
    )
    chains: dict[str, Rules] = {
        "prerouting": ("goto translate",),
        "output": ("goto translate",),
        "translate": (
            f"ip saddr != {pods} ip daddr {services} {_MARK}",
            *(f"ip daddr {dns} {name} dport {DNS_PORT} dnat to {dns}:{settings.dns_port}" for name in dns_protocols),
            _FOR_THE_HOST,
            f"{_BY_ADDRESS} vmap @services",
            "ip daddr vmap @all-ports",
            f"ip daddr {services} return",
            f"ip daddr != 127.0.0.0/8 fib daddr type local {_BY_PORT} vmap @node-ports",
        ),
        "postrouting": (
            "oifname lo return",
            f"ip saddr . ip daddr @hairpin {_MASQUERADE}",
            f"oifname {BRIDGE} return",
            f"meta mark & {OUTSIDE_MARK:#x} == {OUTSIDE_MARK:#x} {_MASQUERADE}",
            f"ip saddr != {pods} return",
            f"ip daddr {{ {pods}, 224.0.0.0/4 }} return",
            "ip daddr @nodes return",
            _MASQUERADE,
        ),
        "filter-forward": (f"ip saddr {pods} ct state invalid drop", *refused, f"ip daddr {services} {_REFUSE}"),
        "filter-input": (
            f"ip daddr {dns} iifname {{ {BRIDGE}, lo }} accept",
            *((f"ip daddr {dns} ip saddr {pods} accept",) if settings.by_cni else ()),
            f"ip daddr {dns} drop",
            *refused,
            *((f"ip daddr {{ {pool} }} meta l4proto != icmp {_REFUSE}",) if pool else ()),
        ),
        "filter-output": (*refused, f"ip daddr {services} fib daddr type != local {_REFUSE}"),
        "refuse": ("meta l4proto tcp reject with tcp reset", "reject"),
    }
    return RulesetFragment(_SETS, chains, frozenset(Element("nodes", str(address)) for address in nodes))


@dataclass(frozen=True)
class _Frontend:
    """A way into a port of a Service: what its packets are looked up by, and where."""

    key: str
    services: str
    refused: str
    endpoints: str
    local: str
    fields: str


@dataclass
class _Output:
    sets: dict[str, str] = field(default_factory=dict)
    chains: dict[str, Rules] = field(default_factory=dict)
    elements: set[Element] = field(default_factory=set)


def compile_routes(routes: Sequence[PortRoute], settings: NetworkSettings) -> RulesetFragment:
    """The elements and chains of one Service."""
    if not routes:
        return NOTHING
    output = _Output()
    for route in routes:
        output.elements.update(Element("hairpin", f"{t.address} . {t.address}") for t in route.here)
        if route.protocol == ALL_PROTOCOLS:
            _compile_all_ports(route, output)
            continue
        for address in route.cluster_ips:
            _compile_internal(route, _by_address(route, address), output)
        for address in dict.fromkeys((*route.external_ips, *route.ingress_ips)):
            _compile_external(route, _by_address(route, address), settings, output, route.sources)
        if route.node_port:
            key = f"{route.protocol} . {route.node_port}"
            frontend = _Frontend(key, "node-ports", "refused-ports", "port-endpoints", "port-local-endpoints", _BY_PORT)
            sources = None if route.sources is None else (*route.sources, *route.balancers)
            _compile_external(route, frontend, settings, output, sources)
    return RulesetFragment(output.sets, output.chains, frozenset(output.elements))


def _compile_all_ports(route: PortRoute, output: _Output) -> None:
    """Without an endpoint there is no element, and the base rules refuse the address."""
    if not route.internal:
        return
    choices = ", ".join(f"{number} : {target.address}" for number, target in enumerate(route.internal))
    chain = _name("all-ports", choices)
    output.chains[chain] = (f"dnat to {_RANDOM} {len(route.internal)} map {{ {choices} }}",)
    output.elements.update(Element("all-ports", str(address), f"goto {chain}") for address in route.cluster_ips)


def _by_address(route: PortRoute, address: Address) -> _Frontend:
    key = f"{address} . {route.protocol} . {route.port}"
    return _Frontend(key, "services", "refused", "endpoints", "local-endpoints", _BY_ADDRESS)


def _compile_internal(route: PortRoute, frontend: _Frontend, output: _Output) -> None:
    if route.internal:
        chain = _choose(route, frontend, frontend.endpoints, route.internal, output)
        output.elements.add(Element(frontend.services, frontend.key, f"goto {chain}"))
    else:
        output.elements.add(Element(frontend.refused, frontend.key, _REFUSE))


def _compile_external(
    route: PortRoute, frontend: _Frontend, settings: NetworkSettings, output: _Output, sources: Sequence[Network] | None
) -> None:
    if not route.external:
        output.elements.add(Element(frontend.refused, frontend.key, "drop" if route.endpoints else _REFUSE))
    elif sources is not None:
        # Clients outside the source ranges.
        output.elements.add(Element(frontend.refused, frontend.key, "drop"))
    if not route.endpoints:
        return
    everywhere = _choose(route, frontend, frontend.endpoints, route.endpoints, output)
    if route.external_local:
        here = [f"goto {_choose(route, frontend, frontend.local, route.local, output)}"] if route.local else []
        rules = [
            # The policy is about clients outside: pods, and processes of the node, get the cluster's endpoints.
            f"ip saddr {settings.pods} goto {everywhere}",
            f"fib saddr type local {_MARK} goto {everywhere}",
            *here,
        ]
    else:
        rules = [f"{_MARK} goto {everywhere}"]
    if sources is not None:
        listed = ", ".join(map(str, collapsed(sources)))
        rules = [f"ip saddr {{ {listed} }} {rule}" for rule in rules] if listed else []
    if rules:
        chain = _name("from-outside", *rules)
        output.chains[chain] = tuple(rules)
        output.elements.add(Element(frontend.services, frontend.key, f"goto {chain}"))


def _choose(route: PortRoute, frontend: _Frontend, endpoints: str, targets: Sequence[Target], output: _Output) -> str:
    """The chain that leads to one of the targets."""
    if route.affinity:
        return _affinity_chain(route, targets, output)
    for number, target in enumerate(targets):
        output.elements.add(Element(endpoints, f"{frontend.key} . {number}", f"{target.address} . {target.port}"))
    chain = f"{endpoints}-{len(targets)}"
    output.chains[chain] = (f"dnat ip to {frontend.fields} . {_RANDOM} {len(targets)} map @{endpoints}",)
    return chain


def _affinity_chain(route: PortRoute, targets: Sequence[Target], output: _Output) -> str:
    """Each endpoint has a set of its clients, shared by all doors of the port."""
    affinity_rules, verdicts = [], []
    for number, target in enumerate(targets):
        name = _name("client", route.service, route.port, route.protocol, target, route.affinity)
        output.sets[name] = f"{{ type ipv4_addr; size 65535; flags dynamic,timeout; timeout {route.affinity}s; }}"
        output.chains[f"to-{name}"] = (f"update @{name} {{ ip saddr }} meta l4proto {route.protocol} dnat to {target}",)
        affinity_rules.append(f"ip saddr @{name} goto to-{name}")
        verdicts.append(f"{number} : goto to-{name}")
    chain = _name("sticky", *affinity_rules)
    output.chains[chain] = (*affinity_rules, f"{_RANDOM} {len(targets)} vmap {{ {', '.join(verdicts)} }}")
    return chain


def _name(kind: str, *identity: object) -> str:
    return f"{kind}-{hashlib.sha256(repr(identity).encode()).hexdigest()[:16]}"


class NftablesRouting(RoutingBackend):
    """Implements `RoutingBackend`."""

    def __init__(
        self,
        settings: NetworkSettings,
        table: Table | None = None,
        admission: RoutingBackend | None = None,
        translate: Callable[[RulesetFragment], RulesetFragment] = lambda fragment: fragment,
    ) -> None:
        """`admission` lets pods through iptables, by default where it is installed; `translate`: see `ipv6_routing`."""
        self._translate = translate
        self._settings = settings
        self._table = table or Table("ip", SERVICE_TABLE, HOOKS)
        if admission is None and shutil.which("iptables-save") is not None:
            admission = IptablesRouting(settings, base=compile_admission, hooks=ADMITTING_HOOKS)
        self._admission = admission
        self.set_nodes(())

    @override
    def set_nodes(self, addresses: Collection[Address]) -> None:
        same_family = [address for address in addresses if address.version == self._settings.dns.version]
        self._table.put("frame", self._translate(base_rules(self._settings, same_family)))

    @override
    def set_service(self, service: Key, routes: Sequence[PortRoute]) -> None:
        fragment = compile_routes(routes, self._settings)
        self._table.put(f"service {service}", fragment if fragment is NOTHING else self._translate(fragment))

    @override
    async def sync(self) -> int:
        try:
            return await self._table.sync()
        except RoutingError:
            # Some versions of nft take rules for IPv6 only together with the sets that they look into.
            return await self._table.resync()

    @override
    async def check(self, services: Mapping[Key, Sequence[PortRoute]]) -> None:
        fragments = (compile_routes(routes, self._settings) for routes in services.values())
        await self._table.check(map(self._translate, itertools.chain([base_rules(self._settings, ())], fragments)))

    @override
    async def resync(self) -> int:
        repaired = await self._table.resync()
        return repaired + (0 if self._admission is None else await self._admission.resync())


def ipv6_routing(settings: NetworkSettings) -> NftablesRouting | None:
    """The backend for IPv6 Services, which is always nftables; None without dual stack."""
    ipv6 = settings.ipv6
    if ipv6 is None:
        return None
    # The compiler works with either family. DNS is not served over IPv6, so its rules get an address that no Service is
    # given.
    ranges: Any = {
        "pods": ipv6.pods,
        "services": ipv6.services,
        "dns": ipv6.services[-1],
        "balancers": settings.balancers_v6,
    }
    own = replace(settings, **ranges)
    admission = None
    if shutil.which("ip6tables-save") is not None:
        commands = IptablesCommands("ip6tables")
        admission = IptablesRouting(own, commands, base=compile_admission, hooks=ADMITTING_HOOKS)
    return NftablesRouting(own, Table("ip6", SERVICE_TABLE, HOOKS), admission, in_ipv6)
