"""Rounds of questions for renewal information, with a CA on loopback."""

from __future__ import annotations

import time
from base64 import urlsafe_b64decode
from datetime import UTC, datetime, timedelta

from aiohttp import web
from aiohttp.test_utils import RawTestServer
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kybern.clock import rfc3339
from kybern.config.models import Acme
from master.controllers.network.acme.renewal_info import RenewalInfo

HOUR = timedelta(hours=1)


async def chain_of(host: str) -> bytes:
    """The certificate's serial number is the host's first label."""
    key, name, now = ec.generate_private_key(ec.SECP256R1()), x509.Name([]), datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), int(host.partition(".")[0]), now, now + 99 * HOUR)
    builder = builder.add_extension(x509.AuthorityKeyIdentifier(b"ca", None, None), critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


async def test_a_certificate_about_which_the_ca_always_fails_does_not_hide_the_others(monkeypatch) -> None:
    monkeypatch.setenv("no_proxy", "*")
    start, asked = datetime.now(UTC) - 2 * HOUR, list[int]()

    async def serve(request: web.BaseRequest) -> web.Response:
        if request.path == "/":
            return web.json_response({"renewalInfo": f"{request.url}info"})
        asked.append(int.from_bytes(urlsafe_b64decode(request.path.rpartition(".")[2] + "==")))
        if asked[-1] == 2:
            return web.json_response({"type": "urn:ietf:params:acme:error:serverInternal"}, status=500)
        return web.json_response({"suggestedWindow": {"start": rfc3339(start), "end": rfc3339(start + HOUR)}})

    info, hosts, urgent = RenewalInfo(chain_of), ["1.example", "2.example", "3.example"], dict[str, float]()
    async with RawTestServer(serve) as server:
        settings, now = Acme(directory=str(server.make_url("/"))), time.time()
        for _ in range(2):
            urgent |= await info.urgent(hosts, settings, max(now, info.next_time))
            # The CA is left alone for a while after each failure.
            assert info.next_time >= now + 3600
    assert sorted(urgent) == ["1.example", "3.example"]
