"""A DNS responder with its informers and upstreams in memory."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import dnslib

from kybern.api import resources
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from node.dns import wire
from node.dns.records import Rcode
from node.dns.responder import Responder
from node.dns.services import InformerDirectory
from node.dns.zone import Zone
from node.network.informers import NetworkInformers
from tests.unit.node.proxy.objects import SETTINGS


class FakeForwarder:
    """Knows one name."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.silent = False

    def cached(self, query: bytes, *, tcp: bool) -> bytes | None:
        return None

    async def ask(self, query: bytes, *, tcp: bool) -> bytes | None:
        record = dnslib.DNSRecord.parse(query)
        self.asked.append(str(record.q.qname))
        if self.silent:
            return None
        reply = record.reply()
        if str(record.q.qname) == "www.example.org.":
            reply.add_answer(dnslib.RR(record.q.qname, 1, 1, 60, dnslib.A("192.0.2.1")))
        else:
            reply.header.rcode = Rcode.NXDOMAIN
        return bytes(reply.pack())


class World:
    def __init__(self, services: list[dict[str, Any]], slices: list[dict[str, Any]]) -> None:
        self.client = FakeClient()
        for document in services:
            self.client.put(resources.SERVICES, document)
        for document in slices:
            self.client.put(resources.ENDPOINT_SLICES, document)
        self.informers = Informers(self.client)
        directory = InformerDirectory(NetworkInformers(self.informers))
        self.forwarder = FakeForwarder()
        self.responder = Responder(Zone(SETTINGS, directory), directory, self.forwarder)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        task = asyncio.create_task(self.informers.run())
        await self.informers.synced()
        yield
        task.cancel()

    async def ask(self, name: str, kind: str = "A", *, tcp: bool = False) -> dnslib.DNSRecord:
        data = bytes(dnslib.DNSRecord.question(name, kind).pack())
        answer = self.responder.answer_now(data, tcp=tcp)
        if isinstance(answer, wire.Query):
            answer = await self.responder.answer_later(answer, tcp=tcp)
        assert answer is not None
        assert answer[:2] == data[:2]
        return dnslib.DNSRecord.parse(answer)


def texts(record: dnslib.DNSRecord) -> list[str]:
    return [str(r.rdata) for r in record.rr]
