"""`kybern-store` as processes: what it says when it cannot start, and a group of three that loses its leader."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import socket
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path

import msgspec
import pytest

from kybern import pki
from kybern.client.etcd import EtcdClient
from kybern.client.store import Compare, Put, StoreUnavailableError, Target
from kybern.config.loading import dump
from kybern.config.models import StoreConfig, Tls
from master.store_members import follow_members
from store.main import main
from store.server.core import GROUP_STORE
from tests.integration.store.daemons import Daemons, start
from tests.integration.store.serving import HOST, Certificates, Endpoint, etcdctl, store_config
from tests.seeds import tiered
from tests.waiting import eventually_async

EX_CONFIG = 78


def with_changes(config: StoreConfig, **changes: object) -> StoreConfig:
    """The configuration with some fields changed."""
    return msgspec.structs.replace(config, **changes)  # type: ignore[type-var] # a struct, though not for type checkers


async def refusal(folder: Path, text: str) -> tuple[int, str]:
    """Exit code and output of a daemon that does not start."""
    file, log = folder / "store.yaml", folder / "refused.log"
    file.write_text(text)
    log.unlink(missing_ok=True)
    process = await start(file, folder / "ready", log)
    async with asyncio.timeout(60):
        code = await process.wait()
    assert not (folder / "ready").exists()
    return code, log.read_text()


def test_startup_failure_is_a_one_line_error(
    certificates: Certificates, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    good = store_config(certificates)
    expired = pki.issue(
        certificates.authority,
        pki.Identity("s1", (GROUP_STORE,)),
        pki.utc_now() - timedelta(days=2),
        lifetime=timedelta(days=1),
    )
    expired.write(tmp_path / "old.crt", tmp_path / "old.key")
    old = Tls(cert=tmp_path / "old.crt", key=tmp_path / "old.key", ca=good.tls.ca)
    other = Tls(cert=good.tls.cert, key=good.tls.key, ca=Certificates(tmp_path / "other").folder / "ca.crt")
    cases = [
        (dump(good) + "colour: red\n", "colour"),
        (": no yaml: [", "not YAML"),
        (dump(with_changes(good, tls=certificates.master())), "not a store member's"),
        (dump(with_changes(good, tls=old)), "expired"),
        (dump(with_changes(good, tls=other)), "not issued by"),
        (dump(with_changes(good, name="s2", members={"s2": good.peer_address})), "'s1'"),
        (dump(with_changes(good, peer_address=f"{HOST}:1")), "peer_address"),
        (dump(with_changes(good, election_timeout_min=9.0)), "election_timeout_min"),
        (dump(with_changes(good, client_address=f"{HOST}:99999")), "client_address"),
        (dump(with_changes(good, metrics_address="2381")), "metrics_address"),
        (dump(with_changes(good, members={**good.members, "s2": "s2"})), "members: s2: 's2'"),
        (dump(with_changes(good, clients={**good.clients, "s2": f"{HOST}:x"})), "clients: s2"),
        ("\0name: s1", "not YAML"),
    ]
    for text, words in cases:
        file = tmp_path / "store.yaml"
        file.write_text(text)
        # The clock may be set, or the certificate renewed.
        assert main(["--config", str(file)]) == (1 if words == "expired" else EX_CONFIG)
        output = capsys.readouterr().err
        assert output.startswith("kybern-store: ")
        assert output.count("\n") == 1
        assert words in output


def test_non_text_file_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "store.yaml").write_bytes(b"\x93\xff")
    assert main(["--config", str(tmp_path / "store.yaml")]) == EX_CONFIG
    output = capsys.readouterr().err
    assert (output.count("\n"), "store.yaml is not valid: it is not a text in UTF-8" in output) == (1, True)


async def test_unreadable_data_directory_is_a_one_line_error(certificates: Certificates, tmp_path: Path) -> None:
    code, output = await refusal(
        tmp_path, dump(with_changes(store_config(certificates), data_dir=tmp_path / ("x" * 300)))
    )
    assert (code, output.count("\n")) == (EX_CONFIG, 1)
    assert output.startswith("kybern-store: cannot use the data directory ")


async def test_port_in_use_is_a_one_line_error(certificates: Certificates, tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind((HOST, 0))
        taken.listen()
        port = taken.getsockname()[1]
        code, output = await refusal(tmp_path, dump(store_config(certificates, port=port)))
    assert code == 1
    last = output.splitlines()[-1]
    assert last.startswith(f"kybern-store: cannot listen on {HOST}:{port}: the port is taken")


async def test_the_connection_to_a_lone_member_outlasts_its_stall(certificates: Certificates, tmp_path: Path) -> None:
    config = store_config(certificates)
    file, ready = tmp_path / "store.yaml", tmp_path / "ready"
    file.write_text(dump(config))
    process = await start(file, ready, tmp_path / "log")
    client = EtcdClient([config.client_address], certificates.master(), timeout=60)
    try:
        await eventually_async(ready.exists, timeout=120)
        await client.learn_members()
        assert client.has_one_member
        async with client._endpoints.current.watched() as failed:
            process.send_signal(signal.SIGSTOP)
            await asyncio.sleep(3)
            assert not failed.is_set()
    finally:
        await client.close()
        process.kill()
        await process.wait()


@pytest.mark.needs("etcdctl")
async def test_rejected_connection_logs_no_line_in_another_format(
    certificates: Certificates, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """gRPC has lines of its own for them, which a daemon does not want."""
    monkeypatch.delenv("GRPC_VERBOSITY", raising=False)
    config = store_config(certificates)
    file, ready, log = tmp_path / "store.yaml", tmp_path / "ready", tmp_path / "log"
    file.write_text(dump(config))
    process = await start(file, ready, log)
    try:
        async with asyncio.timeout(60):
            while not ready.exists():  # noqa: ASYNC110 - another process writes it
                await asyncio.sleep(0.05)
        stranger = Certificates(tmp_path / "other").master()
        refused = await etcdctl(
            Endpoint(config.client_address, msgspec.structs.replace(stranger, ca=config.tls.ca)),  # type: ignore[type-var] # a struct
            *("--command-timeout=3s", "get", "a"),
        )
        assert refused.code != 0
        host, _, port = config.client_address.rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(b"GET / HTTP/1.0\r\n\r\n")
        await reader.read()
        writer.close()
    finally:
        process.terminate()
    assert await process.wait() == 0
    lines = log.read_text().splitlines()
    assert lines
    assert [line for line in lines if not re.match(r"[\d:]{8}\.\d{3} [A-Z]+ +[\w.]+: ", line)] == []


async def until_known(client: EtcdClient, count: int) -> None:
    while len(client._endpoints._all) < count:  # noqa: ASYNC110 - nothing tells of it
        await asyncio.sleep(0.05)


async def test_client_fails_over_to_discovered_members(daemons: Daemons) -> None:
    client = EtcdClient([daemons.clients["s1"]], daemons.certificates.master(), timeout=30)
    member_updates: list[Mapping[str, str]] = []

    async def tell(members: Mapping[str, str]) -> None:
        member_updates.append(members)

    following = asyncio.create_task(follow_members(client, tell))
    try:
        assert (await client.txn([], [Put(b"a", b"1")])).succeeded
        async with asyncio.timeout(30):
            await until_known(client, len(daemons.clients))
        assert member_updates == [daemons.clients]
        gone = daemons.processes["s1"]
        gone.kill()
        await gone.wait()
        assert (await client.txn([], [Put(b"b", b"1")])).succeeded
    finally:
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)
        await client.close()
    await daemons.start("s1")
    await daemons.until_ready("s1")


async def test_missing_configuration_is_a_one_line_error(tmp_path: Path) -> None:
    process = await start(tmp_path / "absent.yaml", tmp_path / "ready", tmp_path / "log")
    assert await process.wait() == EX_CONFIG
    output = (tmp_path / "log").read_text()
    assert output.count("\n") == 1
    assert "absent.yaml" in output


@pytest.mark.parametrize("how", tiered(["SIGSTOP", "SIGKILL"]))
@pytest.mark.needs("etcdctl")
async def test_leader_failover_loses_no_writes(daemons: Daemons, how: str) -> None:
    leader = await daemons.leader()
    addresses = list(daemons.clients.values())
    client = EtcdClient(addresses, daemons.certificates.master(), timeout=30)
    seen: list[bytes] = []

    async def watch() -> None:
        async for batch in client.watch(b"k/", b"k0", since=1):
            seen.extend(change.value.key for change in batch.changes)

    watching = asyncio.create_task(watch())

    async def claim(n: int) -> bool:
        key = b"k/%04d" % n
        return (await client.txn([Compare(key, Target.VERSION, 0)], [Put(key, b"")])).succeeded

    assert all([await claim(n) for n in range(50)])
    daemons.processes[leader].send_signal(getattr(signal, how))
    assert all([await claim(n) for n in range(50, 100)])
    if how == "SIGKILL":
        await daemons.processes[leader].wait()
        await daemons.start(leader)
        await daemons.until_ready(leader)
    else:
        daemons.processes[leader].send_signal(signal.SIGCONT)
    assert all([await claim(n) for n in range(100, 150)])
    range_result = await client.range(b"k/", b"k0")
    assert [kv.key for kv in range_result.items] == [b"k/%04d" % n for n in range(150)]
    async with asyncio.timeout(60):
        while len(seen) < 150:  # noqa: ASYNC110 - filled by the watch
            await asyncio.sleep(0.01)
    assert seen == [b"k/%04d" % n for n in range(150)]
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)
    # Every member has the same state, once it has caught up.
    for address in addresses:
        single = EtcdClient([address], daemons.certificates.master(), timeout=30)
        assert await single.revision() == range_result.revision
        await single.close()
    everywhere = Endpoint(",https://".join(addresses), daemons.certificates.master())
    hashes = json.loads((await etcdctl(everywhere, "endpoint", "hashkv", "-w", "json")).out)
    assert len({h["HashKV"]["hash"] for h in hashes}) == 1
    await client.close()


async def test_no_writes_without_quorum(daemons: Daemons) -> None:
    addresses = daemons.clients
    master = daemons.certificates.master()
    for name in ("s1", "s2"):
        daemons.processes[name].send_signal(signal.SIGSTOP)
    client = EtcdClient([addresses["s3"]], master, timeout=4)
    with pytest.raises(StoreUnavailableError):
        await client.txn([], [Put(b"k", b"")])
    with pytest.raises(StoreUnavailableError):
        await client.range(b"k", b"l")
    for name in ("s1", "s2"):
        daemons.processes[name].send_signal(signal.SIGCONT)
    patient = EtcdClient(list(addresses.values()), master, timeout=30)
    assert (await patient.txn([], [Put(b"k", b"")])).succeeded
    await patient.close()
    await client.close()
