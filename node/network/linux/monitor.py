"""Watches the kernel for outside changes to links, addresses and routes.

Restarting a network manager or pulling a cable removes routes. Without this, pods on other nodes would be unreachable
until the next full resync.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from pyroute2.netlink.rtnl import RTM_DELADDR, RTM_DELLINK, RTM_DELROUTE, RTM_NEWADDR, RTM_NEWLINK
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from node.network.linux.host_addresses import address_in
from node.network.linux.links import BRIDGE, PORT_PREFIX, LinkState, link_state
from node.network.linux.netlink import Netlink, read
from node.network.linux.routes import PROTOCOL

# linux/rtnetlink.h: RTMGRP_LINK, RTMGRP_IPV4_IFADDR, RTMGRP_IPV4_ROUTE, RTMGRP_IPV6_IFADDR, RTMGRP_IPV6_ROUTE.
_GROUPS = 0x1 | 0x10 | 0x40 | 0x100 | 0x400
# Containers' interfaces come and go all the time, and carry none of our routes.
_OF_CONTAINERS = (PORT_PREFIX, "veth")


class LinkMonitor:
    """Calls `changed` after an event that may have cost a route, an address or the bridge."""

    def __init__(self, changed: Callable[[], None], addresses_changed: Callable[[], None] = lambda: None) -> None:
        """`addresses_changed` is called once it listens, and whenever an address comes or goes."""
        self._addresses_changed = addresses_changed
        self._changed = changed
        self._bridge: LinkState | None = None

    async def run(self) -> None:
        """Listen until cancelled."""
        loop = asyncio.get_running_loop()
        with Netlink(groups=_GROUPS) as netlink:
            loop.add_reader(netlink.fileno(), self._read, netlink)
            try:
                self._addresses_changed()
                await asyncio.Event().wait()
            finally:
                loop.remove_reader(netlink.fileno())

    def _read(self, netlink: Netlink) -> None:
        try:
            events = netlink.events()
            matters = sum(self._concerns_us(kind, data) for kind, data in events) > 0
            addresses = any(kind in (RTM_NEWADDR, RTM_DELADDR) and address_in(data) for kind, data in events)
        except OSError:
            # Some were lost: any may have been among them.
            matters, addresses, self._bridge = True, True, None
        if addresses:
            self._addresses_changed()
        if matters:
            self._changed()

    def _concerns_us(self, kind: int, data: bytes) -> bool:
        """Whether the event may have changed something of the pod network."""
        if kind == RTM_DELROUTE:
            return bool(read(rtmsg, data)["proto"] == PROTOCOL)
        if kind not in (RTM_NEWLINK, RTM_DELLINK):
            return kind == RTM_DELADDR and address_in(data) is not None
        link = link_state(data)
        if link.name == BRIDGE:
            # The kernel announces the unchanged bridge for every pod that joins or leaves it.
            before, self._bridge = self._bridge, link if kind == RTM_NEWLINK else None
            return self._bridge is None or self._bridge != before
        # An interface that comes up again has lost its routes without an event for each.
        return not link.name.startswith(_OF_CONTAINERS)
