"""The rules that hold without any Service: forwarding of pods, masquerading, and the frame that services hang in. Pure.

Marks: packets that came from outside carry 0x8000 from the `nat` table to POSTROUTING. Those with 0x1000 are neither
translated nor refused (see `node.proxy.published`).
"""

from __future__ import annotations

from collections.abc import Iterable

from node.network.ipam import Address
from node.network.linux.links import BRIDGE
from node.network.settings import DNS_PORT, HOST_MARK, NetworkSettings
from node.proxy.iptables_rules import (
    CLUSTER_IPS,
    DROP,
    EXTERNAL_IPS,
    FILTER,
    FROM_OUTSIDE,
    HAIRPIN,
    MARK_OUTSIDE,
    NAT,
    NODE_PORTS,
    NOT_LOOPBACK,
    REFUSED,
    REJECT,
    RESET,
)
from node.proxy.rules import Chain, Compiled, Hook

SERVICES = Chain(NAT, "KYB-SERVICES")
POSTROUTING = Chain(NAT, "KYB-POSTROUTING")
EGRESS = Chain(NAT, "KYB-EGRESS")
FORWARD = Chain(FILTER, "KYB-FORWARD")
INPUT = Chain(FILTER, "KYB-INPUT")
OUTPUT = Chain(FILTER, "KYB-OUTPUT")

ACCEPT = "-j ACCEPT"
MASQUERADE = "-j MASQUERADE --random-fully"
_NEW = "-m conntrack --ctstate NEW"
_FOR_THE_HOST = f"-m mark --mark {HOST_MARK:#x}/{HOST_MARK:#x} -j RETURN"
_MULTICAST = "224.0.0.0/4"


def _hook(table: str, chain: str, target: Chain) -> Hook:
    return Hook(Chain(table, chain), f"-m comment --comment kybern -j {target.name}")


HOOKS = (
    _hook(NAT, "PREROUTING", SERVICES),
    _hook(NAT, "OUTPUT", SERVICES),
    _hook(NAT, "POSTROUTING", POSTROUTING),
    _hook(FILTER, "INPUT", INPUT),
    # At the top: a Docker engine sets the policy of FORWARD to DROP, and what its chains do not know falls through.
    _hook(FILTER, "FORWARD", FORWARD),
    _hook(FILTER, "OUTPUT", OUTPUT),
)


# Still needed with the nftables backend: another table cannot accept what these chains drop.
ADMITTING_HOOKS = tuple(hook for hook in HOOKS if hook.chain in (Chain(FILTER, "INPUT"), Chain(FILTER, "FORWARD")))


def _dns_translation(settings: NetworkSettings) -> list[str]:
    target = f"-j DNAT --to-destination {settings.dns}:{settings.dns_port}"
    protocols = ("udp", "tcp") if settings.dns_port != DNS_PORT else ()
    return [f"-d {settings.dns}/32 -p {name} -m {name} --dport {DNS_PORT} {target}" for name in protocols]


def _dns_for_pods(settings: NetworkSettings) -> str:
    to = f"-d {settings.dns}/{settings.dns.max_prefixlen}"
    return f"-s {settings.pods} {to} {ACCEPT}" if settings.by_cni else f"{to} -i {BRIDGE} {ACCEPT}"


def compile_admission(settings: NetworkSettings, _: Iterable[Address]) -> Compiled:
    """The rules that let pods through and to the cluster DNS, whatever others drop; nothing is refused here."""
    pods = settings.pods
    return Compiled(
        {
            FORWARD: (
                f"-m mark --mark {FROM_OUTSIDE} {ACCEPT}",
                f"-m conntrack --ctstate RELATED,ESTABLISHED {ACCEPT}",
                f"-s {pods} {ACCEPT}",
                f"-d {pods} {ACCEPT}",
            ),
            INPUT: (_dns_for_pods(settings),),
        }
    )


def compile_base(settings: NetworkSettings, nodes: Iterable[Address]) -> Compiled:
    """The base rules of a node.

    Args:
        settings: the cluster's ranges.
        nodes: the addresses of the nodes that pods talk to under their own address.
    """
    pods, services, dns = settings.pods, settings.services, f"{settings.dns}/32"
    return Compiled(
        {
            SERVICES: (
                # An outside client routed the Service range to this node; the reply must return the same way.
                f"! -s {pods} -d {services} {MARK_OUTSIDE}",
                *_dns_translation(settings),
                f"-d {services} -j {CLUSTER_IPS.name}",
                # The cluster DNS has an address of this range here: a pod's host port 53 must not get its queries.
                f"-d {services} -j RETURN",
                _FOR_THE_HOST,
                f"-j {EXTERNAL_IPS.name}",
                f"{NOT_LOOPBACK} -m addrtype --dst-type LOCAL -j {NODE_PORTS.name}",
            ),
            POSTROUTING: (
                "-o lo -j RETURN",
                f"-d {pods} -j {HAIRPIN.name}" if settings.by_cni else f"-o {BRIDGE} -j {HAIRPIN.name}",
                f"! -o {BRIDGE} -m mark --mark {FROM_OUTSIDE} {MASQUERADE}",
                f"-s {pods} ! -o {BRIDGE} -j {EGRESS.name}",
            ),
            EGRESS: (
                f"-d {pods} -j RETURN",
                f"-d {_MULTICAST} -j RETURN",
                *(f"-d {address}/32 -j RETURN" for address in sorted(set(nodes))),
                MASQUERADE,
            ),
            FORWARD: (
                # What connection tracking cannot place was not translated either: a pod that answers a client with its
                # own address instead of the service's would have the connection reset.
                f"-s {pods} -m conntrack --ctstate INVALID {DROP}",
                f"{_NEW} -m mark ! --mark {HOST_MARK:#x}/{HOST_MARK:#x} -j {REFUSED.name}",
                # The packet was not translated, so no Service has this address and port.
                f"-d {services} {REJECT}",
                f"-m mark --mark {FROM_OUTSIDE} {ACCEPT}",
                f"-m conntrack --ctstate RELATED,ESTABLISHED {ACCEPT}",
                f"-s {pods} {ACCEPT}",
                f"-d {pods} {ACCEPT}",
            ),
            INPUT: (
                # The cluster DNS serves this host and its pods, and is no open resolver for the neighbours.
                _dns_for_pods(settings),
                f"-d {dns} -i lo {ACCEPT}",
                f"-d {dns} {DROP}",
                _FOR_THE_HOST,
                f"{_NEW} -j {REFUSED.name}",
                # Of a load balancer's address, what is a Service's port was translated: the rest is not for this host.
                *(f"-d {network} ! -p icmp {REJECT}" for network in settings.balancers),
            ),
            OUTPUT: (
                _FOR_THE_HOST,
                f"{_NEW} -j {REFUSED.name}",
                f"-d {services} -p tcp -m addrtype ! --dst-type LOCAL {RESET}",
                f"-d {services} -m addrtype ! --dst-type LOCAL {REJECT}",
            ),
            # Services fill these in; they exist even when none does.
            CLUSTER_IPS: (),
            EXTERNAL_IPS: (),
            NODE_PORTS: (),
            HAIRPIN: (),
            REFUSED: (),
        }
    )
