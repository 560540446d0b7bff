"""The rules of the settings `dns` and `upstream_dns`."""

from __future__ import annotations

from ipaddress import ip_address

from kybern.api.syntax import names
from kybern.config.models import Cluster

MAX_ADDRESSES = 16


def name_server(text: str) -> tuple[str, int]:
    """Host and port of `192.0.2.1`, `192.0.2.1:5353`, `2001:db8::1` or `[2001:db8::1]:5353`.

    Raises:
        ValueError: when the host is not an address, or the port not a port.
    """
    host, port = text, "53"
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        port = rest.removeprefix(":") or port
    elif text.count(":") == 1:
        host, port = text.split(":")
    ip_address(host.split("%", 1)[0])
    if not (port.isascii() and port.isdigit()) or not 0 < int(port) < 65536:
        raise ValueError(f"{text!r}: {port!r} is not a port")
    return host, int(port)


def labels_of(name: str) -> tuple[str, ...]:
    """The labels of a name as people type it: in any case, with or without the final dot."""
    return tuple(name.lower().removesuffix(".").split("."))


def check_dns(field: str, cluster: Cluster) -> None:
    """Check the stub domains and host entries.

    Raises:
        ValueError: naming the field and the rule.
    """
    for section, entries in (("stub_domains", cluster.dns.stub_domains), ("hosts", cluster.dns.hosts)):
        seen: set[tuple[str, ...]] = set()
        for name, addresses in entries.items():
            if labels_of(name) in seen:
                raise ValueError(f"{field}.{section}.{name[:100]}: the name is given twice")
            seen.add(labels_of(name))
            try:
                _check_name(labels_of(name), labels_of(cluster.domain.strip(".")))
                _check_addresses(addresses, cluster, servers=section == "stub_domains")
            except ValueError as error:
                raise ValueError(f"{field}.{section}.{name[:100]}: {error}") from error


def _check_name(labels: tuple[str, ...], domain: tuple[str, ...]) -> None:
    if names.subdomain(".".join(labels).replace("_", "a")) or max(map(len, labels)) > 63:
        raise ValueError("not a DNS name: labels of at most 63 letters, digits, '-' and '_', with dots between them")
    if labels[-len(domain) :] == domain:
        raise ValueError(f"names in {'.'.join(domain)} are the cluster's own")


def _check_addresses(addresses: list[str], cluster: Cluster, *, servers: bool) -> None:
    if not 0 < len(addresses) <= MAX_ADDRESSES:
        raise ValueError(f"must have 1 to {MAX_ADDRESSES} addresses")
    for address in addresses:
        if not servers:
            ip_address(address)
        elif name_server(address)[0] == cluster.dns_address:
            raise ValueError(f"{address} is the cluster DNS itself")
