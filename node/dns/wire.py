"""Parses DNS queries and encodes responses (RFC 1035, RFC 6891)."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from typing import cast

import dnslib

from node.dns.records import TTL, Answer, Labels, Rcode, Record, Srv, Type

# What fits into a UDP packet without fragments nearly everywhere (the DNS flag day 2020), and without EDNS (RFC 1035).
UDP_PAYLOAD = 1232
PLAIN_PAYLOAD = 512
TCP_PAYLOAD = 65535

_HEADER = struct.Struct("!HHHHHH")
_RESPONSE = 0x8000
_AUTHORITATIVE = 0x0400
_RECURSION_DESIRED = 0x0100
_RECURSION_AVAILABLE = 0x0080
_CHECKING_DISABLED = 0x0010
_OPCODE = 0x7800
_IN = 1
_ANY_CLASS = 255
_MAX_NAME = 255
_MAX_LABEL = 63
# A compressed name, the fixed fields, and another compressed name.
_MIN_RECORD_SIZE = 14
_ZONE_TRANSFERS = (251, 252)


class NotAQueryError(Exception):
    """The packet is not a query; answering it could start a loop with the sender."""


class BadQueryError(Exception):
    """The query cannot be answered; `packet` is the error response."""

    def __init__(self, packet: bytes) -> None:
        super().__init__()
        self.packet = packet


@dataclass(frozen=True)
class Query:
    """One question."""

    data: bytes
    # The labels as they were asked: the answer repeats their case.
    labels: tuple[bytes, ...]
    kind: int
    flags: int
    # Where the question section ends in `data`.
    end: int
    # What the client says that it can take over UDP; None without EDNS.
    payload: int | None

    @property
    def name(self) -> Labels:
        """The labels in lower case, for comparing."""
        return tuple(label.decode("latin-1").lower() for label in self.labels)

    def limit(self, *, tcp: bool) -> int:
        """How long the answer may be."""
        if tcp:
            return TCP_PAYLOAD
        return PLAIN_PAYLOAD if self.payload is None else max(PLAIN_PAYLOAD, min(self.payload, UDP_PAYLOAD))


def parse_query(data: bytes) -> Query:
    """Read a packet.

    Raises:
        NotAQueryError: when it is not even the beginning of a question, or is an answer itself.
        BadQueryError: when it is not a question that can be answered.
    """
    if len(data) < _HEADER.size:
        raise NotAQueryError
    _, flags, questions, answers, authorities, extra = _HEADER.unpack_from(data)
    if flags & _RESPONSE:
        raise NotAQueryError
    if flags & _OPCODE:
        raise BadQueryError(_header_only_response(data, Rcode.NOTIMP))
    if questions != 1 or answers or authorities:
        raise BadQueryError(_header_only_response(data, Rcode.FORMERR))
    try:
        labels, offset = _name(data, _HEADER.size)
        kind, klass = struct.unpack_from("!HH", data, offset)
        end = offset + 4
        payload, version = _edns(data, end, extra)
    except (struct.error, IndexError, ValueError):
        raise BadQueryError(_header_only_response(data, Rcode.FORMERR)) from None
    query = Query(data, labels, kind, flags, end, payload)
    if version:
        raise BadQueryError(refuse(query, Rcode.BADVERS))
    if klass not in (_IN, _ANY_CLASS) or kind in _ZONE_TRANSFERS:
        raise BadQueryError(refuse(query, Rcode.REFUSED))
    return query


def refuse(query: Query, rcode: Rcode) -> bytes:
    """An answer without records."""
    record = _reply(query, rcode, authoritative=False)
    return bytes(record.pack())


def encode(query: Query, answer: Answer, apex: Labels, limit: int) -> bytes:
    """The answer in at most `limit` bytes: additional records are left out first, then answers, with the TC flag."""
    # One more than can fit, so that it is known to be truncated.
    max_records = limit // _MIN_RECORD_SIZE + 1
    answers = [_resource(query, record) for record in answer.answers[:max_records]]
    additional = [_resource(query, record) for record in answer.additional[:max_records]]
    negative = not answers

    def build(count: int, *, extra: bool) -> bytes:
        record = _reply(query, answer.rcode, authoritative=True)
        record.header.tc = int(count < len(answers))
        record.add_answer(*answers[:count])
        if negative:
            # It says for how long "no" may be believed (RFC 2308).
            record.add_auth(_soa(query, apex, apex))
        if extra:
            record.add_ar(*additional)
        return bytes(record.pack())

    packet = build(len(answers), extra=True)
    if len(packet) > limit and additional:
        packet = build(len(answers), extra=False)
    if len(packet) > limit:
        packet = _truncate(len(answers), limit, lambda count: build(count, extra=False))
    return packet


def encode_alias(query: Query, alias: Sequence[Record], reply: bytes, limit: int) -> bytes:
    """The zone's CNAME records, followed by the upstream `reply` for their target.

    Raises:
        dnslib.DNSError: when the reply cannot be read.
    """
    upstream = dnslib.DNSRecord.parse(reply)
    answers = [_resource(query, record) for record in alias] + list(upstream.rr)

    def build(count: int) -> bytes:
        record = _reply(query, Rcode(upstream.header.rcode & 0xF), authoritative=False)
        record.header.tc = int(count < len(answers) or bool(upstream.header.tc))
        record.add_answer(*answers[:count])
        record.add_auth(*upstream.auth)
        return bytes(record.pack())

    packet = build(len(answers))
    return packet if len(packet) <= limit else _truncate(len(answers), limit, build)


def question(name: Labels, kind: int, identity: int) -> bytes:
    """A packet that asks for a name, with EDNS."""
    header = _HEADER.pack(identity, _RECURSION_DESIRED, 1, 0, 0, 1)
    encoded = b"".join(bytes([len(label)]) + label.encode("latin-1") for label in name)
    edns = b"\0" + struct.pack("!HHIH", Type.OPT, UDP_PAYLOAD, 0, 0)
    return header + encoded + b"\0" + struct.pack("!HH", kind, _IN) + edns


def is_name(name: Labels) -> bool:
    """Whether a message can hold the name. Kubernetes allows labels in an ExternalName that are too long for DNS."""
    return all(0 < len(label) <= _MAX_LABEL for label in name) and sum(map(len, name)) + len(name) < _MAX_NAME


def question_of(data: bytes) -> bytes:
    """The question section's bytes; empty when there is none that can be read."""
    try:
        _, end = _name(data, _HEADER.size)
    except (IndexError, ValueError):
        return b""
    return data[_HEADER.size : end + 4]


