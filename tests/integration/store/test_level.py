"""A member whose group has risen to a level that this version cannot apply, and the daemon of this version after it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import grpc.aio
import msgspec
import pytest

from kybern.clock import SystemClock
from kybern.config.loading import dump
from kybern.config.models import StoreConfig
from kybern.pb.etcd import maintenance_pb2, maintenance_pb2_grpc
from kybern.pb.v1.store_pipe_pb2 import StoreCommand
from kybern.rpc.credentials import channel_credentials
from kybern.version import version
from store.main import main
from store.mvcc.outcomes import PutOutcome
from store.mvcc.version import MAX_LEVEL, MIN_LEVEL
from store.raft.interface import Levels
from store.raft.node import RaftNode
from store.server.member import StoreMember
from tests.integration.store.daemons import start
from tests.integration.store.requests import get
from tests.integration.store.serving import HOST, Certificates, our_store, store_config
from tests.ports import free_port
from tests.unit.store.driver import put

EX_CONFIG = 78
NEXT = Levels(MIN_LEVEL, MAX_LEVEL + 1)


@pytest.fixture
def config(certificates: Certificates) -> StoreConfig:
    metrics = f"{HOST}:{free_port()}"
    return msgspec.structs.replace(store_config(certificates), metrics_address=metrics)  # type: ignore[type-var] # one


@contextlib.asynccontextmanager
async def next_version(config: StoreConfig) -> AsyncIterator[StoreMember]:
    """A member of the next version, the only one of its group, which has risen."""
    member = StoreMember.create(config, RaftNode(config), SystemClock())
    member.core.machine.levels = NEXT
    await member.start()
    try:
        await member.until_ready()
        async with asyncio.timeout(20):
            while member.core.machine.level != NEXT.highest:  # noqa: ASYNC110 - nobody tells of it
                await asyncio.sleep(0.02)
        await member.core.propose(StoreCommand(put=put(b"a")), PutOutcome)
        yield member
    finally:
        await member.stop()


async def status_of(config: StoreConfig) -> maintenance_pb2.StatusResponse:
    async with grpc.aio.secure_channel(config.client_address, channel_credentials(config.tls)) as channel:
        return await maintenance_pb2_grpc.MaintenanceStub(channel).Status(maintenance_pb2.StatusRequest())


async def test_status_and_metrics_report_group_level_and_highest_supported_level(
    config: StoreConfig, certificates: Certificates
) -> None:
    async with next_version(config):
        status = await status_of(config)
        _, text = await get(config, certificates.master(), "/metrics")
    assert (status.storageVersion, status.highestLevel) == (str(MAX_LEVEL + 1), MAX_LEVEL + 1)
    assert status.softwareVersion == version()
    # What clients go by stays the version of etcd's API.
    assert status.version == "3.5.13"
    assert f"kybern_store_level {MAX_LEVEL + 1}.0" in text
    assert f"kybern_store_highest_level {MAX_LEVEL + 1}.0" in text


async def test_member_awaiting_upgrades_reports_current_and_highest_level(config: StoreConfig) -> None:
    async with our_store(config) as (member, _):
        member.core.machine.levels = NEXT
        status = await status_of(config)
        assert (status.storageVersion, status.highestLevel) == ("1", MAX_LEVEL + 1)


async def test_daemon_reports_an_unsupported_level_and_does_not_start(config: StoreConfig, tmp_path: Path) -> None:
    async with next_version(config):
        pass
    (tmp_path / "store.yaml").write_text(dump(config))
    process = await start(tmp_path / "store.yaml", tmp_path / "ready", tmp_path / "daemon.log")
    async with asyncio.timeout(60):
        assert await process.wait() == EX_CONFIG
    *_, output = (tmp_path / "daemon.log").read_text().splitlines()
    assert output.startswith(f"kybern-store: {config.name} cannot apply what the store's group writes: the log in ")
    assert f"{config.data_dir}/log, from entry" in output
    assert f"is at level {MAX_LEVEL + 1} of the state machine" in output
    assert f"{version()}, applies {Levels(MIN_LEVEL, MAX_LEVEL)}." in output
    assert "Install the version that the other members run" in output
    assert not (tmp_path / "ready").exists()


async def test_snapshot_of_a_higher_level_is_not_restored(
    config: StoreConfig, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    credentials = channel_credentials(config.tls)
    async with next_version(config), grpc.aio.secure_channel(config.client_address, credentials) as channel:
        stub = maintenance_pb2_grpc.MaintenanceStub(channel)
        parts = [part.blob async for part in stub.Snapshot(maintenance_pb2.SnapshotRequest())]
    (tmp_path / "copy").write_bytes(b"".join(parts))
    restore_dir = tmp_path / "restored"
    (tmp_path / "store.yaml").write_text(dump(config))
    words = [
        "restore",
        f"--config={tmp_path / 'store.yaml'}",
        f"--data-dir={restore_dir}",
        "--",
        str(tmp_path / "copy"),
    ]
    assert await asyncio.to_thread(main, words) == EX_CONFIG
    output = capsys.readouterr().err
    assert f"{tmp_path / 'copy'}" in output
    assert f"is of level {MAX_LEVEL + 1} of the state machine" in output
    assert "use the version of the group that it came from" in output
    assert not restore_dir.exists() or not list(restore_dir.iterdir())
