"""IP addresses and CIDR ranges in API objects: parsing, and the addresses that mean something on one host only.

Python's `ipaddress` takes any text after `%` as an IPv6 zone and prints it back, so text from the API is parsed here.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network

# An IPv6 range with a dotted tail has 49 characters.
_MAX_LENGTH = 64


def parse_address(text: str) -> Address | None:
    """The address; None for anything else, including a zone and leading zeros."""
    if "%" in text or len(text) > _MAX_LENGTH:
        return None
    try:
        return IPv6Address(text) if ":" in text else IPv4Address(text)
    except ValueError:
        return None


def parse_cidr(text: str) -> Network | None:
    """The range, with host bits cleared; None for anything else.

    A netmask after the slash is read, because stored objects may have one; `names.cidr` refuses it in new ones.
    """
    if "%" in text or "/" not in text or len(text) > _MAX_LENGTH:
        return None
    try:
        return IPv6Network(text, strict=False) if ":" in text else IPv4Network(text, strict=False)
    except ValueError:
        return None


def special_purpose(address: Address) -> str:
    """Why the address can be neither an endpoint nor an external IP, as a validation message; empty if it can."""
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        return special_purpose(address.ipv4_mapped) or "must not be an IPv4-mapped IPv6 address"
    if address.is_unspecified:
        return f"may not be unspecified ({address})"
    if address.is_loopback:
        return "may not be in the loopback range (127.0.0.0/8, ::1/128)"
    if address.is_link_local:
        return "may not be in the link-local range (169.254.0.0/16, fe80::/10)"
    packed = address.packed
    on_link = packed[:3] == b"\xe0\0\0" if address.version == 4 else packed[0] == 0xFF and packed[1] & 0x0F == 2
    return "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)" if on_link else ""