def rcode_of(data: bytes) -> int:
    """The result code in a packet's header."""
    return data[3] & 0xF


def is_answer_to(query: bytes, data: bytes) -> bool:
    """Whether a packet answers that query: same id, same question."""
    if len(data) < _HEADER.size or data[:2] != query[:2] or not data[2] & 0x80:
        return False
    question_bytes = question_of(query)
    return question_of(data).lower() == question_bytes.lower()


# --- within


def _truncate(count: int, limit: int, build: Callable[[int], bytes]) -> bytes:
    """The packet with the most answers that fits."""
    low, high = 0, count
    while low < high:
        middle = (low + high + 1) // 2
        if len(build(middle)) <= limit:
            low = middle
        else:
            high = middle - 1
    return build(low)


def _name(data: bytes, offset: int) -> tuple[tuple[bytes, ...], int]:
    """Labels of an uncompressed name, and where it ends. Questions have no use for compression."""
    labels = []
    start = offset
    while (length := data[offset]) != 0:
        if length > _MAX_LABEL or offset + 1 + length > len(data) or offset + length + 2 - start > _MAX_NAME:
            raise ValueError("not a name")
        labels.append(data[offset + 1 : offset + 1 + length])
        offset += 1 + length
    return tuple(labels), offset + 1


def _edns(data: bytes, offset: int, records: int) -> tuple[int | None, int]:
    """The client's payload size and EDNS version from the OPT record among the additional records."""
    payload_size: int | None = None
    version = 0
    for _ in range(records):
        labels, offset = _name(data, offset)
        kind, klass, ttl, length = struct.unpack_from("!HHIH", data, offset)
        offset += 10 + length
        if offset > len(data):
            raise ValueError("a record ends behind the packet")
        if kind == Type.OPT:
            if payload_size is not None or labels:
                raise ValueError("more than one OPT record, or one with a name")
            payload_size, version = klass, ttl >> 16 & 0xFF
    return payload_size, version


