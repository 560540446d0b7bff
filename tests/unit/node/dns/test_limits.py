"""Large Services, odd names and large queries do not stall the cluster DNS or fill its memory."""

from __future__ import annotations

import asyncio
import struct

import dnslib

from node.dns import cache, responder, wire, zone
from node.dns.cache import Entry, ZoneCache
from node.dns.records import Rcode
from tests.unit.node.dns.cluster import pod
from tests.unit.node.dns.responding import World, texts
from tests.unit.node.proxy.objects import service_document, slice_document

LARGE = "large.default.svc.cluster.local"


def with_large_service() -> World:
    ports = [{"name": f"p{n}", "port": n + 1} for n in range(1000)]
    pods = [pod(f"10.244.{n >> 8}.{n & 255}") for n in range(1000)]
    services = [service_document("large", "None", ports=ports), service_document()]
    return World(services, [slice_document(pods, service="large", ports=ports)])


async def test_a_large_answer_is_not_made_in_the_packet_handler_and_has_a_limit(monkeypatch):
    monkeypatch.setattr(zone, "MAX_RECORDS", 300)
    world = with_large_service()
    async with world.running():
        data = bytes(dnslib.DNSRecord.question(LARGE, "SRV").pack())
        assert isinstance(world.responder.answer_now(data, tcp=True), wire.Query)
        assert len((await world.ask(LARGE, "SRV", tcp=True)).rr) == 300
        assert isinstance(world.responder.answer_now(data, tcp=True), bytes)
        assert (await world.ask(LARGE)).header.tc
        assert texts(await world.ask(f"10-244-3-9.{LARGE}")) == ["10.244.3.9"]


async def test_a_flood_for_one_service_is_cut_off_and_spares_others(monkeypatch):
    monkeypatch.setattr(responder, "MAX_WAITING_PER_SERVICE", 3)
    world = with_large_service()
    async with world.running():
        *flood, other = await asyncio.gather(
            *(world.ask(LARGE) for _ in range(5)), world.ask("web.default.svc.cluster.local")
        )
        assert [answer.header.rcode for answer in flood] == [Rcode.NOERROR] * 3 + [Rcode.SERVFAIL] * 2
        assert texts(other) == ["10.96.0.20"]


async def test_names_that_dns_cannot_hold_get_an_error():
    world = World([service_document("odd", "", type="ExternalName", externalName="x" * 100 + ".example")], [])
    async with world.running():
        for kind in ("A", "CNAME"):
            assert (await world.ask("odd.default.svc.cluster.local", kind)).header.rcode == Rcode.SERVFAIL
        too_long = struct.pack("!6H", 1, 0, 1, 0, 0, 0) + (b"\x3f" + b"a" * 63) * 4 + b"\0\0\1\0\1"
        answer = world.responder.answer_now(too_long, tcp=False)
        assert isinstance(answer, bytes)
        assert wire.rcode_of(answer) == Rcode.FORMERR
        assert not world.forwarder.asked


def test_the_cache_is_bounded_in_bytes(monkeypatch):
    monkeypatch.setattr(cache, "MAX_BYTES", 10_000)
    answers = ZoneCache()
    for number in range(100):
        answers.put(bytes([number]) * 1000, Entry([bytes(1000)], frozenset()))
    assert len(answers) == 5
