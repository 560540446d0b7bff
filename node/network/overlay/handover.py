"""Carries the connections of a plain route on when WireGuard replaces it. Writes one table of nftables.

On a route, nodes and other nodes' pods talk under their own addresses, and an open connection keeps those. What a node
sends to a pod follows the new route, and WireGuard admits that source. What a pod sends to a node would still take the
link, where the reverse path filters now drop it. So it is put into the tunnel here. New connections never match: their
source is translated by then.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection, Sequence
from ipaddress import IPv4Address, IPv4Network

from kybern.clock import Clock
from node.network.linux.nft import Element, RulesetFragment, Table
from node.network.overlay import paths
from node.network.overlay.transport import Plan
from node.network.overlay.wireguard import WIREGUARD
from node.network.rule_sync import RuleSyncLoop

HANDOVER_TABLE = "kybern-handover"
# After the source is translated.
_HOOKS = {"leaving": "{ type filter hook postrouting priority 120; policy accept; }"}
_RESYNC_INTERVAL = 60.0
_RESYNC_DUTY_CYCLE = 0.02


def compile_handover(pods: IPv4Network, link: int, nodes: Collection[IPv4Address]) -> RulesetFragment:
    """The table, given the range of all pods, the index of WireGuard's link, and the nodes behind it. Pure."""
    # A first packet must go on, or its connection would not be tracked.
    rule = f"ip daddr @nodes ip saddr {pods} oif != {link} ct status confirmed dup to ip daddr device {link} drop"
    elements = frozenset(Element("nodes", str(address)) for address in nodes)
    return RulesetFragment({"nodes": "{ type ipv4_addr; }"}, {"leaving": (rule,)}, elements)


class RouteHandover:
    """Keeps the table as the plans want it. Call `loop.changed` when they have been put in force."""

    def __init__(self, pods: IPv4Network, plans: Callable[[], Sequence[Plan]], clock: Clock) -> None:
        self.loop = RuleSyncLoop("the rules for connections from before WireGuard", clock)
        self._pods = pods
        self._plans = plans
        self._table = Table("ip", HANDOVER_TABLE, _HOOKS)

    async def run(self) -> None:
        """Write rules until cancelled. Leaves them in force."""
        await self.loop.keep_written(self._write, _RESYNC_INTERVAL, _RESYNC_DUTY_CYCLE)

    async def _write(self, full: bool) -> None:
        nodes = [plan.peer.address for plan in self._plans() if plan.path == paths.WIREGUARD and plan.replaces_route]
        links = [index for index, name in socket.if_nameindex() if name == WIREGUARD] if nodes else []
        if not links:
            await self._table.remove()
            return
        self._table.put("(frame)", compile_handover(self._pods, links[0], nodes))
        await self._table.apply(full=full)
