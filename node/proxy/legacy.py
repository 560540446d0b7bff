"""Legacy (0.6.0): its nodes masqueraded what they sent into VXLAN, and the kernel ends such a flow if its link changes.

So an upgraded node keeps VXLAN to a peer until the visitors' connections that it has found there have ended.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection
from ipaddress import IPv4Network

from node.proxy.conntrack import Flow, passed_on

log = logging.getLogger(__name__)

INTERVAL = 5.0


async def find_bound(behind_vxlan: Collection[IPv4Network]) -> dict[Flow, IPv4Network]:
    """The open connections that this node passes on to pods in these ranges, each with its range."""
    try:
        flows = await asyncio.to_thread(passed_on) if behind_vxlan else ()
    except OSError as error:
        log.warning("the connections through VXLAN cannot be listed: %s", error)
        return {}
    return {flow: pods for flow in flows for pods in behind_vxlan if flow.endpoint.address in pods}


async def follow_bound(bound: dict[Flow, IPv4Network], report: Callable[[set[IPv4Network]], None]) -> None:
    """Report the ranges to which some of these connections are still open, until there is none."""
    while bound:
        await asyncio.sleep(INTERVAL)
        before, still_open = set(bound.values()), await find_bound(set(bound.values()))
        for flow in bound.keys() - still_open.keys():
            del bound[flow]
        if set(bound.values()) != before:
            report(set(bound.values()))