def _header_only_response(data: bytes, rcode: Rcode) -> bytes:
    """An answer to a question that could not be read."""
    identity, flags = struct.unpack_from("!HH", data)
    echoed_flags = flags & (_OPCODE | _RECURSION_DESIRED)
    return _HEADER.pack(identity, _RESPONSE | echoed_flags | rcode, 0, 0, 0, 0)


def _reply(query: Query, rcode: Rcode, *, authoritative: bool) -> dnslib.DNSRecord:
    identity = int.from_bytes(query.data[:2], "big")
    flags = _RESPONSE | _RECURSION_AVAILABLE | (query.flags & (_RECURSION_DESIRED | _CHECKING_DISABLED))
    if authoritative:
        flags |= _AUTHORITATIVE
    header = dnslib.DNSHeader(identity, flags | (rcode & 0xF))
    record = dnslib.DNSRecord(header, q=dnslib.DNSQuestion(dnslib.DNSLabel(query.labels), query.kind, _IN))
    if query.payload is not None:
        record.add_ar(dnslib.EDNS0(udp_len=UDP_PAYLOAD, ext_rcode=rcode >> 4))
    return record


def _resource(query: Query, record: Record) -> dnslib.RR:
    name = _with_query_case(query, record.name)
    if record.type is Type.SOA:
        return _soa(query, record.name, record.name)
    return dnslib.RR(name, int(record.type), _IN, TTL, _data(query, record))


def _data(query: Query, record: Record) -> dnslib.RD:
    if record.type is Type.A:
        return dnslib.A(tuple(cast(IPv4Address, record.data).packed))
    if record.type is Type.AAAA:
        return dnslib.AAAA(tuple(cast(IPv6Address, record.data).packed))
    if record.type is Type.TXT:
        return dnslib.TXT(cast(str, record.data))
    if record.type is Type.SRV:
        srv = cast(Srv, record.data)
        return dnslib.SRV(srv.priority, srv.weight, srv.port, _with_query_case(query, srv.target))
    name = _with_query_case(query, cast(Labels, record.data))
    kinds = {Type.CNAME: dnslib.CNAME, Type.PTR: dnslib.PTR, Type.NS: dnslib.NS}
    return kinds[record.type](name)


def _with_query_case(query: Query, name: Labels) -> dnslib.DNSLabel:
    """A name with the question's case where it is the question's name or ends like it, as DNS servers do."""
    labels = [label.encode("latin-1") for label in name]
    query_labels = query.labels
    for count in range(min(len(labels), len(query_labels)), 0, -1):
        if [label.lower() for label in query_labels[-count:]] == labels[-count:]:
            labels[-count:] = query_labels[-count:]
            break
    return dnslib.DNSLabel(labels)


def _soa(query: Query, name: Labels, apex: Labels) -> dnslib.RR:
    server = _with_query_case(query, ("ns", "dns", *apex))
    mailbox = _with_query_case(query, ("hostmaster", *apex))
    # Serial, refresh, retry, expire (the zone is never transferred), and the negative TTL.
    data = dnslib.SOA(server, mailbox, (1, 7200, 1800, 86400, TTL))
    return dnslib.RR(_with_query_case(query, name), int(Type.SOA), _IN, TTL, data)
