"""The REST client goes on to the kubeconfig's other masters, and never repeats what may have had an effect."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from unittest.mock import AsyncMock

import pytest
import yaml
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from cli.cluster.users.tokens import kubeconfig_for
from cli.util.kubeconfig import load_access
from kybern import pki
from kybern.api import errors
from kybern.api.wellknown import HEADER_MASTERS, HEADER_RESTORE, NOT_RESTORED
from kybern.client._failover import Effect, Failover, NoAnswerError, known_cluster, restore_id_of
from kybern.client.kubeconfig import Access, read_access
from kybern.client.rest import Api
from tests.ports import free_port

NAMED = {HEADER_RESTORE: NOT_RESTORED}


@contextlib.asynccontextmanager
async def masters(*states):
    """A client for masters in these states, and the requests that they get."""
    received = []

    async def handle(request):
        state, is_probe = request.path.split("/")[1], request.path.endswith("/readyz")
        if not is_probe:
            received.append((state, await request.read()))
        if state == "dying":
            request.transport.abort()
        if state == "starting":
            return web.json_response(errors.not_synced("it is starting").document(), status=503, headers=NAMED)
        if "Upgrade" in request.headers:
            await (socket := web.WebSocketResponse(protocols=["exec"])).prepare(request)
            await socket.close()
            return socket
        return web.json_response({}, headers=NAMED)

    async with RawTestServer(handle) as server:
        urls = [f"http://127.0.0.1:{free_port() if state == 'down' else server.port}/{state}" for state in states]
        yield Api(Access(urls[0], direct=True, masters=tuple(zip(states, urls, strict=True)))), received


async def test_the_master_that_answers_is_kept():
    async with masters("down", "starting", "up") as (api, received):
        await api.ask("POST", "/", {}, b"1")
        await api.ask("POST", "/", {}, b"2")
    assert received == [("up", b"1"), ("up", b"2")]


@pytest.mark.parametrize("first", ["down", "starting", "dying"])
async def test_a_read_and_a_stream_go_on_to_the_next_master(first):
    async with masters(first, "up") as (api, _):
        assert await api.get("/", {}) == {}
    async with masters(first, "up") as (api, _):
        assert [piece async for piece in api.stream("/", {}, 60)] == [b"{}"]


@pytest.mark.parametrize("first", ["down", "starting"])
async def test_exec_goes_on_to_the_next_master(first):
    async with masters(first, "up") as (api, _), api.socket("/", [], "exec") as socket:
        assert socket.protocol == "exec"


async def test_exec_is_not_run_twice():
    async with masters("dying", "up") as (api, received):
        with pytest.raises(errors.StatusError):
            await api.socket("/", [], "exec").__aenter__()
    assert received == [("dying", b"")]


@pytest.mark.parametrize("method", ["POST", "PUT", "PATCH", "DELETE"])
async def test_a_write_with_an_unknown_outcome_is_not_repeated(method):
    async with masters("dying", "up") as (api, received):
        with pytest.raises(errors.StatusError):
            await api.ask(method, "/", {}, b"1")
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


def kubeconfig_with(folder, entries, context_of=str):
    document = {
        "clusters": [{"name": name, "cluster": {"server": f"https://{name}"}} for name in entries],
        "contexts": [{"name": context_of(name), "context": {"cluster": name, "user": "ada"}} for name in entries],
        "users": [{"name": "ada", "user": {}}],
    }
    (file := folder / "config").write_text(yaml.safe_dump(document))
    return file


@pytest.mark.parametrize("context", ["shop", "shop/m1", "shop/ssh.tunnel"])
def test_a_drill_or_a_tunnel_is_no_other_master(tmp_path, context):
    file = kubeconfig_with(tmp_path, ["shop", "shop/m1", "shop/m2", "shop/ssh.tunnel", "shop-2", "shop-2/m1"])
    assert dict(read_access([file], context).masters) == {"m1": "https://shop/m1", "m2": "https://shop/m2"}


@pytest.mark.parametrize(
    ("entry", "others"),
    [("shop", ["web", "web-2"]), ("shop-web", ["web", "web-2"]), ("shop-2", ["a", "b"]), ("shop-2-a", ["a", "b"])],
)
def test_the_context_of_a_master_on_a_server_has_the_masters_of_its_own_cluster(tmp_path, entry, others):
    entries = ["shop", "shop-web", "shop-web-2", "shop-2", "shop-2-a", "shop-2-b"]
    file = kubeconfig_with(tmp_path, entries, "ada@{}".format)
    file.write_text(file.read_text().replace("https://shop-2\n", "https://shop-2-a\n"))
    assert [name for name, _ in read_access([file], f"ada@{entry}").masters] == others


def test_a_command_remembers_the_masters_that_its_kubeconfig_lacks(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    file = kubeconfig_with(tmp_path, ["shop", "drill"])

    def command(context):
        return Failover(load_access(file, context, tmp_path / "no host"), AsyncMock())

    command("shop").learn({HEADER_RESTORE: NOT_RESTORED, HEADER_MASTERS: "192.0.2.2:6443"})
    assert [command(each).known.learned for each in ("shop", "drill")] == [("https://192.0.2.2:6443",), ()]


def test_a_damaged_list_of_masters_is_ignored(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    file = kubeconfig_with(tmp_path, ["shop"])
    first = Failover(load_access(file, "shop", tmp_path / "no host"), AsyncMock())
    first.learn({HEADER_RESTORE: NOT_RESTORED, HEADER_MASTERS: "192.0.2.2:6443"})
    (saved,) = tmp_path.glob("kybern/masters/*")
    saved.write_bytes(saved.read_bytes().replace(b"192", b"\xff"))
    assert known_cluster(load_access(file, "shop", tmp_path / "no host")).learned == ()


@pytest.mark.parametrize(
    ("restores", "receiver"),
    [
        pytest.param({"shop": "drill", "shop/m2": NOT_RESTORED}, "shop/m2", id="a drill has got its address"),
        pytest.param({"shop": NOT_RESTORED, "shop/m2": NOT_RESTORED}, "shop", id="it is back"),
        pytest.param({"shop": "copy"}, "shop", id="a copy has replaced the cluster"),
    ],
)
async def test_a_master_that_the_last_command_has_left_is_checked_first(tmp_path, monkeypatch, restores, receiver):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    file = kubeconfig_with(tmp_path, ["shop", "shop/m2"])

    async def command(answering):
        async def probe(server):
            if (restore := answering.get(server.removeprefix("https://"))) is None:
                raise NoAnswerError("it is off")
            return True, {HEADER_RESTORE: restore, HEADER_MASTERS: "shop/m2"}

        async def send(attempt):
            failover.learn((await probe(attempt.server))[1])
            return attempt.server

        failover = Failover(load_access(file, "shop", tmp_path / "no host"), probe)
        return await failover.run(send, Effect.WRITE)

    await command({"shop/m2": NOT_RESTORED})
    assert await command(restores) == f"https://{receiver}"


def test_a_colleague_gets_all_masters_and_the_restore_from_the_context_of_one_master(tmp_path):
    access = read_access([kubeconfig_with(tmp_path, ["shop", "shop-m1", "shop-m2"], "ada@{}".format)], "ada@shop-m1")
    known_cluster(access).restore_id = "copy"
    (file := tmp_path / "bob").write_text(kubeconfig_for("bob", "token", "default", access))
    bob = read_access([file])
    assert (bob.cluster, bob.masters, restore_id_of(bob)) == ("shop", access.masters, "copy")


async def test_requests_beyond_the_limit_wait_and_reuse_connections():
    peers = []

    async def handle(request):
        peers.append(request.transport.get_extra_info("peername"))
        return web.json_response({}, headers=NAMED)

    async with RawTestServer(handle) as server:
        access = Access(f"http://127.0.0.1:{server.port}", direct=True)
        async with Api(access, max_requests=2) as api:
            await asyncio.gather(*(api.get("/", {}) for _ in range(10)))
    assert (len(peers), len(set(peers))) == (10, 2)
