"""Probes with the scheme HTTPS or with a host, over real sockets on loopback."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path

import msgspec
import uvloop
from aiohttp import web

from kybern import pki
from kybern.api.types.pods import Container, Pod, Probe
from kybern.clock import SystemClock
from node.agent.prober.prober import NetworkProber
from node.runtime.fake.runtime import FakeRuntime
from tests.integration.node.probing import ask


def test_an_https_probe_accepts_any_certificate(tmp_path: Path) -> None:
    # On the agent's loop: early releases of Python 3.11 cannot abort a TLS transport that has closed.
    uvloop.run(probe_https(tmp_path))


async def probe_https(tmp_path: Path) -> None:
    async def answer(_: web.BaseRequest) -> web.Response:
        return web.Response()

    own = pki.new_ca("self-signed", pki.utc_now())
    (tmp_path / "both.pem").write_bytes(own.cert_pem + own.key_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "both.pem")
    runner = web.ServerRunner(web.Server(answer), shutdown_timeout=0)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
        port, prober = runner.addresses[0][1], NetworkProber(FakeRuntime(SystemClock()))
        assert (await ask(prober, port, httpGet={"port": port, "scheme": "HTTPS"})).ok
    finally:
        await runner.cleanup()


async def test_a_tcp_probe_goes_to_the_host_that_it_names() -> None:
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.2", 0) as server:
        port = server.sockets[0].getsockname()[1]
        probe = msgspec.convert({"tcpSocket": {"host": "127.0.0.2", "port": port}, "timeoutSeconds": 30}, Probe)
        prober = NetworkProber(FakeRuntime(SystemClock()))
        assert (await prober.probe(probe, Pod(), Container(name="main"), "none", "127.0.0.3")).ok
