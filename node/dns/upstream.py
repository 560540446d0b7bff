"""Forwards queries for names outside the cluster to the host's name servers.

A question that is under way is asked once, however many clients wait for it; so a server that forwards to us in turn
waits for itself until the time is up, and no packet goes round.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import secrets
import struct
from collections.abc import Sequence
from ipaddress import IPv4Address
from pathlib import Path
from typing import NamedTuple, cast

from kybern.clock import Clock
from kybern.config.rules.dns import name_server
from node.dns import wire
from node.dns.cache import ForwardCache
from node.dns.records import Labels, Rcode, Type

log = logging.getLogger(__name__)

# Stub resolvers ask again after 5 s: an answer later than that is of no use.
TOTAL_TIMEOUT = 4.5
UDP_TIMEOUT = 1.5
TCP_TIMEOUT = 3.0
# Maximum upstream queries in flight. More are refused, since clients would time out in a queue.
MAX_PENDING = 1000
# For how long a server that did not answer is asked last.
PENALTY = 10.0

_RELOAD_INTERVAL = 5.0
# Seconds without an answer after which the servers are asked for a sign of life.
_QUIET_PERIOD = 20.0
# Servers that have never answered may be of a host that needs none. They count while clients keep asking in vain: for
# the first of these seconds, with pauses shorter than the second.
_DEMAND_PERIOD = 10.0
_DEMAND_PAUSE = 60.0
_RESOLV_CONF = Path("/etc/resolv.conf")

_ERRORS = (Rcode.SERVFAIL, Rcode.REFUSED)


class Server(NamedTuple):
    """A name server."""

    host: str
    port: int = 53

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Upstreams:
    """The name servers to ask: the configured ones, or those of resolv.conf, which is read again when it changes."""

    def __init__(
        self, configured: Sequence[str], own: IPv4Address, clock: Clock, resolv_conf: Path = _RESOLV_CONF
    ) -> None:
        self._own = str(own)
        self._clock = clock
        self._path = resolv_conf
        self._configured = [Server(*name_server(text)) for text in configured]
        self._from_resolv_conf: list[Server] = []
        self._checked: float | None = None
        self._penalized_until: dict[Server, float] = {}

    @property
    def are_configured(self) -> bool:
        """Whether somebody has named the servers for the cluster."""
        return bool(self._configured)

    def current(self) -> list[Server]:
        """The servers in the order in which to ask them; never this one itself."""
        now = self._clock.monotonic()
        servers = self._configured or self._from_file(now)
        usable = [s for s in servers if s.host != self._own]
        return sorted(usable, key=lambda s: self._penalized_until.get(s, 0.0) > now)

    def failed(self, server: Server) -> None:
        """The server did not answer: ask it last for a while."""
        now = self._clock.monotonic()
        if self._penalized_until.get(server, 0.0) <= now:
            log.warning("the name server %s does not answer", server)
        self._penalized_until[server] = now + PENALTY

    def answered(self, server: Server) -> None:
        """The server answered."""
        self._penalized_until.pop(server, None)

    def _from_file(self, now: float) -> list[Server]:
        if self._checked is None or now - self._checked >= _RELOAD_INTERVAL:
            self._checked = now
            self._from_resolv_conf = parse_resolv_conf(self._path)
        return self._from_resolv_conf


def parse_resolv_conf(path: Path) -> list[Server]:
    """The name servers of a resolv.conf; none when it cannot be read."""
    try:
        text = path.read_text(encoding="utf-8", errors="replace")
    except OSError as error:
        log.warning("cannot read %s: %s", path, error.strerror)
        return []
    servers = []
    for line in text.splitlines():
        words = line.split()
        if len(words) >= 2 and words[0] == "nameserver":
            try:
                servers.append(Server(*name_server(words[1])))
            except ValueError:
                log.warning("%s: %r is not the address of a name server", path, words[1])
    return servers


class Forwarder:
    """Asks upstream servers, over the transport that the client used, and keeps what they said for a while."""

    def __init__(self, upstreams: Upstreams, clock: Clock) -> None:
        self._upstreams = upstreams
        self._caches = {tcp: ForwardCache(clock) for tcp in (False, True)}
        self._pending: dict[tuple[bool, bytes], asyncio.Future[bytes | None]] = {}
        self._clock = clock
        self._answered_at: float | None = None
        # The first and the last time of a series of queries that got no answer.
        self._unanswered = -math.inf, -math.inf
        # The same for queries that got only errors, with no other answer between them.
        self._refused = -math.inf, -math.inf

    async def problem(self, zone: Labels) -> str:
        """Why no query gets an answer; empty if any server has a word about the zone, or none is needed.

        A client's query that times out proves nothing: its domain's own servers may be the silent ones.
        """
        if await self._only_errors(zone):
            return f"only errors come from {', '.join(sorted(map(str, self._upstreams.current())))}"
        now, (first, last) = self._clock.monotonic(), self._unanswered
        if self._answered_at is not None:
            if now - self._answered_at < _QUIET_PERIOD:
                return ""
        elif not (self._upstreams.are_configured or (now - last < _DEMAND_PAUSE and last - first >= _DEMAND_PERIOD)):
            return ""
        before = self._answered_at
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(max(TOTAL_TIMEOUT, UDP_TIMEOUT * (len(self._upstreams.current()) + 1))):
                await self._query_servers(wire.question(zone, Type.NS, 0), tcp=False)
        if self._answered_at != before:
            return ""
        servers = ", ".join(sorted(map(str, self._upstreams.current())))
        return f"no answer comes from {servers}" if servers else "the host has no name server"

    async def _only_errors(self, zone: Labels) -> bool:
        """Neither proves it alone: one domain may be broken, and a server may refuse a question about the zone."""
        first, last = self._refused
        if not (self._clock.monotonic() - last < _DEMAND_PAUSE and last - first >= _DEMAND_PERIOD):
            return False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TOTAL_TIMEOUT):
                answer = await self._query_servers(wire.question(zone, Type.NS, 0), tcp=False)
                return answer is not None and wire.rcode_of(answer) in _ERRORS
        return False

    def cached(self, query: bytes, *, tcp: bool) -> bytes | None:
        """The answer, if it is known."""
        packet = self._caches[tcp].get(query[2:])
        return None if packet is None else query[:2] + packet

    async def ask(self, query: bytes, *, tcp: bool) -> bytes | None:
        """The answer of an upstream server to a query packet; None when nobody answered in time."""
        if (cached := self.cached(query, tcp=tcp)) is not None:
            return cached
        key = (tcp, query[2:])
        pending = self._pending.get(key)
        if pending is not None:
            answer = await asyncio.shield(pending)
        elif len(self._pending) >= MAX_PENDING:
            return None
        else:
            answer = await self._query_once(key, query, tcp=tcp)
        return None if answer is None else query[:2] + answer[2:]

    async def _query_once(self, key: tuple[bool, bytes], query: bytes, *, tcp: bool) -> bytes | None:
        future = self._pending[key] = asyncio.get_running_loop().create_future()
        answer: bytes | None = None
        try:
            async with asyncio.timeout(TOTAL_TIMEOUT):
                answer = await self._query_servers(query, tcp=tcp)
        except TimeoutError:
            pass
        finally:
            del self._pending[key]
            future.set_result(answer)
        if answer is not None:
            self._caches[tcp].put(query[2:], answer)
            if wire.rcode_of(answer) in _ERRORS and len(wire.parse_query(query).name) > 1:
                now, (first, last) = self._clock.monotonic(), self._refused
                self._refused = first if now - last < _DEMAND_PAUSE else now, now
        # A name of one label is a Service that does not exist yet.
        elif len(wire.parse_query(query).name) > 1:
            now, (first, last) = self._clock.monotonic(), self._unanswered
            self._unanswered = first if now - last < _DEMAND_PAUSE else now, now
        return answer

    async def _query_servers(self, query: bytes, *, tcp: bool) -> bytes | None:
        """Every server once, and then once more: a UDP packet may just have been lost."""
        failure: bytes | None = None
        for _ in range(2):
            for server in self._upstreams.current():
                # An id of our own, hard to guess: the client's may be counted up.
                packet = secrets.token_bytes(2) + query[2:]
                try:
                    answer = await (_query_tcp if tcp else _query_udp)(server, packet)
                except (OSError, TimeoutError, asyncio.IncompleteReadError):
                    self._upstreams.failed(server)
                    continue
                self._upstreams.answered(server)
                self._answered_at = self._clock.monotonic()
                if wire.rcode_of(answer) not in _ERRORS:
                    self._refused = -math.inf, -math.inf
                    return answer
                failure = answer
            if failure is not None:
                return failure
        return None


class _UdpQuestion(asyncio.DatagramProtocol):
    """Waits for the response to one query, and ignores packets that do not match it."""

    def __init__(self, packet: bytes) -> None:
        self._packet = packet
        self.answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send."""
        cast(asyncio.DatagramTransport, transport).sendto(self._packet)

    def datagram_received(self, data: bytes, addr: object) -> None:
        """Take the answer."""
        if wire.is_answer_to(self._packet, data) and not self.answer.done():
            self.answer.set_result(data)

    def error_received(self, exc: Exception) -> None:
        """The server's port is closed."""
        if not self.answer.done():
            self.answer.set_exception(exc)


async def _query_udp(server: Server, packet: bytes) -> bytes:
    # A socket of its own for every question: its port is half of what an answer must match.
    transport, protocol = await asyncio.get_running_loop().create_datagram_endpoint(
        lambda: _UdpQuestion(packet), remote_addr=(server.host, server.port)
    )
    try:
        async with asyncio.timeout(UDP_TIMEOUT):
            return await protocol.answer
    finally:
        transport.close()


async def _query_tcp(server: Server, packet: bytes) -> bytes:
    async with asyncio.timeout(TCP_TIMEOUT):
        reader, writer = await asyncio.open_connection(server.host, server.port)
        try:
            writer.write(struct.pack("!H", len(packet)) + packet)
            (length,) = struct.unpack("!H", await reader.readexactly(2))
            answer = await reader.readexactly(length)
        finally:
            writer.close()
    if not wire.is_answer_to(packet, answer):
        raise OSError("the answer is one to another question")
    return answer
