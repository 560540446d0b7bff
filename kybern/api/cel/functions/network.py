"""URLs, addresses and networks: `url(self.link).getHost()`, `cidr("10.0.0.0/8").containsIP(self.address)`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from ipaddress import IPv6Address, ip_address, ip_network
from typing import Any
from urllib.parse import SplitResult, parse_qs, quote, urlsplit

from kybern.api.cel.values import Cidr, EvaluationError, Ip, Url

_LINK_LOCAL_GROUPS = {4: ip_network("224.0.0.0/24"), 6: ip_network("ff02::/16")}


def parse_url(text: str) -> Url:
    """Parse an absolute URL or an absolute path.

    Raises:
        EvaluationError: when it is malformed.
    """
    try:
        parts = urlsplit(text)
        _ = parts.port
    except ValueError as error:
        raise EvaluationError(f"URL parse error during conversion from string: {error}") from None
    absolute = bool(parts.scheme) and (bool(parts.netloc) or bool(parts.path))
    if any(c <= " " or c == "\x7f" for c in text) or not (absolute or text.startswith("/")):
        raise EvaluationError(f"URL parse error during conversion from string: {text!r} is not an absolute URL")
    return Url(parts)


def _host(parts: SplitResult) -> str:
    return parts.netloc.rpartition("@")[2]


def _host_name(parts: SplitResult) -> str:
    host = _host(parts)
    return host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0]


def parse_ip(text: str) -> Ip:
    """The address in a text.

    Raises:
        EvaluationError: when it is malformed, has a zone, or is an IPv4-mapped IPv6 address.
    """
    try:
        address = ip_address(text)
    except ValueError:
        raise EvaluationError(f"IP Address {text!r} parse error during conversion from string") from None
    if isinstance(address, IPv6Address) and (address.scope_id or address.ipv4_mapped):
        raise EvaluationError(f"IP address {text!r} with a zone or an embedded IPv4 address is not allowed")
    return Ip(address)


def parse_cidr(text: str) -> Cidr:
    """The network in a text.

    Raises:
        EvaluationError: when it is malformed.
    """
    address, slash, bits = text.partition("/")
    if not slash or not bits.isdigit() or (bits != "0" and bits[0] == "0"):
        raise EvaluationError(f"CIDR {text!r} parse error during conversion from string")
    try:
        return Cidr(parse_ip(address).address, ip_network(text, strict=False))
    except ValueError:
        raise EvaluationError(f"CIDR {text!r} parse error during conversion from string") from None


def _valid(parse: Callable[[str], Any]) -> Callable[[str], bool]:
    def valid(text: str) -> bool:
        try:
            parse(text)
        except EvaluationError:
            return False
        return True

    return valid


def _contains(cidr: Cidr, other: Cidr) -> bool:
    if cidr.network.version != other.network.version:
        return False
    return other.network.subnet_of(cidr.network)  # type: ignore[arg-type]


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "url(string): URL": parse_url,
    "isURL(string): bool": _valid(parse_url),
    "URL.getScheme(): string": lambda u: u.parts.scheme,
    "URL.getHost(): string": lambda u: _host(u.parts),
    "URL.getHostname(): string": lambda u: _host_name(u.parts),
    "URL.getPort(): string": lambda u: "" if u.parts.port is None else str(u.parts.port),
    "URL.getEscapedPath(): string": lambda u: quote(u.parts.path, safe="/%:@!$&'()*+,;=~"),
    "URL.getQuery(): map": lambda u: parse_qs(u.parts.query, keep_blank_values=True),
    "ip(string): IP": parse_ip,
    "isIP(string): bool": _valid(parse_ip),
    "ip.isCanonical(string): bool": lambda t: str(parse_ip(t).address) == t,
    "IP.family(): int": lambda i: i.address.version,
    "IP.isUnspecified(): bool": lambda i: i.address.is_unspecified,
    "IP.isLoopback(): bool": lambda i: i.address.is_loopback,
    "IP.isLinkLocalMulticast(): bool": lambda i: i.address in _LINK_LOCAL_GROUPS[i.address.version],
    "IP.isLinkLocalUnicast(): bool": lambda i: i.address.is_link_local,
    "IP.isGlobalUnicast(): bool": lambda i: not (
        i.address.is_unspecified or i.address.is_loopback or i.address.is_multicast or i.address.is_link_local
        or str(i.address) == "255.255.255.255"
    ),
    "cidr(string): CIDR": parse_cidr,
    "isCIDR(string): bool": _valid(parse_cidr),
    "CIDR.containsIP(string): bool": lambda c, t: parse_ip(t).address in c.network,
    "CIDR.containsIP(IP): bool": lambda c, i: i.address in c.network,
    "CIDR.containsCIDR(string): bool": lambda c, t: _contains(c, parse_cidr(t)),
    "CIDR.containsCIDR(CIDR): bool": _contains,
    "CIDR.ip(): IP": lambda c: Ip(c.address),
    "CIDR.masked(): CIDR": lambda c: Cidr(c.network.network_address, c.network),
    "CIDR.prefixLength(): int": lambda c: c.network.prefixlen,
}  # fmt: skip
