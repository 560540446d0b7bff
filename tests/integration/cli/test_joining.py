"""Hosts join with a token: `kybern join` against a master's own service, over TLS on loopback."""

from __future__ import annotations

import asyncio
import contextlib
import stat
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path

import msgspec
import pytest
from cryptography.x509 import SubjectAlternativeName

from cli.cluster.host.discovery import fingerprint
from cli.cluster.host.renewal import earliest_due_expiry
from cli.main import run
from kybern.api import resources
from kybern.bootstrap import membership, tokens
from kybern.client.fake import FakeClient
from kybern.clock import SystemClock
from kybern.config.live import LiveSettings
from kybern.config.loading import load
from kybern.config.models import Cluster, MasterConfig, NodeConfig
from kybern.errors import UserError
from kybern.pki import check_files, load_certificates, utc_now
from kybern.rpc.server import RpcServer
from master.joining.server import JoinServer
from tests.ports import free_port

ADDRESS = "127.0.0.1"


class Door:
    """A master that lets hosts in, and what is typed on them."""

    def __init__(self, first: Path, address: str, client: FakeClient) -> None:
        self.address = address
        self.client = client
        self.ca = fingerprint(load_certificates(first / "pki" / "ca.crt")[0])

    def token(self, *, masters: bool = False, hours: float = 1.0) -> str:
        token = tokens.new(utc_now() + timedelta(hours=hours), masters=masters)
        self.client.put(resources.SECRETS, tokens.to_secret(token))
        return token.text

    async def join(self, folder: Path, token: str, kind: str = "node", *more: str) -> int:
        line = ["--master", self.address, "--token", token, "--ca", self.ca]
        where = ["--dir", str(folder), "--data-dir", str(folder / "data"), "--no-start"]
        return await asyncio.to_thread(run, ["join", kind, *line, "--name", "n7", *where, *more])


@contextlib.asynccontextmanager
async def letting_in(first: Path, settings: LiveSettings | None = None) -> AsyncIterator[Door]:
    config = load(first / "master.yaml", MasterConfig)
    config = msgspec.structs.replace(config, join_address=f"{ADDRESS}:{free_port()}")  # type: ignore[type-var] # it is a struct
    client = FakeClient()
    joining = JoinServer(config, client, SystemClock(), settings)
    members = RpcServer(config.grpc_address, config.tls, joining.services)
    joining.serve_members(members)
    await members.start()
    await joining.start()
    try:
        yield Door(first, config.join_address, client)
    finally:
        await joining.stop()
        await members.stop(0)


async def test_a_node_joins_and_renews_its_certificate(first: Path, tmp_path: Path) -> None:
    folder = tmp_path / "n7"
    async with letting_in(first) as door:
        assert await door.join(folder, door.token(), "node", "--label", "disk=ssd") == 0
        config = load(folder / "node.yaml", NodeConfig)
        assert (config.name, config.address, config.labels) == ("n7", ADDRESS, {"disk": "ssd"})
        before = config.tls.cert.read_bytes()
        assert earliest_due_expiry(folder, utc_now()) is None
        assert earliest_due_expiry(folder, utc_now() + timedelta(days=300)) is not None
        assert await asyncio.to_thread(run, ["certs", "renew", "--due", "--dir", str(folder)]) == 0
        assert config.tls.cert.read_bytes() == before
        assert await asyncio.to_thread(run, ["certs", "renew", "--dir", str(folder)]) == 0
    assert config.tls.cert.read_bytes() != before
    identity = check_files(config.tls.cert, config.tls.key, config.tls.ca, utc_now())
    assert identity.name == "system:node:n7"
    assert {path.name for path in folder.glob("pki/*")} == {"ca.crt", "node.crt", "node.key"}
    assert {stat.S_IMODE(path.stat().st_mode) for path in folder.glob("pki/*.key")} == {0o600}


