"""Notices when another program changes our firewall rules, as `nft flush ruleset` and a firewall reload do.

nftables, and iptables on top of it, announce every change over netlink, so listening costs nothing. Legacy iptables
announces nothing: the sizes of its tables are polled.
"""

from __future__ import annotations

import asyncio
import ctypes
import logging
import socket
import struct
from collections.abc import Callable, Mapping
from pathlib import Path

from node.network.linux.commands import RoutingError, is_own_tool, run_tool

log = logging.getLogger(__name__)

POLL_INTERVAL = 0.5

# linux/netfilter/nfnetlink.h: NFNLGRP_NFTABLES as a bit mask.
_NETLINK_NETFILTER = 12
_NFTABLES_GROUP = 1 << 6
# The sender's port id in struct nlmsghdr, which is its process id.
_SENDER = struct.Struct("=12xI")
# NFT_MSG_NEWGEN ends every transaction and names the program, which may well be called "kybern".
_TYPE = struct.Struct("=4xH")
_NEW_GENERATION = 10 << 8 | 15
_READ_SIZE = 1 << 16
_MAX_READS = 256
# linux/netfilter_ipv4/ip_tables.h: IPT_SO_GET_INFO, and the size of its struct ipt_getinfo.
_GET_INFO = 64
_INFO_SIZE = 84
_LEGACY_FAMILIES = (
    (Path("/proc/net/ip_tables_names"), socket.AF_INET, socket.IPPROTO_IP),
    (Path("/proc/net/ip6_tables_names"), socket.AF_INET6, socket.IPPROTO_IPV6),
)


class FirewallMonitor:
    """Asks the writers of our firewall rules for a repair when another program has changed those rules."""

    def __init__(self, repairs: Mapping[bytes, Callable[[], None]], repair_iptables: Callable[[], None]) -> None:
        """`repairs`: what to call for a change that mentions this name of a table or chain."""
        self._repairs = repairs
        self._repair_iptables = repair_iptables

    async def run(self) -> None:
        """Watch until cancelled."""
        loop = asyncio.get_running_loop()
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as events:
            events.setblocking(False)
            events.bind((0, _NFTABLES_GROUP))
            loop.add_reader(events.fileno(), self._read, events)
            try:
                if await _is_legacy():
                    await self._poll_legacy()
                await asyncio.Event().wait()
            finally:
                loop.remove_reader(events.fileno())

    def _read(self, events: socket.socket) -> None:
        for _ in range(_MAX_READS):
            try:
                data = events.recv(_READ_SIZE)
            except BlockingIOError:
                return
            except OSError:
                # ENOBUFS: announcements were lost, and any may have been among them.
                for repair in self._repairs.values():
                    repair()
                return
            # A datagram holds messages of one transaction.
            if _TYPE.unpack_from(data)[0] == _NEW_GENERATION or is_own_tool(_SENDER.unpack_from(data)[0]):
                continue
            for name, repair in self._repairs.items():
                if name in data:
                    repair()

    async def _poll_legacy(self) -> None:
        before = _legacy_tables()
        while True:
            await asyncio.sleep(POLL_INTERVAL)
            now = _legacy_tables()
            # Our own writes count as well; each of them has read and written the whole table anyway.
            if now != before:
                self._repair_iptables()
            before = now


async def _is_legacy() -> bool:
    try:
        return "nf_tables" not in await run_tool("", "iptables-save", "--version", package="iptables")
    except RoutingError:
        return False


def _legacy_tables() -> list[bytes]:
    """The number of rules and the offsets of the chains in each table that we write to."""
    tables = []
    for listing, family, level in _LEGACY_FAMILIES:
        try:
            # Asking about a table that is not listed would create it.
            names = sorted({"nat", "filter"}.intersection(listing.read_text(encoding="ascii").split()))
            with socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
                tables += [_table_info(raw, level, name) for name in names]
        except OSError as error:
            log.debug("%s: %s", listing, error)
    return tables


def _table_info(raw: socket.socket, level: int, name: str) -> bytes:
    # The table's name is passed in the result's buffer, which `socket.getsockopt` cannot do.
    info = ctypes.create_string_buffer(name.encode(), _INFO_SIZE)
    size = ctypes.c_uint32(_INFO_SIZE)
    if _libc.getsockopt(raw.fileno(), level, _GET_INFO, info, ctypes.byref(size)) != 0:
        raise OSError(ctypes.get_errno(), f"cannot read the table {name}")
    return info.raw


_libc = ctypes.CDLL(None, use_errno=True)
