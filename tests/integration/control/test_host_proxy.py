"""The daemons' requests to the outside world use the proxy of /etc/environment, and never show its password."""

import asyncio
from base64 import b64encode

import msgspec
import pytest

from kybern.backups.destination import access_to
from kybern.backups.errors import BackupError
from kybern.backups.restic import Restic
from kybern.clock import SystemClock
from kybern.config.authentication import JwtAuthenticator
from kybern.config.models import Acme, AcmeDns
from master.alerts import transport
from master.alerts.messages import Message
from master.auth import oidc
from master.controllers.network.acme import keys, protocol
from master.controllers.network.acme.dns01.messages import Record
from master.controllers.network.acme.dns01.provider import Provider
from master.controllers.network.acme.schedule import AcmeError
from node.images import registry
from node.images.failures import PullError
from node.runtime.references import parse
from tests.ports import free_port
from tests.proxies import set_environment_file
from tests.receivers import Webhook, serving

HOST = "outside.invalid"
LOGIN = "me:hunter2#/x"
MESSAGE = Message(title="title", body="body", kind="info")


@pytest.fixture
async def proxied(monkeypatch, tmp_path):
    """The heads of the requests that a proxy has refused."""
    heads = []

    async def refuse(reader, writer):
        heads.append((await reader.readuntil(b"\r\n\r\n")).decode())
        writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as server:
        url = f"http://{LOGIN}@127.0.0.1:{server.sockets[0].getsockname()[1]}"
        set_environment_file(monkeypatch, tmp_path, f'http_proxy="{url}"\nhttps_proxy="{url}"\n')
        yield heads


async def alert(_):
    return (await transport.send(f"jsons://{HOST}/hook", MESSAGE)).problem


async def heartbeat(_):
    return await transport.ping(f"https://{HOST}/ping")


async def acme(_):
    with pytest.raises(AcmeError) as failure:
        async with protocol.open_account(Acme("a@shop.example", f"https://{HOST}/"), keys.new_key()):
            pass
    return str(failure.value)


async def dns_provider(_):
    options = {"auth_token": "token", "pdns_server": f"https://{HOST}"}
    secret = {name: b64encode(value.encode()).decode() for name, value in options.items()}
    record = Record("a.example", "_acme-challenge.a.example", "a" * 43)
    (outcome,) = await Provider(AcmeDns("powerdns", ["a.example"]), secret).change("create", [record])
    return outcome.error


async def token_issuer(_):
    document = {"issuer": {"url": f"https://{HOST}", "audiences": ["a"]}, "claimMappings": {"username": {"claim": "a"}}}
    with pytest.raises(ConnectionError) as failure:
        await oidc._KeySet(msgspec.convert(document, JwtAuthenticator), SystemClock())._fetch()
    return str(failure.value)


async def pull(_):
    async with registry.connect(f"https://{HOST}", "", None, parse(f"{HOST}/web:1")) as source:
        with pytest.raises(PullError) as failure:
            await source.manifest("")
    return str(failure.value)


async def backup(folder):
    access = access_to(f"s3:https://{HOST}/bucket", {"AWS_ACCESS_KEY_ID": b"id", "AWS_SECRET_ACCESS_KEY": b"key"})
    access.password = "password"
    with pytest.raises(BackupError) as failure:
        await Restic(access, folder / "cache").snapshots()
    return str(failure.value)


@pytest.mark.parametrize("attempt", [alert, heartbeat, acme, dns_provider, token_issuer, pull, backup])
async def test_a_request_goes_to_the_proxy_and_its_refusal_has_no_password(proxied, tmp_path, attempt):
    problem = await attempt(tmp_path)
    assert proxied[0].startswith(f"CONNECT {HOST}:443 ")
    assert b64encode(LOGIN.encode()).decode() in proxied[0]
    assert "proxy" in problem.lower()
    assert "hunter2" not in problem


@pytest.mark.parametrize("attempt", [alert, heartbeat, acme, dns_provider, token_issuer, pull])
async def test_a_proxy_that_is_down_is_named(monkeypatch, tmp_path, attempt):
    set_environment_file(monkeypatch, tmp_path, f"https_proxy=http://{LOGIN}@127.0.0.1:{free_port()}")
    problem = await attempt(tmp_path)
    assert "proxy" in problem.lower()
    assert "hunter2" not in problem


async def test_a_local_receiver_is_reached_directly(proxied):
    with serving(Webhook()) as hook:
        assert await transport.send(f"json://{hook.address}/", MESSAGE) == transport.Outcome()
        assert await transport.ping(f"http://{hook.address}/") == ""
    assert (len(hook.requests), proxied) == (2, [])