async def test_a_master_without_the_ca_keys_renews_through_another_one(first: Path, tmp_path: Path) -> None:
    bundle, folder = tmp_path / "m2.tar", tmp_path / "m2"
    long_ago = utc_now() - timedelta(days=300)
    bundle.write_bytes(membership.master_bundle(first, "m2", long_ago, address="127.0.0.2"))
    assert run(["join", "master", "--bundle", str(bundle), "--dir", str(folder)]) == 0
    assert earliest_due_expiry(folder, utc_now()) is not None
    async with letting_in(first):
        assert await asyncio.to_thread(run, ["certs", "renew", "--due", "--dir", str(folder)]) == 0
    assert earliest_due_expiry(folder, utc_now()) is None
    assert not list(folder.glob("pki/*ca.key"))


def test_certificates_issued_by_a_clock_that_was_ahead_are_renewed(first: Path) -> None:
    membership.renew(first, utc_now() + timedelta(days=400))
    assert run(["certs", "renew", "--due", "--dir", str(first)]) == 0
    tls = load(first / "master.yaml", MasterConfig).tls
    assert check_files(tls.cert, tls.key, tls.ca, utc_now()).name == "kubernetes"


@pytest.mark.parametrize("years", [-50, 50])
def test_nothing_is_due_by_a_clock_outside_of_the_ca_s_validity(first: Path, years: int) -> None:
    with pytest.raises(UserError, match="the cluster's CA is not valid at"):
        earliest_due_expiry(first, utc_now() + timedelta(days=365 * years))


@pytest.mark.parametrize(
    ("kind", "masters", "hours", "says"),
    [("node", False, -1.0, "unknown or has expired"), ("master", False, 1.0, "this token is for nodes")],
)
async def test_a_bootstrap_token_grants_only_its_role(
    first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], kind: str, masters: bool, hours: float, says: str
) -> None:
    async with letting_in(first) as door:
        assert await door.join(tmp_path / "n7", door.token(masters=masters, hours=hours), kind) == 1
    assert says in capsys.readouterr().err
    assert not (tmp_path / "n7").exists()


@pytest.mark.parametrize("kind", ["node", "master"])
async def test_a_new_host_cannot_have_an_address_that_the_cluster_gives_out(first, tmp_path, capsys, kind):
    async with letting_in(first, LiveSettings(Cluster(load_balancer_addresses=["127.0.0.8/30"]))) as door:
        assert await door.join(tmp_path / "n7", door.token(masters=True), kind, "--address", "127.0.0.9") == 1
    assert "127.0.0.9 is in the cluster's load_balancer_addresses" in capsys.readouterr().err


