"""Which HTTP proxy a command uses to reach the API: kubectl's rules, which are those of Go's `httpproxy`.

Python's own differ: they know no address ranges in `NO_PROXY`, and send loopback through the proxy.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from ipaddress import ip_address, ip_network

from yarl import URL


def proxy_for(url: URL, environment: Mapping[str, str]) -> str | None:
    """The URL of the proxy for a request, or None for a direct connection. Pure."""
    proxy = variable(environment, f"{url.scheme}_proxy")
    host = (url.host or "").lower()
    if not proxy or host == "localhost" or _in_network(host, "127.0.0.0/8") or _in_network(host, "::1"):
        return None
    entries = (entry.strip().lower() for entry in variable(environment, "no_proxy").split(","))
    if any(_matches(entry, host, url.port) for entry in entries if entry):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def variable(environment: Mapping[str, str], name: str) -> str:
    """Return the value of a variable with a lower-case name. As in Go, its upper-case spelling comes first."""
    return environment.get(name.upper()) or environment.get(name, "")


def _matches(entry: str, host: str, port: int | None) -> bool:
    entry = entry.removesuffix(f":{port}").strip("[]")
    if entry == "*" or _in_network(host, entry):
        return True
    domain = entry.removeprefix("*")
    return host.endswith(domain) if domain.startswith(".") else host == domain or host.endswith(f".{domain}")


def _in_network(host: str, network: str) -> bool:
    with contextlib.suppress(ValueError):
        return ip_address(host) in ip_network(network, strict=False)
    return False
