"""Puts the API's virtual address on a master's interface: the privileged half of `master.virtual_address`.

A program of its own, because the master may not touch the network's configuration. systemd starts it for a connection
to `kybern-address.socket`; without systemd the master does. It answers each line of input with one line:

    check ADDRESS           ok, or why this host cannot have the address
    hold ADDRESS DEADLINE   ok, late (after DEADLINE on the monotonic clock), or why not
    release                 ok

The address goes when the input ends. The kernel removes it as well unless it is held again within `LIFETIME`, so a
master that hangs, or a helper that is killed, does not keep it.
"""

from __future__ import annotations

import errno
import signal
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface

from pyroute2.netlink.rtnl import RTM_DELADDR, RTM_GETADDR, RTM_NEWADDR
from pyroute2.netlink.rtnl.ifaddrmsg import IFA_F_PERMANENT, ifaddrmsg

from node.network.linux import arp
from node.network.linux.netlink import REPLACE, Netlink, Request, message, read

# Seconds; the kernel counts whole ones.
LIFETIME = 2
_PROBE_TIMEOUT = 0.2
# Neighbours may ignore or lose the first announcements, so every one of the first renewals sends one.
_EAGER_PERIOD = 3.0
_ANNOUNCE_INTERVAL = 5.0


class RefusedError(Exception):
    """This host must not take the address."""


@dataclass(frozen=True, slots=True)
class HostAddress:
    """An address of an interface. `ours`: a single one that expires soon, as only this program makes them."""

    index: int
    interface: IPv4Interface
    ours: bool = False


def choose_interface(address: IPv4Address, present: Sequence[HostAddress]) -> int:
    """The index of the interface whose network the address is in. Pure.

    Raises:
        RefusedError: when there is none, or the address has another use.
    """
    others = [entry for entry in present if not entry.ours]
    if any(entry.interface.ip == address for entry in others):
        raise RefusedError(f"{address} is an address of this host itself")
    links = [entry for entry in others if address in entry.interface.network and not entry.interface.is_loopback]
    if not links:
        raise RefusedError(f"{address} is in the network of no interface of this host")
    link = max(links, key=lambda entry: entry.interface.network.prefixlen)
    network = link.interface.network
    if address in (network.network_address, network.broadcast_address):
        raise RefusedError(f"{address} is the first or the last address of {network}")
    return link.index


class VirtualAddress:
    """The one address that this program holds. Methods raise RefusedError and OSError."""

    def __init__(self, netlink: Netlink) -> None:
        self._netlink = netlink
        self._held: tuple[int, IPv4Address] | None = None
        self._taken_at = self._announced_at = 0.0

    def _present(self) -> list[HostAddress]:
        request = Request("listing addresses", RTM_GETADDR, message(ifaddrmsg, {"family": socket.AF_INET}))
        present = []
        for entry in (read(ifaddrmsg, data) for data in self._netlink.dump(request)):
            expiring = not entry["flags"] & IFA_F_PERMANENT and entry.get_attr("IFA_CACHEINFO")["ifa_valid"] <= LIFETIME
            interface = IPv4Interface((entry.get_attr("IFA_LOCAL"), entry["prefixlen"]))
            present.append(HostAddress(entry["index"], interface, expiring and entry["prefixlen"] == 32))
        return present

    def check(self, address: IPv4Address) -> None:
        """Return if this host could hold the address."""
        choose_interface(address, self._present())

    def hold(self, address: IPv4Address, deadline: float) -> bool:
        """Take the address, or keep it for another `LIFETIME`; False if it is too late for that."""
        present = self._present()
        index = choose_interface(address, present)
        name = socket.if_indextoname(index)
        if self._held != (index, address):
            self.release()
        if all(entry.interface.ip != address for entry in present):
            # It may be another machine's by a mistake, or the last holder may not have lost it yet.
            if hardware := arp.probe(name, address, _PROBE_TIMEOUT):
                raise RefusedError(f"{address} is in use by the machine with the hardware address {hardware}")
            self._taken_at = time.monotonic()
        if (now := time.monotonic()) > deadline:
            return False
        self._held = (index, address)
        self._netlink.run(_request(RTM_NEWADDR, index, address))
        if now < self._taken_at + _EAGER_PERIOD or now > self._announced_at + _ANNOUNCE_INTERVAL:
            arp.announce(name, address)
            self._announced_at = now
        return True

    def release(self) -> None:
        """Give the address up."""
        if self._held is not None:
            held, self._held = self._held, None
            self._netlink.run(_request(RTM_DELADDR, *held))

    def answer(self, line: str) -> str:
        """Do what a line asks."""
        try:
            match line.split():
                case ["check", address]:
                    self.check(IPv4Address(address))
                case ["hold", address, deadline]:
                    return "ok" if self.hold(IPv4Address(address), float(deadline)) else "late"
                case ["release"]:
                    self.release()
                case _:
                    return "unknown request"
        except (RefusedError, ValueError, OSError) as error:
            return str(error)
        return "ok"


def _request(kind: int, index: int, address: IPv4Address) -> Request:
    fields = {"family": socket.AF_INET, "prefixlen": 32, "index": index}
    attributes: list[tuple[str, object]] = [("IFA_LOCAL", str(address)), ("IFA_ADDRESS", str(address))]
    if kind == RTM_DELADDR:
        gone = frozenset({errno.EADDRNOTAVAIL, errno.ENODEV})
        return Request(f"removing {address}", kind, message(ifaddrmsg, fields, attributes), ignore=gone)
    attributes.append(("IFA_CACHEINFO", {"ifa_preferred": LIFETIME, "ifa_valid": LIFETIME}))
    return Request(f"adding {address}", kind, message(ifaddrmsg, fields, attributes), REPLACE)


def main() -> None:
    """Serve standard input until it ends."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with Netlink() as netlink, suppress(ConnectionError, KeyboardInterrupt):
        virtual = VirtualAddress(netlink)
        try:
            for line in sys.stdin:
                print(virtual.answer(line), flush=True)
        finally:
            virtual.release()


if __name__ == "__main__":
    main()