async def test_a_wrong_secret_and_an_unknown_token_are_indistinguishable(
    first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with letting_in(first) as door:
        good = door.token()
        messages = []
        for token in (good[:7] + "0" * 16, "zzzzzz." + good[7:]):
            assert await door.join(tmp_path / "n7", token) == 1
            messages.append(capsys.readouterr().err)
    assert messages[0] == messages[1]


async def test_nothing_is_sent_to_a_master_of_another_cluster(
    first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with letting_in(first) as door:
        door.ca = "sha256:" + "0" * 64
        assert await door.join(tmp_path / "n7", door.token()) == 1
    assert "does not belong to the cluster" in capsys.readouterr().err


async def test_a_token_cannot_take_over_a_running_node(
    first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with letting_in(first) as door:
        node = {"metadata": {"name": "n7"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}
        door.client.put(resources.NODES, node)
        assert await door.join(tmp_path / "n7", door.token()) == 1
        assert "a node n7 already" in capsys.readouterr().err
        # One that is lost is replaced.
        node["status"] = {"conditions": [{"type": "Ready", "status": "Unknown"}]}
        door.client.put(resources.NODES, node)
        assert await door.join(tmp_path / "n7", door.token()) == 0


@pytest.fixture
def apart(tmp_path: Path) -> Path:
    """A master whose addresses differ from the one that the tests call from."""
    folder = tmp_path / "m1"
    addresses = ["--address", "127.0.0.2", "--endpoint", "https://127.0.0.3:6443", "--grpc-port", str(free_port())]
    assert run(["init", "--name", "m1", *addresses, "--dir", str(folder), "--data-dir", str(tmp_path / "data")]) == 0
    return folder


def certified(folder: Path) -> list[str]:
    names = load_certificates(folder / "pki/node.crt")[0].extensions.get_extension_for_class(SubjectAlternativeName)
    return [str(name.value) for name in names.value]


@pytest.mark.parametrize("address", ["127.0.0.2", "127.0.0.3"], ids=["master", "endpoint"])
async def test_a_node_cannot_claim_an_address_of_the_api(
    apart: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], address: str
) -> None:
    async with letting_in(apart) as door:
        assert await door.join(tmp_path / "n7", door.token(), "node", "--address", address) == 1
    assert f"--address {address} belongs to the masters" in capsys.readouterr().err
    assert not (tmp_path / "n7").exists()


@pytest.mark.parametrize(("name", "names"), [("n7", ["n7"]), ("m1", [])])
async def test_a_node_behind_nat_joins_but_is_not_certified_under_a_master_s_name(
    apart: Path, tmp_path: Path, name: str, names: list[str]
) -> None:
    async with letting_in(apart) as door:
        assert await door.join(tmp_path / "n7", door.token(), "node", "--name", name, "--address", "127.0.0.7") == 0
    assert certified(tmp_path / "n7") == [*names, "127.0.0.7"]


async def test_a_master_joins_as_a_node_under_its_own_name_and_address(first: Path, tmp_path: Path) -> None:
    async with letting_in(first) as door:
        assert await door.join(tmp_path / "n7", door.token(), "node", "--name", "m1") == 0
    assert certified(tmp_path / "n7") == ["m1", ADDRESS]


async def test_expired_tokens_are_deleted(first: Path) -> None:
    async with letting_in(first) as door:
        valid, _ = door.token(), door.token(hours=-1)
        joining = JoinServer(load(first / "master.yaml", MasterConfig), door.client, SystemClock())
        assert joining._joining is not None
        await joining._joining.clean()
        secrets = await door.client.list(resources.SECRETS, tokens.NAMESPACE)
    assert [msgspec.json.decode(item)["metadata"]["name"] for item in secrets.items] == [tokens.PREFIX + valid[:6]]


async def test_a_node_gets_no_certificate_for_the_api_s_name_or_another_address(
    first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = tmp_path / "n7"
    async with letting_in(first) as door:
        assert await door.join(folder, door.token(), "node", "--name", "kubernetes") == 0
        settings = folder / "node.yaml"
        settings.write_text(settings.read_text().replace(f"address: {ADDRESS}", "address: 127.0.0.2"))
        assert await asyncio.to_thread(run, ["certs", "renew", "--dir", str(folder)]) == 1
    assert "must be the one in the node's certificate" in capsys.readouterr().err
    assert certified(folder) == [ADDRESS]


async def test_a_running_master_keeps_its_name(first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = (first / "cluster.yaml").read_bytes()
    async with letting_in(first) as door:
        taken = "--name", "m1", "--address", "127.0.0.2"
        assert await door.join(tmp_path / "twin", door.token(masters=True), "master", *taken) == 1
    assert "there is a master m1 already, and it runs at 127.0.0.1" in " ".join(capsys.readouterr().err.split())
    assert (first / "cluster.yaml").read_bytes() == before
    assert not (tmp_path / "twin" / "master.yaml").exists()


async def test_a_node_that_joins_through_the_endpoint_keeps_it_and_may_have_its_token_in_a_file(
    first: Path, tmp_path: Path
) -> None:
    file = first / "cluster.yaml"
    file.write_text(file.read_text().replace("https://127.0.0.1:", "https://localhost:"))
    async with letting_in(first) as door:
        door.address = door.address.replace(ADDRESS, "localhost")
        (tmp_path / "token").write_text(door.token() + "\n")
        assert await door.join(tmp_path / "n7", "", "node", "--token-file", str(tmp_path / "token")) == 0
    masters = load(tmp_path / "n7/node.yaml", NodeConfig).masters
    assert [address.partition(":")[0] for address in masters] == [ADDRESS, "localhost"]


def test_a_second_address_for_the_api_must_be_the_machine_s_own(tmp_path: Path) -> None:
    init = ["init", "--name", "m1", "--address", ADDRESS, "--dir", str(tmp_path / "m1"), "--api-address"]
    assert run([*init, "0.0.0.0"]) == 1
    assert run([*init, "127.0.0.2"]) == 0
    assert load(tmp_path / "m1/master.yaml", MasterConfig).extra_rest_addresses == ["127.0.0.2"]
