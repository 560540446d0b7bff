"""The addresses of this host's interfaces, and whether the node still has the one that it publishes."""

from __future__ import annotations

from collections.abc import Callable, Collection
from ipaddress import IPv4Address, IPv4Network, ip_address

from pyroute2.netlink.rtnl import RTM_GETADDR
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg

from node.network.ipam import Address, Network
from node.network.linux.netlink import Netlink, Request, message, raw_attributes, read

# linux/if_addr.h: the size of struct ifaddrmsg, and two attributes.
_IFADDR_SIZE = 8
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_MAX_NAMED = 4


def address_in(data: bytes) -> Address | None:
    """The address in a netlink message about one; None for those of loopback and of links, which each pod brings."""
    attributes = raw_attributes(data, _IFADDR_SIZE)
    packed = attributes.get(_IFA_LOCAL) or attributes.get(_IFA_ADDRESS)
    address = ip_address(packed) if packed and len(packed) in (4, 16) else None
    if address is None or address.is_loopback or (address.version == 6 and address.is_link_local):
        return None
    return address


def read_addresses() -> frozenset[Address]:
    """The addresses of all interfaces.

    Raises:
        OSError: when the kernel does not say.
    """
    return frozenset(filter(None, map(address_in, _list_addresses())))


def links_in_network_of(address: IPv4Address) -> tuple[int, ...]:
    """The indexes of the interfaces whose network holds the address.

    Raises:
        OSError: when the kernel does not say.
    """
    links = set()
    for data in _list_addresses():
        if isinstance(own := address_in(data), IPv4Address):
            entry = read(ifaddrmsg, data)
            if address in IPv4Network((own, entry["prefixlen"]), strict=False):
                links.add(entry["index"])
    return tuple(sorted(links))


def _list_addresses() -> list[bytes]:
    with Netlink() as netlink:
        return list(netlink.dump(Request("listing addresses", RTM_GETADDR, message(ifaddrmsg, {}))))


class HostAddresses:
    """`refresh` reads them; `problem` says when other hosts cannot reach the node any more."""

    def __init__(
        self,
        published: Address,
        listening: Address | None,
        virtual: Collection[Network],
        read: Callable[[], frozenset[Address]] = read_addresses,
    ) -> None:
        """`listening` is the address of the agent's port; `virtual` are the ranges of pods, Services and the pool."""
        self.current: frozenset[Address] | None = None
        self._published = published
        self._virtual = virtual
        self._read = read
        # The published address may be a translated one, which no interface ever has.
        self._needed = set() if listening is None or listening.is_unspecified or listening.is_loopback else {listening}

    def refresh(self) -> bool:
        """Read the addresses again; returns whether they changed.

        Raises:
            OSError: when the kernel does not say.
        """
        before, self.current = self.current, self._read()
        self._needed |= self.current & {self._published}
        return before != self.current

    @property
    def problem(self) -> str:
        """Which address is gone, and what to do; empty when none is."""
        if self.current is None or self._needed <= self.current:
            return ""
        lost = min(map(str, self._needed - self.current))
        others = sorted(str(a) for a in self.current if a.version == 4 and not any(a in n for n in self._virtual))
        return (
            f"no interface has the node's address {lost}; the host has {', '.join(others[:_MAX_NAMED]) or 'none'}. "
            "Give it the address back, or run `kybern token create` on a master and the printed command on this host "
            "with --force"
        )
