"""What the user reads when `acme.directory` does not lead to an ACME server."""

import asyncio
import ssl
import subprocess
import sys
from types import SimpleNamespace

import pytest

from kybern.config.models import Acme
from master.controllers.network.acme import keys, protocol
from master.controllers.network.acme.schedule import AcmeError
from tests.receivers import Webhook, serving


@pytest.mark.parametrize(("scheme", "message"), [("http", "HTTP 404, so check"), ("https", "does not speak TLS")])
async def test_another_server_is_blamed_on_the_setting(monkeypatch, scheme, message):
    monkeypatch.setenv("no_proxy", "*")
    with serving(Webhook()) as server:
        server.status = 404
        with pytest.raises(AcmeError, match=rf"{message} .*acme\.directory"):
            async with protocol.open_account(Acme("a@shop.example", f"{scheme}://{server.address}/"), keys.new_key()):
                pass


async def test_a_private_ca_without_a_key_usage_is_trusted_on_python_3_13(monkeypatch, tmp_path):
    script = """
        openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out ca -subj /CN=ca
        echo subjectAltName=IP:127.0.0.1 >names
        openssl req -new -key key -subj /CN=site | openssl x509 -req -CA ca -CAkey key -extfile names -out site
    """
    await asyncio.to_thread(subprocess.run, ["sh", "-ec", script], cwd=tmp_path, check=True)
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr("urllib3.util.ssl_.sys", SimpleNamespace(**vars(sys) | {"version_info": (3, 13, 0)}))
    server, context = Webhook(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "site", tmp_path / "key")
    server.socket, server.status = context.wrap_socket(server.socket, server_side=True), 404
    settings = Acme("a@shop.example", f"https://{server.address}/", ca=(tmp_path / "ca").read_text())
    with serving(server), pytest.raises(AcmeError, match="HTTP 404"):
        async with protocol.open_account(settings, keys.new_key()):
            pass
