"""The REST client goes on to the kubeconfig's other masters, and never repeats what may have had an effect."""

from __future__ import annotations

import asyncio
import contextlib
import ssl

import pytest
import yaml
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from kybern import pki
from kybern.api import errors
from kybern.client.kubeconfig import Access, read_access
from kybern.client.rest import Api
from tests.ports import free_port


@contextlib.asynccontextmanager
async def masters(*states):
    """A client for masters in these states, and the requests that they get."""
    received = []

    async def handle(request):
        state = request.path.strip("/")
        received.append((state, await request.read()))
        if state == "dying":
            request.transport.abort()
        if state == "starting":
            return web.json_response(errors.not_synced("it is starting").document(), status=503)
        return web.json_response({})

    async with RawTestServer(handle) as server:
        urls = [f"http://127.0.0.1:{free_port() if state == 'down' else server.port}/{state}" for state in states]
        yield Api(Access(urls[0], direct=True, masters=tuple(zip(states, urls, strict=True)))), received


async def test_the_master_that_answers_is_kept():
    async with masters("down", "starting", "up") as (api, received):
        await api.ask("POST", "/", {}, b"1")
        await api.ask("POST", "/", {}, b"2")
    assert received == [("starting", b"1"), ("up", b"1"), ("up", b"2")]


async def test_a_write_with_an_unknown_outcome_is_not_repeated():
    async with masters("dying", "up") as (api, received):
        with pytest.raises(errors.StatusError):
            await api.ask("POST", "/", {}, b"1")
    assert received == [("dying", b"1")]


@pytest.mark.parametrize(("first", "receiver"), [("down", "up"), ("starting", "starting")])
async def test_no_master_gets_a_part_of_an_upload(first, receiver):
    async def body():
        yield b"a"
        yield b"b"

    async with masters(first, "up") as (api, received):
        with contextlib.suppress(errors.StatusError):
            await api.upload("/", {}, body())
    assert received == [(receiver, b"ab")]


async def test_a_kubeconfig_with_a_replaced_ca_is_told_once_how_to_get_the_new_ca(tmp_path):
    old, new = (pki.new_ca(name, pki.utc_now()) for name in ("old", "new"))
    (file := tmp_path / "server.pem").write_bytes(new.cert_pem + new.key_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    async with await asyncio.get_running_loop().create_server(asyncio.Protocol, "127.0.0.1", 0, ssl=context) as server:
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        for others in ((), (("m2", f"{url}/m2"),)):
            with pytest.raises(errors.StatusError, match="does not trust") as raised:
                await Api(Access(url, authority=old.cert_pem, direct=True, masters=others)).get("/", {})
            assert raised.value.message.count("`kybern cluster up`") == 1


def test_a_drill_or_a_tunnel_is_no_other_master(tmp_path):
    names = ["shop", "shop/m1", "shop/m2", "shop/ssh.tunnel", "shop-2", "shop-2/m1"]
    document = {
        "clusters": [{"name": name, "cluster": {"server": f"https://{name}"}} for name in names],
        "contexts": [{"name": name, "context": {"cluster": name, "user": "ada"}} for name in names],
        "users": [{"name": "ada", "user": {}}],
    }
    (file := tmp_path / "config").write_text(yaml.safe_dump(document))
    assert dict(read_access([file], "shop").masters) == {"m1": "https://shop/m1", "m2": "https://shop/m2"}
    assert read_access([file], "shop/m1").masters == ()


async def test_requests_beyond_the_limit_wait_and_reuse_connections():
    peers = []

    async def handle(request):
        peers.append(request.transport.get_extra_info("peername"))
        return web.json_response({})

    async with RawTestServer(handle) as server:
        access = Access(f"http://127.0.0.1:{server.port}", direct=True)
        async with Api(access, max_requests=2) as api:
            await asyncio.gather(*(api.get("/", {}) for _ in range(10)))
    assert (len(peers), len(set(peers))) == (10, 2)
