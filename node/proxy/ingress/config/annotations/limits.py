"""Limits on one client's requests, as HAProxy's stick tables. Pure.

A site has one table for all of its rules. Each node counts for itself, and at a reload the old worker
teaches its tables to the new one.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator

from node.network.ipam import Address
from node.proxy.ingress.backends.services import section
from node.proxy.ingress.config.annotations.nginx import Limits
from node.proxy.ingress.config.annotations.redirects import IS_CHALLENGE
from node.proxy.ingress.config.annotations.text import digest
from node.proxy.ingress.config.forwarding import CLIENT
from node.proxy.ingress.config.ownership import Source

# The tables of a namespace share these entries. A full table forgets the clients that came longest ago.
MAX_CLIENTS_PER_NAMESPACE = 100_000
_LOCAL_PEER = "kybern"
_MIN_EXPIRY_MS = 10_000
# Whoever has one address of IPv6 has its whole /64.
_KEY = f"{CLIENT},ipmask(32,64)"


class LimitTables:
    """Makes the lines of backends, and collects the tables and files that they need.

    `own_address` is the source of the proxy's requests for authentication, each of which stands for another client.
    """

    def __init__(self, folder: str, own_address: Address) -> None:
        self._folder = folder
        self._own_address = own_address
        self._tables: dict[Source, Limits] = {}
        self.files: dict[str, str] = {}

    def lines(self, source: Source, limits: Limits) -> Iterator[str]:
        """Answer 429 to a client that is beyond a limit. Refused requests do not count against its rate."""
        self._tables[source] = limits
        exempt = [IS_CHALLENGE, f"{{ src {self._own_address} }}"]
        if limits.exempt:
            text = "".join(f"{network}\n" for network in limits.exempt)
            name = f"addresses{digest(text)}.list"
            self.files[name] = text
            exempt.append(f"{{ {CLIENT} -f {self._folder}/{name} }}")
        yield f"http-request track-sc0 {_KEY} table {_name(source)} unless {' || '.join(exempt)}"
        if limits.connections:
            yield f"{_refusal(1)} if {{ sc0_conn_cur gt {limits.connections} }}"
        for number, rate in enumerate(limits.rates):
            # The proxy knows no exact time, but after a whole window the client is below the rate again.
            yield f"{_refusal(math.ceil(rate.window_ms / 1000))} if {{ sc0_gpc{number}_rate ge {rate.requests} }}"
        for number in range(len(limits.rates)):
            yield f"http-request sc-inc-gpc{number}(0)"

    def sections(self, jail: str) -> Iterator[str]:
        """The tables for the lines made so far. `jail` is the workers' root, if they have their own."""
        if self._tables:
            yield f"global\n  localpeer {_LOCAL_PEER}"
            yield f"peers reloads\n  bind unix@{jail or '.'}/limits mode 666\n  server {_LOCAL_PEER}"
        sharing = Counter(source.key.namespace for source in self._tables)
        for source, limits in self._tables.items():
            stored = ["conn_cur", *(f"gpc{n}_rate({rate.window_ms})" for n, rate in enumerate(limits.rates))]
            # A rate is estimated from the present window and the one before.
            expiry = max([_MIN_EXPIRY_MS, *(2 * rate.window_ms for rate in limits.rates)])
            size = MAX_CLIENTS_PER_NAMESPACE // sharing[source.key.namespace]
            yield section(
                _name(source),
                [f"stick-table type ipv6 size {size} expire {expiry} peers reloads store {','.join(stored)}"],
            )


def _name(source: Source) -> str:
    return f"limits-{digest(f'{source.kind} {source.key}')}"


def _refusal(seconds: int) -> str:
    return (
        f'http-request deny status 429 content-type text/plain string "too many requests\\n" hdr retry-after {seconds}'
    )
