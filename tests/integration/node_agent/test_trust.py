"""The agent's port shuts out the clients of a CA that is removed, without a restart."""

from __future__ import annotations

import asyncio
import socket
import ssl
from pathlib import Path

import pytest

from kybern import atomic_file, pki
from kybern.clock import SystemClock
from kybern.config.addresses import split
from kybern.tls import client_context
from node.runtime.fake.runtime import FakeRuntime
from node.serving import trust
from tests.integration.node_agent.serving import serve


async def test_a_removed_ca_ends_open_connections_and_resumed_sessions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trust, "CHECK_INTERVAL", 0.01)

    def is_refused(context: ssl.SSLContext, address: tuple[str, int]) -> bool:
        context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
        with context.wrap_socket(socket.create_connection(address, 30)) as first:
            session = first.session
            atomic_file.write(tmp_path / "ca.crt", pki.new_ca("new", pki.utc_now()).cert_pem)
            assert first.recv(1) == b""
        try:
            second = context.wrap_socket(socket.create_connection(address, 30), session=session)
        except ssl.SSLEOFError:
            # With OpenSSL 3.6, the handshake already fails.
            return True
        with second:
            second.sendall(b"GET /healthz HTTP/1.1\r\nHost: n1\r\n\r\n")
            return second.recv(12) == b"HTTP/1.1 401"

    async with serve(FakeRuntime(SystemClock()), tmp_path) as agent:
        context = client_context(agent.files(pki.Identity("admin", (pki.GROUP_ADMINS,)), "admin"))
        assert await asyncio.to_thread(is_refused, context, split(agent.address))
