"""An authentication server outside of the cluster, in a network namespace that has only loopback."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
from pathlib import Path

import pytest
from dnslib import RR, A, DNSRecord

from kybern.api.helpers.ingress_annotations import NGINX
from kybern.config.models import Cluster
from tests.integration.node.ingress_proxy import proxy_in
from tests.lab.network.test_acme import isolated

__all__ = ["isolated"]
pytestmark = pytest.mark.lab

SERVER = "192.0.2.10"
NAMES = {"sso.example.": SERVER, "local.example.": "127.0.0.1"}


class NameServer(asyncio.DatagramProtocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        query = DNSRecord.parse(data)
        reply = query.reply()
        if address := NAMES.get(str(query.q.qname)):
            reply.add_answer(RR(query.q.qname, rdata=A(address), ttl=5))
        self.transport.sendto(reply.pack(), addr)  # type: ignore[attr-defined]


async def _admit(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")


@pytest.fixture
def addresses(isolated: None) -> None:
    for address in (SERVER, Cluster().dns_address):
        subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)


async def test_its_name_is_resolved_but_not_to_the_node_itself(addresses: None, tmp_path: Path) -> None:
    loop = asyncio.get_running_loop()
    dns, _ = await loop.create_datagram_endpoint(NameServer, (Cluster().dns_address, 53))
    hosts = ("sso.example", SERVER, "local.example", "unknown.example")
    with contextlib.closing(dns):
        async with await asyncio.start_server(_admit, "0.0.0.0", 80), proxy_in(tmp_path) as proxy:
            for number, host in enumerate(hosts):
                proxy.ingress(f"a/i{number}", f"h{number}.test/", annotations={f"{NGINX}auth-url": f"http://{host}"})
            async with proxy.agent():
                await proxy.settle()
                assert await proxy.answers(*(f"h{number}.test/" for number in range(4))) == ["a", "a", "500", "500"]
