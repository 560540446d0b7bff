"""What init and join issue, in front of the TLS stacks that judge it: gRPC's and Python's."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path

import pytest

from cli.main import run
from kybern.api.errors import StatusError
from kybern.bootstrap import health_checks
from kybern.bootstrap.cluster_file import Layout
from kybern.bootstrap.membership import load_cluster_cas
from kybern.client.kubeconfig import Access
from kybern.client.rest import Api
from kybern.config.loading import load
from kybern.config.models import MasterConfig, NodeConfig, StoreConfig, Tls
from kybern.daemon import StartupError
from kybern.pki import GROUP_MASTERS, Identity, check_files, issue, utc_now
from kybern.rpc.server import RpcServer
from tests.ports import free_port


@contextlib.asynccontextmanager
async def serving(tls: Tls) -> AsyncIterator[str]:
    """A gRPC server with a certificate, and its address."""
    server = RpcServer(f"127.0.0.1:{free_port()}", tls, [])
    await server.start()
    await server.serving(True)
    try:
        yield server.address
    finally:
        await server.stop(0)


def tls(folder: Path, name: str, ca: str = "ca") -> Tls:
    return Layout(folder, folder).tls(name, ca)


async def test_masters_admins_and_nodes_reach_a_master(first: Path, node: Path) -> None:
    async with serving(load(first / "master.yaml", MasterConfig).tls) as address:
        for client in (tls(first, "master-client"), tls(first, "admin"), load(node / "node.yaml", NodeConfig).tls):
            assert await health_checks.health(address, client) == health_checks.Health("Serving")


async def test_masters_reach_a_node(first: Path, node: Path) -> None:
    async with serving(load(node / "node.yaml", NodeConfig).tls) as address:
        assert (await health_checks.health(address, load(first / "master.yaml", MasterConfig).client_tls)).serves


async def test_only_store_clients_and_members_reach_the_store(first: Path, node: Path) -> None:
    async with serving(load(first / "store.yaml", StoreConfig).tls) as address:
        assert (await health_checks.health(address, load(first / "master.yaml", MasterConfig).store_tls)).serves
        assert (await health_checks.health(address, tls(first, "store", "store-ca"))).serves
        # A certificate of the other authority, even from someone who trusts the store's.
        for folder, name in ((first, "admin"), (first, "master-client"), (node, "node")):
            stranger = Tls(tls(folder, name).cert, tls(folder, name).key, first / "pki" / "store-ca.crt")
            assert (await health_checks.health(address, stranger)).state == "Down"


async def test_a_client_of_another_ca_is_refused(first: Path, tmp_path: Path) -> None:
    assert run(["init", "--name", "m1", "--address", "127.0.0.1", "--dir", str(tmp_path / "other")]) == 0
    async with serving(load(first / "master.yaml", MasterConfig).tls) as address:
        other = tls(tmp_path / "other", "admin")
        assert (
            await health_checks.health(address, other)
        ).problem == "its certificate is expired or of another cluster"
        trusting = Tls(other.cert, other.key, first / "pki" / "ca.crt")
        assert (await health_checks.health(address, trusting)).state == "Down"


async def test_an_expired_certificate_is_refused(first: Path, tmp_path: Path) -> None:
    ca = load_cluster_cas(first).api
    earlier = utc_now() - timedelta(days=2)
    pair = issue(ca, Identity("x", (GROUP_MASTERS,)), earlier, lifetime=timedelta(days=1))
    expired = Tls(tmp_path / "x.crt", tmp_path / "x.key", first / "pki" / "ca.crt")
    pair.write(expired.cert, expired.key)
    async with serving(load(first / "master.yaml", MasterConfig).tls) as address:
        assert (await health_checks.health(address, expired)).state == "Down"
    with pytest.raises(StartupError, match=r"x\.crt expired at"):
        check_files(expired.cert, expired.key, expired.ca, utc_now())


def issued(first: Path, folder: Path, days: int) -> Tls:
    """A certificate for a server and a client, from a clock that was this far ahead."""
    then, files = utc_now() + timedelta(days=days), Tls(folder / "x.crt", folder / "x.key", first / "pki" / "ca.crt")
    pair = issue(load_cluster_cas(first).api, Identity("x", (GROUP_MASTERS,)), then, hosts=["127.0.0.1"], server=True)
    pair.write(files.cert, files.key)
    return files


async def test_a_daemon_s_certificate_from_the_future_is_not_called_expired(first: Path, tmp_path: Path) -> None:
    async with serving(issued(first, tmp_path, 30)) as address:
        assert "not valid yet" in (await health_checks.health(address, tls(first, "admin"))).problem


@pytest.mark.parametrize(
    ("of_server", "of_client", "said"),
    [
        (0, -400, "the kubeconfig's certificate expired on"),
        (0, 30, "the kubeconfig's certificate is valid only from"),
        (30, 0, "Check the clocks"),
        (-400, 0, "Check the clocks"),
    ],
)
async def test_a_command_names_the_certificate_whose_dates_are_wrong(first, tmp_path, of_server, of_client, said):
    own, client = issued(first, tmp_path / "server", of_server), issued(first, tmp_path / "client", of_client)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=own.ca)
    context.load_cert_chain(own.cert, own.key)
    context.verify_mode = ssl.CERT_OPTIONAL
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context) as server:
        access = Access(
            f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}",
            authority=client.ca.read_bytes(),
            certificate=client.cert.read_bytes(),
            key=client.key.read_bytes(),
        )
        with pytest.raises(StatusError, match=said):
            await Api(access).get("/version", {})


def test_daemon_reports_a_certificate_of_another_cluster(first: Path, tmp_path: Path) -> None:
    assert run(["init", "--name", "m1", "--address", "127.0.0.1", "--dir", str(tmp_path / "other")]) == 0
    ours, theirs = first / "pki", tmp_path / "other" / "pki"
    with pytest.raises(StartupError, match="was not issued by the CA"):
        check_files(ours / "master.crt", ours / "master.key", theirs / "ca.crt", utc_now())
    with pytest.raises(StartupError, match="is not the key of"):
        check_files(ours / "master.crt", theirs / "master.key", ours / "ca.crt", utc_now())


@pytest.mark.parametrize("name", ["kubernetes", "kubernetes.default.svc", "10.96.0.1", "127.0.0.1", "localhost", "m1"])
def test_every_api_san_is_accepted_by_pythons_tls(first: Path, name: str) -> None:
    handshake(tls(first, "master"), tls(first, "admin"), name)


def test_hostname_outside_the_api_sans_is_rejected(first: Path) -> None:
    with pytest.raises(ssl.SSLCertVerificationError, match="not valid for"):
        handshake(tls(first, "master"), tls(first, "admin"), "kubernetes.example")


def handshake(server: Tls, client: Tls, name: str) -> None:
    """A TLS handshake in memory, with certificates demanded on both sides."""
    accepting = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(server.ca))
    accepting.load_cert_chain(server.cert, server.key)
    accepting.verify_mode = ssl.CERT_REQUIRED
    connecting = ssl.create_default_context(cafile=str(client.ca))
    connecting.load_cert_chain(client.cert, client.key)
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [
        connecting.wrap_bio(to_client, to_server, server_hostname=name),
        accepting.wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(4):
        for side in sides:
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
    assert sides[0].version() == sides[1].version() == "TLSv1.3"
