"""The schedule of a member's copies, and what its metrics say of it."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pytest

from cli.main import run
from kybern.config.loading import dump
from kybern.config.models import StoreConfig
from kybern.formats import snapshots
from kybern.pb.v1.store_pipe_pb2 import StoreCommand
from store.main import main
from store.mvcc.outcomes import PutOutcome
from store.ops.state import read_file
from store.server.backups import Backups
from tests.integration.store.requests import get
from tests.integration.store.serving import HOST, Certificates, our_store, store_config
from tests.ports import free_port
from tests.unit.store.driver import put

TIMEOUT = 60.0


def scheduled(config: StoreConfig, folder: Path) -> StoreConfig:
    """A copy every second, of which two stay."""
    return msgspec.structs.replace(  # type: ignore[type-var] # a struct all the same
        config,
        metrics_address=f"{HOST}:{free_port()}",
        backup_directory=folder,
        backup_interval_seconds=1.0,
        backup_keep=2,
    )


async def figures(config: StoreConfig, certificates: Certificates) -> dict[str, float]:
    status, text = await get(config, certificates.master("m2"), "/metrics")
    assert status == 200
    pairs = (line.rsplit(" ", 1) for line in text.splitlines() if line.startswith("kybern_store_backup"))
    return {name.removeprefix("kybern_store_"): float(value) for name, value in pairs}


async def until_taken(config: StoreConfig, certificates: Certificates, count: int) -> dict[str, float]:
    async with asyncio.timeout(TIMEOUT):
        while (metrics := await figures(config, certificates))["backups_total"] < count:  # noqa: ASYNC110 - it is asked
            await asyncio.sleep(0.1)
    return metrics


async def test_scheduled_backups_and_retention(
    certificates: Certificates, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    attempt, allowed = Backups.attempt, asyncio.Semaphore(0)

    async def attempt_when_allowed(backups: Backups) -> bool:
        await allowed.acquire()
        return await attempt(backups)

    # Otherwise one more backup could come between reading the metrics and listing the folder.
    monkeypatch.setattr(Backups, "attempt", attempt_when_allowed)
    config = scheduled(store_config(certificates), tmp_path / "copies")
    began = time.time()
    async with our_store(config) as (member, _):
        for number in range(4):
            await member.core.propose(StoreCommand(put=put(b"k", b"%d" % number)), PutOutcome)
            allowed.release()
            metrics = await until_taken(config, certificates, number + 1)
    kept = snapshots.list_backups(tmp_path / "copies")
    assert len(kept) == 2
    for copy in kept:
        machine, _ = read_file(Path(copy.file), check=True)
        assert (machine.keys.revision, copy.member) == (copy.revision, "s1")
    assert metrics["backup_last_success_timestamp_seconds"] >= int(began)
    assert metrics["backup_last_bytes"] == kept[-1].size
    assert (metrics["backup_failures_total"], metrics["backup_last_failing"]) == (0, 0)
    assert metrics["backup_last_revision"] == kept[-1].revision >= 2


async def test_unwritable_backup_directory_is_reported_and_not_fatal(
    certificates: Certificates, tmp_path: Path
) -> None:
    (tmp_path / "file").write_text("no folder")
    config = scheduled(store_config(certificates), tmp_path / "file" / "copies")
    async with our_store(config) as (member, _):
        async with asyncio.timeout(TIMEOUT):
            while not (metrics := await figures(config, certificates))["backup_last_failing"]:  # noqa: ASYNC110 - as above
                await asyncio.sleep(0.1)
        assert metrics["backups_total"] == 0
        outcome = await member.core.propose(StoreCommand(put=put(b"k")), PutOutcome)
        assert outcome.revision == 2


def test_backups_are_not_kept_in_the_data_directory(
    certificates: Certificates, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = store_config(certificates)
    file = tmp_path / "store.yaml"
    file.write_text(dump(scheduled(config, config.data_dir / "copies")))
    assert main(["--config", str(file)]) == 78
    assert "backup_directory must be outside of data_dir" in capsys.readouterr().err


async def test_backup_is_restored_into_a_scratch_store_and_compared(
    certificates: Certificates, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = scheduled(store_config(certificates), tmp_path / "copies")
    (tmp_path / "store.yaml").write_text(dump(config))
    verify = ["store", "snapshot", "compare", "--output", "json", "--dir", str(tmp_path)]
    async with our_store(config) as (member, _):
        await member.core.propose(StoreCommand(put=put(b"k", b"kept")), PutOutcome)
        # The first backup begins with the member, and may be older than the write.
        if (await until_taken(config, certificates, 1))["backup_last_revision"] < 2:
            await until_taken(config, certificates, 2)
        # Elsewhere, since the schedule removes its own.
        copy = shutil.copy(snapshots.list_backups(tmp_path / "copies")[-1].file, tmp_path / "copy")
        assert await asyncio.to_thread(run, [*verify, str(copy)]) == 0
        report = json.loads(capsys.readouterr().out)
        assert (report["keys"], report["same"], report["changed"], report["wrong"]) == (1, 1, 0, [])
        await member.core.propose(StoreCommand(put=put(b"new")), PutOutcome)
        assert await asyncio.to_thread(run, [*verify, str(copy)]) == 0
        assert json.loads(capsys.readouterr().out)["changed"] == 1


def test_a_damaged_member_names_its_newest_copy(certificates: Certificates, tmp_path: Path) -> None:
    config = scheduled(store_config(certificates), tmp_path / "copies")
    config.data_dir.mkdir()
    (config.data_dir / "identity.json").write_text("damaged")
    (tmp_path / "copies").mkdir()
    older, newer = (snapshots.backup_name(config.name, datetime(2026, 1, day, tzinfo=UTC), day) for day in (1, 2))
    for name in (older, newer):
        (tmp_path / "copies" / name).touch()
    (tmp_path / "store.yaml").write_text(dump(config))
    command = [sys.executable, "-m", "store.main", "--config", str(tmp_path / "store.yaml")]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert f"kybern store snapshot restore {tmp_path / 'copies' / newer}" in ended.stderr
