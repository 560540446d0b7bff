"""Checks that the host's firewall lets visitors reach the Ingress proxy. Reads the rules, and changes none."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Sequence
from ipaddress import IPv4Network, ip_network
from pathlib import Path
from typing import Any

from kybern import command, reasons
from kybern.findings import Finding
from kybern.host import firewalls
from kybern.struct import replace
from node.findings import on_node, warning
from node.network.linux.input_rules import Visit, iptables_blocks, nftables_blocks
from node.proxy.nftables import SERVICE_TABLE
from node.proxy.rules import PREFIX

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
    routes = (line.split() for line in Path("/proc/thread-self/net/route").read_text().splitlines())
    uplinks = {words[0] for words in routes if words[1] == words[7] == "00000000"}
    # A range of all addresses does not say where the balancer is.
    sources = [net for net in map(ip_network, balancers) if isinstance(net, IPv4Network) and net.prefixlen]
    saved, tables = _output_of("iptables-save", "-t", "filter"), _input_tables()
    return [
        visit.port
        for visit in (Visit(port, uplinks, sources) for port in ports)
        if iptables_blocks(saved, visit, PREFIX) or any(nftables_blocks(table, visit) for table in tables)
    ]


def _input_tables() -> list[list[Any]]:
    """The tables of other programs that filter incoming IPv4 packets, except the table of iptables."""
    chains = (entry["chain"] for entry in _nft_list("chains") if entry.get("chain", {}).get("hook") == "input")
    tables = {
        (chain["family"], chain["table"])
        for chain in chains
        if chain["family"] == "inet" or (chain["family"] == "ip" and chain["name"] != "INPUT")
    }
    return [_nft_list("table", family, name) for family, name in sorted(tables) if not name.startswith(SERVICE_TABLE)]


def _nft_list(*subject: str) -> list[Any]:
    """Run `nft --json list` and return its entries, or an empty list if that fails."""
    # --terse leaves out the elements of named sets, of which a block list has many thousands.
    output = _output_of("nft", "--json", "--terse", "list", *subject)
    try:
        return list(json.loads(output)["nftables"])
    except ValueError:
        return []


def _output_of(*words: str) -> str:
    """Run a program and return its output, or an empty string if it fails.

    A host may lack nft or iptables, and a broken program has a finding of its own.
    """
    try:
        return command.run(words).stdout
    except command.CommandError as error:
        log.debug("the firewall's rules cannot be read: %s", error)
        return ""
