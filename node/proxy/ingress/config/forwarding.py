"""Finds the client and its scheme behind load balancers, by the PROXY protocol and by forwarding headers. Pure.

The outcome is in the headers `X-Real-IP` and `X-Forwarded-Proto`, where later rules read it. `set-src` would not do:
HAProxy 2.4 applies it to the connection, on which a balancer sends other clients' requests too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from ipaddress import ip_network

from kybern.config.models import ClusterIngress
from node.proxy.ingress.backends.reach import Reach

# For the lines of backends: the client's address, and whether it has used HTTPS.
CLIENT = "req.hdr_ip(x-real-ip)"
SECURE = "{ req.fhdr(x-forwarded-proto) -m str https }"
# Whether the request comes from a balancer whose headers are believed.
FORWARDED = "{ var(sess.forwarder) -m str yes }"
# Where the proxy's requests to itself come from. They hold tenants' headers, so this address is never believed.
OWN_SOURCE = "127.255.255.254"
# How many entries of X-Forwarded-For are read, from the right.
MAX_HOPS = 5
_PROXY_MAP = "proxyprotocol.map"
_FORWARDERS_MAP = "forwarders.map"
# Some balancers write `192.0.2.1:4711` or `[2001:db8::1]:4711`.
_BARE = r"regsub(^\[|\].*$|\.\d+\K:\d+$,,g),ipmask(32,128)"


class Forwarding:
    """The frontend's lines for the settings. Without any, they cost a request nothing."""

    def __init__(self, settings: ClusterIngress, reach: Reach, folder: str) -> None:
        self._folder = folder
        lists = {_PROXY_MAP: settings.proxy_protocol_from, _FORWARDERS_MAP: settings.forwarded_headers_from}
        # The files that the lines name.
        self.files = {name: _believed(listed, reach) for name, listed in lists.items() if listed}

    def of_connection(self) -> Iterator[str]:
        """The rules for a new connection. After a PROXY header, `src` is the address in it."""
        if _PROXY_MAP in self.files:
            # Not optional: if a listed balancer sent none, its clients could send their own.
            listed = f"{{ src,map_ip({self._folder}/{_PROXY_MAP}) -m str yes }}"
            yield f"tcp-request connection expect-proxy layer4 if {listed}"
        if _FORWARDERS_MAP in self.files:
            yield f"tcp-request session set-var(sess.forwarder) src,map_ip({self._folder}/{_FORWARDERS_MAP})"

    def read_headers(self) -> Iterator[str]:
        """The rules that come before the client's headers are dropped."""
        if not self.files:
            return
        yield "http-request set-var(txn.scheme) ssl_fc,iif(https,http)"
        if _PROXY_MAP in self.files:
            # A balancer that ends TLS and forwards TCP says so only by its port.
            yield "http-request set-var(txn.scheme) str(https) if { fc_rcvd_proxy } { dst_port 443 }"
        yield "http-request set-var(txn.client) src"
        if _FORWARDERS_MAP not in self.files:
            return
        for scheme, words in (("https", "https wss"), ("http", "http ws")):
            named = f"{{ req.hdr(x-forwarded-proto,-1) -i -m str {words} }}"
            yield f"http-request set-var(txn.scheme) str({scheme}) if {FORWARDED} {named}"
        # With an open quote, a client would make its entry and the balancer's look like one.
        yield f"http-request deny deny_status 400 if {FORWARDED} {{ req.fhdr(x-forwarded-for) -m sub '\"' }}"
        believed = FORWARDED
        for hop in range(1, MAX_HOPS + 1):
            entry = f"req.hdr(x-forwarded-for,-{hop}),{_BARE}"
            yield f"http-request set-var(txn.client) '{entry}' if {believed}"
            believed += f" {{ '{entry},map_ip({self._folder}/{_FORWARDERS_MAP})' -m str yes }}"

    def add_headers(self) -> Iterator[str]:
        """The rules that say who the client is."""
        client, scheme = ("var(txn.client)", "var(txn.scheme)") if self.files else ("src", "ssl_fc,iif(https,http)")
        yield f"http-request add-header X-Forwarded-For %[{client}]"
        # Copying the address is cheaper than writing it again.
        yield "http-request add-header X-Real-IP %[req.fhdr(x-forwarded-for)]"
        yield f"http-request add-header X-Forwarded-Proto %[{scheme}]"


def _believed(listed: Sequence[str], reach: Reach) -> str:
    """A map in which the longest prefix decides.

    A balancer often shares its network with the nodes, and pods have their node's address there. So the cluster's own
    addresses are believed only if they are listed themselves, not as part of a wider range.
    """
    networks = [ip_network(text) for text in listed]
    own = map(ip_network, (*reach.pod_ranges, *reach.hosts, "127.0.0.0/8", "::1", "fe80::/10"))
    entries = {network: "no" for network in own if any(map(network.overlaps, networks))}
    entries |= dict.fromkeys(networks, "yes") | {ip_network(OWN_SOURCE): "no"}
    return "".join(sorted(f"{network} {answer}\n" for network, answer in entries.items()))
