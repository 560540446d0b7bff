"""Asks DNS where a challenge's record belongs, and whether the zone's name servers have it.

It needs dnspython, which comes with dns-lexicon, and is imported only for an order.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection, Sequence
from typing import Any

import dns.asyncquery
import dns.asyncresolver
import dns.exception
import dns.flags
import dns.message
import dns.nameserver
import dns.resolver

from kybern.config.models import AcmeDns
from kybern.config.rules.dns import name_server
from master.controllers.network.acme.dns01.messages import Record
from master.controllers.network.acme.schedule import AcmeError

PREFIX = "_acme-challenge."
QUERY_TIMEOUT = 3.0
_POLL_INTERVAL = 2.0
_MAX_CNAMES = 5
_MAX_NAME_SERVERS = 13
_MAX_NAME_LENGTH = 253


class Lookups:
    """With the resolvers of the settings, or else those of the master."""

    def __init__(self, settings: AcmeDns) -> None:
        self._settings = settings
        self._resolver = dns.asyncresolver.Resolver(configure=False)
        if settings.resolvers:
            self._resolver.nameservers = [dns.nameserver.Do53Nameserver(*name_server(t)) for t in settings.resolvers]
        else:
            with contextlib.suppress(dns.exception.DNSException):
                self._resolver.read_resolv_conf("/etc/resolv.conf")
        self._resolver.lifetime = 2 * QUERY_TIMEOUT
        # By name, why the last lookup got no answer.
        self._failures: dict[str, str] = {}

    async def _resolve(self, name: str, kind: str) -> list[str]:
        """Empty if there is no such record, or no answer."""
        self._failures.pop(name, None)
        try:
            answer = await self._resolver.resolve(f"{name}.", kind, search=False)
        except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
            return []
        except (dns.exception.DNSException, OSError) as error:
            self._failures[name] = str(error)
            return []
        return sorted(each.to_text().lower().removesuffix(".") for each in answer)

    def _reason(self, name: str) -> str:
        return f" ({self._failures[name]})" if name in self._failures else ""

    async def record(self, domain: str, value: str) -> Record:
        """The record for a domain's challenge, at the end of its CNAMEs.

        Raises:
            AcmeError: when that is outside of the zones. Nothing is ever written there.
        """
        name = own = PREFIX + domain
        if len(name) > _MAX_NAME_LENGTH:
            raise AcmeError("the name is too long for DNS-01")
        for _ in range(_MAX_CNAMES):
            if not (target := await self._delegation(name)):
                break
            name = target
        zone = self._settings.zone_of(name)
        if target or not zone or not all(char.isalnum() or char in "._-" for char in name):
            found = f"no CNAME is found{self._reason(own)}" if name == own else f"it leads to {name}"
            raise AcmeError(f"{own} must be a CNAME of a name in acme.dns.zones, but {found}")
        return Record(zone, name, value)

    async def _delegation(self, name: str) -> str:
        targets = await self._resolve(name, "CNAME")
        # A wildcard CNAME answers for the name too, until that has a record. It delegates nothing.
        wildcard = f"*.{name.partition('.')[2]}"
        if not targets or (self._settings.zone_of(name) and targets == await self._resolve(wildcard, "CNAME")):
            return ""
        return targets[0]

    async def wait_until_served(self, records: Collection[Record]) -> str:
        """Empty once all name servers of the records' zones have them; after the timeout, what was still lacking.

        Resolvers are not asked for the records: they would remember that there was none.
        """
        lacking = "the name servers do not answer"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._settings.propagation_timeout):
                for record in records:
                    while problem := await self._lacking(record):
                        lacking = problem
                        await asyncio.sleep(_POLL_INTERVAL)
                return ""
        return lacking

    async def _lacking(self, record: Record) -> str:
        servers = (await self._resolve(record.zone, "NS"))[:_MAX_NAME_SERVERS]
        if not servers:
            return f"no name server of {record.zone} is found{self._reason(record.zone)}"
        served = await asyncio.gather(*(self._serves(server, record) for server in servers))
        return next(
            (f"{name} does not show the record" for name, ok in zip(servers, served, strict=True) if not ok), ""
        )

    async def _serves(self, server: str, record: Record) -> bool:
        """One of its addresses is enough: many hosts have no route for IPv6."""
        query = dns.message.make_query(f"{record.name}.", "TXT", flags=0)
        for kind in ("A", "AAAA"):
            for address in await self._resolve(server, kind):
                with contextlib.suppress(dns.exception.DNSException, OSError, EOFError):
                    response, _ = await dns.asyncquery.udp_with_fallback(query, address, QUERY_TIMEOUT)
                    return record.value.encode() in _texts(response.answer)
        return False


def _texts(answer: Sequence[Any]) -> set[bytes]:
    return {b"".join(getattr(each, "strings", ())) for rrset in answer for each in rrset}
