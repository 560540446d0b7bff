"""Checks that the host's firewall lets visitors reach the Ingress proxy. Reads the rules, and changes none."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from ipaddress import IPv4Network, ip_network

from kybern import command, reasons
from kybern.findings import Finding
from kybern.host import firewalls
from kybern.struct import replace
from node.findings import on_node, warning
from node.network.linux.host_firewall import read_rules

log = logging.getLogger(__name__)


async def look(proxy_ports: Callable[[], Sequence[int]], balancers: Callable[[], Sequence[str]]) -> list[Finding]:
    """Return a warning if the host's firewall blocks a port of the Ingress proxy, even for its load balancers."""
    if not (ports := proxy_ports()) or not (closed := await asyncio.to_thread(closed_ports, ports, balancers())):
        return []
    firewall = await asyncio.to_thread(firewalls.active)
    numbers = " and ".join(f"port {port}" for port in closed)
    cause = f"Visitors cannot reach the node's Ingress proxy, because {firewall or 'its firewall'} closes {numbers}."
    step = on_node(f"add a rule that accepts TCP {numbers}. This shows the rules", "sudo nft list ruleset")
    if firewall:
        step = on_node("let visitors in", firewalls.allow_command(firewall, ports=closed))
    return [replace(warning(reasons.INGRESS_PORT_CLOSED, cause, step), details=tuple(map(str, closed)))]


def closed_ports(ports: Sequence[int], balancers: Sequence[str]) -> list[int]:
    """The TCP ports that are known to be closed to visitors, in the calling thread's network namespace. Blocks.

    `balancers` are the addresses and ranges of the load balancers that the settings list.
    """
    # A range of all addresses does not say where the balancer is.
    sources = [net for net in map(ip_network, balancers) if isinstance(net, IPv4Network) and net.prefixlen]
    try:
        rules = read_rules(4)
    except command.CommandError as error:
        # A broken program has a finding of its own.
        log.debug("the firewall's rules cannot be read: %s", error)
        return []
    return [port for port in ports if rules.judge("tcp", port, sources).plain_command]
