"""Which address a pod gets, and what follows from an address. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Network, collapse_addresses

from kybern.api.syntax import ip

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network

# Prefix of our hardware addresses: locally administered (bit 1 of the first byte), unicast.
_MAC_PREFIX = (0x02, 0x4B)
# fe80::4b:0:0 and the node's IPv4 address.
_NEIGHBOURS = int(IPv6Address("fe80::4b:0:0"))


def gateway_of(network: IPv4Network) -> IPv4Interface:
    """The node's own address in its range: the first."""
    return IPv4Interface((network.network_address + 1, network.prefixlen))


def mac_of(address: IPv4Address) -> str:
    """The hardware address that goes with a pod's address.

    Derived, so that a neighbour entry that outlives its pod is right for the next pod with that address.
    """
    return ":".join(f"{byte:02x}" for byte in (*_MAC_PREFIX, *address.packed))


def next_free(network: IPv4Network, used: Collection[IPv4Address], last: IPv4Address | None) -> IPv4Address | None:
    """The lowest free address after `last`, from the start of the range again after its end; None when all are taken.

    Round robin delays the reuse of an address, which gives clients and caches time to forget it. The network, gateway
    and broadcast addresses are never assigned.
    """
    first, final = int(network.network_address) + 2, int(network.broadcast_address) - 1
    count = final - first + 1
    if count <= 0:
        return None
    start = int(last) + 1 if last is not None and first <= int(last) < final else first
    taken = {int(address) for address in used}
    for step in range(count):
        candidate = first + (start - first + step) % count
        if candidate not in taken:
            return IPv4Address(candidate)
    return None


def parse_network(text: str) -> IPv4Network:
    """A range such as `10.244.1.0/24`.

    Raises:
        ValueError: when it is not an IPv4 range with a clear host part.
    """
    return IPv4Network(text)


def parse_address(text: str) -> IPv4Address | None:
    """An IPv4 address, or None when the text is something else."""
    try:
        return IPv4Address(text)
    except ValueError:
        return None


def parse_any(text: str) -> Address | None:
    """An address of either family, or None when the text is something else."""
    return ip.parse_address(text)


def collapsed(networks: Iterable[Network]) -> list[Network]:
    """The same addresses in as few ranges as possible."""
    listed = list(networks)
    first = [network for network in listed if isinstance(network, IPv4Network)]
    ipv6 = [network for network in listed if isinstance(network, IPv6Network)]
    return [*collapse_addresses(first), *collapse_addresses(ipv6)]


def link_local_address(node: IPv4Address) -> IPv6Address:
    """What the neighbours on a link call the node with that address."""
    return IPv6Address(_NEIGHBOURS + int(node))
