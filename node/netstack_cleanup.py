"""Removes the node's network rules, links and routes. Idempotent.

Used when a host leaves its cluster; an agent that merely stops leaves its network in place. Kernel settings stay,
because other programs may have come to rely on them.

    python -m node.netstack_cleanup
"""

from __future__ import annotations

import asyncio
import shutil
import socket
import sys
from pathlib import Path

from node.network.egress import EGRESS_TABLE
from node.network.linux.links import BRIDGE, Links
from node.network.linux.netlink import NetlinkError
from node.network.linux.nft import NftCommand, Table
from node.network.linux.routes import RouteTable
from node.network.overlay.handover import HANDOVER_TABLE
from node.network.overlay.vxlan import VXLAN
from node.network.overlay.wireguard import WIREGUARD
from node.network.policies.compiler import POLICY_TABLE
from node.network.source_guard import SOURCE_TABLE
from node.proxy.interface import RoutingError
from node.proxy.iptables import TABLES, Changes, Iptables, IptablesCommands, parse_saved, restore_text
from node.proxy.nftables import SERVICE_TABLE
from node.proxy.published.rules import PORTS_TABLE
from node.volumes.replicated.network import REPLICATION_TABLE

_NFT_TABLES = (
    *((family, POLICY_TABLE) for family in ("inet", "ip6")),
    *((family, SERVICE_TABLE) for family in ("ip", "ip6")),
    *((family, PORTS_TABLE) for family in ("ip", "ip6")),
    *((family, SOURCE_TABLE) for family in ("inet", "bridge")),
    ("inet", EGRESS_TABLE),
    ("ip", HANDOVER_TABLE),
    ("ip", REPLICATION_TABLE),
)


async def clean_up(commands: Iptables | None = None) -> list[str]:
    """Clean up this process's network namespace; returns the failures."""
    problems = []
    tools = [commands] if commands is not None else [IptablesCommands()]
    if commands is None and shutil.which("ip6tables-save") is not None:
        tools.append(IptablesCommands("ip6tables"))
    for tool in tools:
        try:
            await _remove_rules(tool)
        except RoutingError as error:
            problems.append(str(error))
    try:
        await _remove_tables()
    except RoutingError as error:
        problems.append(str(error))
    try:
        await asyncio.to_thread(_remove_links)
    except NetlinkError as error:
        problems.append(error.strerror or str(error))
    return problems


async def _remove_rules(commands: Iptables) -> None:
    saved = parse_saved(await commands.save(), TABLES)
    changes = Changes(removed=list(saved.chains), unhooked=saved.hooks)
    if len(changes):
        await commands.restore(restore_text(changes))


async def _remove_tables() -> None:
    nft = NftCommand()
    if nft.installed():
        for family, table in (await nft.tables()).intersection(_NFT_TABLES):
            await Table(family, table, {}, nft).remove()


def _remove_links() -> None:
    tables, links = [RouteTable()], Links()
    if Path("/proc/net/if_inet6").exists():
        tables.append(RouteTable(socket.AF_INET6))
    try:
        for routes in tables:
            routes.clear()
        for port in links.ports():
            links.remove(port.name)
        links.remove(BRIDGE)
        links.remove(VXLAN)
        links.remove(WIREGUARD)
    finally:
        for routes in tables:
            routes.close()
        links.close()


def main() -> int:
    """The command; exits with 1 when something is left."""
    problems = asyncio.run(clean_up())
    for problem in problems:
        print(f"cannot clean up: {problem}", file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
