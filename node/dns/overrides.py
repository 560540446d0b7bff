"""Host entries and stub domains (the setting `dns`): what CoreDNS does with its `hosts` and `forward` plugins."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_address

from kybern.config.live import LiveSettings
from kybern.config.models import ClusterDns
from kybern.config.rules.dns import labels_of
from node.dns import wire
from node.dns.records import Answer, Labels, Record, Type
from node.dns.responder import Resolver


class OverridingResolver:
    """Answers from the host entries, else asks the servers of the longest stub domain that matches, else `default`."""

    def __init__(
        self, settings: LiveSettings, default: Resolver, resolver_for: Callable[[Sequence[str]], Resolver]
    ) -> None:
        self._settings = settings
        self._default = default
        self._resolver_for = resolver_for
        self._loaded = ClusterDns()
        self._hosts: dict[Labels, list[Record]] = {}
        self._stubs: dict[Labels, Resolver] = {}

    @property
    def stubs(self) -> Mapping[Labels, Resolver]:
        """Who is asked for each stub domain."""
        self._load()
        return self._stubs

    def cached(self, query: bytes, *, tcp: bool) -> bytes | None:
        """The answer, if it is known."""
        source = self._source(query, tcp=tcp)
        return source if isinstance(source, bytes) else source.cached(query, tcp=tcp)

    async def ask(self, query: bytes, *, tcp: bool) -> bytes | None:
        """The answer; None when there is none in time."""
        source = self._source(query, tcp=tcp)
        return source if isinstance(source, bytes) else await source.ask(query, tcp=tcp)

    def _source(self, packet: bytes, *, tcp: bool) -> bytes | Resolver:
        self._load()
        if not self._hosts and not self._stubs:
            return self._default
        query = wire.parse_query(packet)
        name = query.name
        if (records := self._hosts.get(name)) is not None:
            # Other types get an empty answer: an upstream AAAA record would lead clients past the entry.
            answers = tuple(record for record in records if query.kind in (record.type, Type.ANY))
            return wire.encode(query, Answer(answers=answers), name[-1:], query.limit(tcp=tcp))
        suffixes = (name[start:] for start in range(len(name)))
        return next((self._stubs[suffix] for suffix in suffixes if suffix in self._stubs), self._default)

    def _load(self) -> None:
        if (dns := self._settings.current.dns) is self._loaded:
            return
        self._loaded = dns
        self._stubs = {labels_of(domain): self._resolver_for(servers) for domain, servers in dns.stub_domains.items()}
        self._hosts = {
            labels_of(name): [
                Record(labels_of(name), Type.A if address.version == 4 else Type.AAAA, address)
                for address in map(ip_address, addresses)
            ]
            for name, addresses in dns.hosts.items()
        }
